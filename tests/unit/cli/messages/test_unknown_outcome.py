"""Waiting continues when a message's first state is `outcome-unknown`."""

import pytest

from fleettrio import schema
from tests.support.cli.canned import answered, sent, view

UNKNOWN = {"state": "outcome-unknown", "exit_code": 5}


@pytest.mark.parametrize("line", ["send w x --wait", "send w x --wait=delivered", "ask w x", "answer 1234 x", "stop w"])
def test_command_waits_for_the_receipt(cli, daemon, line):
    first = view(**UNKNOWN)
    daemon.answers |= {
        "send": sent(first),
        "answer": sent(first),
        "ask": schema.Waited(False, [first], [], 0, finished=[]),
    }
    daemon.answers |= {"stop": schema.ControlResult(host="alpha", gid="other", message=first)}
    daemon.answers |= {"wait": answered(), "confirm": schema.Done()}
    assert (cli(*line.split()).code, len(daemon.params_of("wait"))) == (0, 1)


@pytest.mark.parametrize("options", [[], ["--json"], ["--wait=delivered", "--timeout", "0.1"]])
def test_partial_broadcast_names_the_retry_command(cli, daemon, options):
    views = [view(to="broadcast.all", is_head=True, gid="head"), view(to="broadcast.all", reason="partly", **UNKNOWN)]
    daemon.answers |= {"broadcast": sent(*views), "wait": schema.Waited(False, views, [], 0, finished=[])}
    result = cli("broadcast", "x", *options)
    assert (result.code, "fleettrio send --retry 9f31c2d4" in result.err) == (5, True)
