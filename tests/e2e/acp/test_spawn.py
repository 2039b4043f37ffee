"""alpha spawns ACP agents on beta."""

import json
import shutil
import time
from pathlib import Path

import pytest
import tomlkit
import trio

from fleettrio.errors import FAILED
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.acp import PROGRAM, AcpAgent
from tests.support.e2e.calls import call, take, wait_status_text
from tests.support.e2e.fleet_files import revision

EXAMPLE = Path(__file__).parents[3] / "examples" / "profiles" / "sandboxed.toml"


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    return tmp_path_factory.mktemp("agent")


@pytest.fixture(scope="module")
def fleet(broker, folder):
    profile = {"runtime": "acp", "command": [*PROGRAM, str(folder), "resume"], "cwd": str(folder)}
    settings = {"mode": "plan", "approver": "human@alpha", "env": {"SECRET": "s3cr3t"}}
    profiles = [profile | settings | {"name": "coder"}, profile | {"name": "hasty", "limit_s": 0.5}]
    sandbox = tomlkit.parse(EXAMPLE.read_text()).unwrap()["profile"][0]["sandbox"]
    visible = [*PROGRAM[:-1], shutil.copy(PROGRAM[-1], folder), str(folder), "sdk"]
    profiles.append(profile | {"name": "caged", "sandbox": sandbox, "command": visible})
    with Fleet(broker, "alpha", "beta", more=tomlkit.dumps({"profile": profiles})) as fleet:
        fleet["alpha"].ok("host", "grant", "alpha", "spawn:coder", "spawn:hasty")
        wait_until("beta has the grant", lambda: revision(fleet["beta"]) == revision(fleet["alpha"]))
        yield fleet


@pytest.fixture
def agent(fleet, folder):
    yield AcpAgent(fleet["beta"], folder)
    for control in ("logged-out", "hold"):
        (folder / control).unlink(missing_ok=True)


def test_its_request_reaches_the_chosen_approver_and_stop_leaves_no_process(fleet, agent):
    alpha, beta = fleet["alpha"], fleet["beta"]
    alpha.ok("spawn", "coder@beta", "--name", agent.name)
    assert [agent.ask(task, alpha) for task in ("mode", "env SECRET")] == [(0, "plan"), (0, "s3cr3t")]
    assert "s3cr3t" not in json.dumps([process.cmdline() for process in agent.processes()])
    result = agent.task("run it", alpha)
    request = wait_until("it asks", lambda: [one for one in take(alpha, None, 0) if one.wants_reply])[0]
    call(alpha, "reply", re=request.msg_id, body=b"1")
    assert result() == (0, "ran it")

    beta.stop()
    agent.kill()
    (agent.folder / "logged-out").touch()
    beta.up()
    result = agent.task("history", alpha)
    wait_status_text(alpha, result.msg_id, "(login")
    (agent.folder / "logged-out").unlink()
    code, history = result()  # a probe comes before the task
    assert (code, history.startswith("mode,env SECRET,run it,"), history.endswith(",history")) == (0, True, True)
    alpha.ok("stop", agent.address)
    assert agent.processes() == []


@pytest.mark.release
def test_it_has_its_tools_in_the_example_sandbox_and_outlives_idle_threads(fleet, agent):
    agent.host.ok("spawn", "caged", "--name", agent.name)
    assert agent.ask("tool inside") == (0, "inside")
    time.sleep(trio._core._thread_cache.IDLE_TIMEOUT + 1)
    assert agent.ask("history") == (0, "tool inside,history")
    agent.host.ok("stop", agent.name)
    assert agent.processes() == []


@pytest.mark.release_variants
@pytest.mark.parametrize(
    ("profile", "control", "cause"), [("coder", "logged-out", "not logged in"), ("hasty", "hold", "within 0.5 s")]
)
def test_a_spawn_that_does_not_become_ready_fails_and_leaves_no_process(fleet, agent, profile, control, cause):
    (agent.folder / control).touch()
    done = fleet["alpha"].cli("spawn", f"{profile}@beta", "--name", agent.name)
    assert (done.code, cause in " ".join(f"{done.text} {done.err}".split())) == (FAILED, True), done
    assert agent.processes() == []
