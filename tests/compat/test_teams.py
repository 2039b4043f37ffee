"""An earlier release is never sent an option for teams, which it would ignore."""

import pytest

from fleettrio.errors import FAILED
from fleettrio.testing.waiting import wait_until
from tests.compat.releases import ReleasedFleet, restart_with
from tests.support.e2e.calls import call
from tests.support.e2e.steering import refusal
from tests.support.e2e.teams import PROFILE, new_project

pytestmark = pytest.mark.slow


def test_a_released_host_keeps_its_agents_and_starts_none(broker, released, current, tmp_path):
    repo, more = new_project(tmp_path), PROFILE + 'groups = ["crew"]\n'
    with ReleasedFleet(broker, "alpha", "beta", env={"PYTHONPATH": str(released)}, more=more) as fleet:
        alpha, beta = fleet["alpha"], fleet["beta"]
        restart_with(alpha, current)
        alpha.ok("host", "grant", "alpha", "manage:beta", "spawn:shell", "stop")
        fleet.carry(beta)
        wait_until("beta starts an agent", lambda: alpha.cli("spawn", "shell@beta", "--count", "1").code == 0)
        wait_until("alpha lists it", lambda: alpha.agent("shell@beta"))
        for command in (
            ("spawn", "shell@beta", "--from-here"),
            ("fetch", "shell@beta"),
            ("stop", "shell@beta", "--keep"),
            ("stop", "shell@beta", "--discard-ignored"),
            ("stop", "group:crew"),
            ("relaunch", "shell@beta"),
        ):
            done = alpha.cli(*command, cwd=repo.folder)
            assert (done.code, "update fleettrio on beta" in " ".join(done.err.split())) == (FAILED, True), done
        start = {"project": repo.head, "commit": repo.head}
        assert refusal(alpha, "spawn", profile="shell", host="beta", start=start).reason == "unknown-kind"
        assert [(one.name, one.status) for one in call(beta, "list").agents if one.host == "beta"][1:] == [
            ("shell", "idle")
        ]
        alpha.ok("list")
        alpha.ok("stop", "shell@beta")
