"""An ACP agent whose model cannot be used."""

import json
import time
from datetime import UTC, datetime

import pytest

from fleettrio.errors import FAILED
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.calls import view


def test_a_task_outlives_a_limit_and_a_daemon_restart(make, host):
    agent, reset = make("resume").started(), int(time.time()) + 3_600
    data = {"resetsAt": datetime.fromtimestamp(reset, UTC).isoformat()}
    (agent.folder / "error.json").write_text(json.dumps({"code": -32003, "message": "Quota exceeded", "data": data}))
    host.ok("pause", agent.name)
    stalled, queued = agent.task("say one"), agent.task("say two")
    host.ok("resume", agent.name)
    outage = wait_until("it is unavailable", lambda: agent.view().unavailable)
    assert (outage.reason, outage.text, outage.until) == ("usage-limit", "Quota exceeded", 1_000 * reset)
    host.stop()
    host.up()
    assert (agent.view().status, agent.view().unavailable) == ("blocked", outage)
    (agent.folder / "error.json").unlink()
    host.ok("resume", agent.name)
    assert (stalled(), queued()) == ((0, "continued"), (0, "two"))
    assert agent.view().unavailable is None


@pytest.mark.release
@pytest.mark.release_variants
@pytest.mark.parametrize("restarts_daemon", [False, True])
def test_a_program_that_keeps_a_lost_login_is_restarted_with_its_conversation(make, host, restarts_daemon):
    agent = make("resume", "stuck").started()
    (agent.folder / "error.json").write_text(json.dumps({"code": -31002, "message": "Invalid API key"}))
    failed = agent.task("say one")
    assert failed()[0] == FAILED
    assert view(host, failed.msg_id).reason == agent.view().unavailable.reason == "login"
    queued = agent.task("history")
    if restarts_daemon:
        host.stop()
        host.up()
    (agent.folder / "error.json").unlink()
    host.ok("resume", agent.name)
    assert queued() == (0, "say one,history")
    assert len(agent.processes()) == 2
