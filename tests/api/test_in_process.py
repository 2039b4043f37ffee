"""Daemons and commands in the test's process must behave like those with their own."""

import os

import pytest

from fleettrio.testing.hosts import Host
from tests.support.e2e.calls import attach, take_ids, wait_state
from tests.support.in_process import InProcessFleet


@pytest.mark.real_exec
@pytest.mark.release_variants
@pytest.mark.parametrize("line", ["send nobody -", "config show", "show 00000000", "host import missing.cbor", "-h"])
def test_a_command_has_the_same_result_as_a_process(fleet, tmp_path, line):
    before = dict(os.environ), os.getcwd()
    inside = fleet["alpha"].cli(*line.split(), cwd=tmp_path, given=b"hello")
    outside = Host.cli(fleet["alpha"], *line.split(), cwd=tmp_path, given=b"hello")
    assert (inside.code, inside.out, inside.err) == (outside.code, outside.out, outside.err)
    assert (dict(os.environ), os.getcwd()) == before


def test_a_message_waits_at_the_broker_for_a_stopped_host(fleet):
    alpha, beta = fleet
    token = attach(beta, "worker")
    beta.stop()
    (sent,) = alpha.ok("send", "worker@beta", "-", "--json", given=b"hello").json()["messages"]
    beta.up()
    assert take_ids(beta, token) == [sent["msg_id"]]
    beta.ok("reply", sent["msg_id"], "done", token=token)
    wait_state(alpha, sent["msg_id"], "answered")
    assert ['"stopping"' in host.log for host in fleet] == [False, True]


def test_a_command_that_hangs_fails_its_test():
    with InProcessFleet("alpha", standalone=True) as fleet, pytest.raises(pytest.fail.Exception):
        fleet["alpha"].cli("inbox", "--take", "--wait", "1h", limit_s=1)
