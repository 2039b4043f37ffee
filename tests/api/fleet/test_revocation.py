"""A revocation holds in both directions, whatever revision the owner started from."""

import pytest

from fleettrio.errors import FAILED, UNKNOWN
from fleettrio.identity.host import load_fleet
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.calls import attach, failing_checks
from tests.support.e2e.fleet_files import host_rows
from tests.support.e2e.restored_owner import lose_revisions, wait_for_agreement
from tests.support.in_process import InProcessFleet


@pytest.fixture
def fleet():
    with InProcessFleet("desk", "box", "lap") as fleet:
        yield fleet


def conflicts(host):
    return [check.name for check in failing_checks(host) if check.reason == "fleet-file-conflict"]


def status_of(host, other):
    return next(view.status for view in host.status().fleet.hosts if view.host == other)


def outcome(sent):
    (message,) = sent.json()["messages"]
    return sent.code, message["state"], message["reason"]


def test_sends_to_and_from_a_revoked_host_fail_at_once(fleet):
    desk, box, lap = fleet.hosts.values()
    for host, other in ((lap, box), (box, lap)):
        attach(host, "worker")
        wait_until("the worker is listed", lambda: other.agent(f"worker@{host.name}"))  # noqa: B023
    waiting = box.popen("send", "worker@lap", "task", "--wait", "--json")
    wait_until("lap has the task", lambda: lap.status().waiting)
    desk.stop()
    desk.ok("host", "revoke", "lap", "--yes")
    fleet.carry(box)  # before lap, which could otherwise still report that it has dropped the task
    waiting.communicate(timeout=60)
    assert waiting.returncode == UNKNOWN
    desk.up()
    wait_until("it is applied", lambda: status_of(box, "lap") == status_of(lap, "lap") == "revoked")
    assert outcome(box.cli("send", "worker@lap", "task", "--json")) == (FAILED, "failed", "host-revoked")
    assert outcome(lap.cli("send", "worker@box", "task", "--json")) == (FAILED, "failed", "revoked")
    for command in (("ask", "worker@lap", "well?"), ("stop", "worker@lap"), ("spawn", "coder@lap")):
        assert box.cli(*command).code == FAILED
    assert box.agent("worker@lap") is None
    assert (lap.status().waiting, box.status().waiting) == (0, 0)


@pytest.mark.parametrize("lost", [1, 2])
def test_a_restored_owners_revocation_holds(fleet, lost):
    desk, box, lap = fleet.hosts.values()
    lose_revisions(desk, [box, lap], lost)
    desk.up()
    desk.ok("host", "revoke", "lap", "--yes")
    desk.stop()

    box.up()
    assert load_fleet(box.paths).is_revoked("lap")
    assert (conflicts(box)[0], host_rows(box)["box"]["conflict"]) == ("fleet file", True)
    desk.up()
    assert "spawn:lost-0" in wait_for_agreement("lap", desk, box).grants("box")
    wait_until("the conflict is gone", lambda: conflicts(box) == conflicts(desk) == [])


def test_an_older_file_that_is_put_under_a_running_owner_undoes_nothing(fleet):
    desk, box, _ = fleet.hosts.values()
    older = desk.paths.fleet_file.read_bytes()
    desk.ok("host", "revoke", "lap", "--yes")
    box.stop()
    desk.paths.fleet_file.write_bytes(older)
    desk.ok("host", "grant", "box", "stop")
    assert host_rows(desk)["lap"]["revoked"]
