"""`spawn`, `stop` and `prune` with real daemons, a real broker and real panes."""

import dataclasses
import os
import re
import secrets
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest
import trio

from fleettrio.config.broker import BrokerSettings
from fleettrio.core.model.topology import CONTROL, InboxQueue, Queue, inbox_queue
from fleettrio.daemon.agents.launch.launcher import server_name
from fleettrio.daemon.broker.amqp import open_adapter, open_session
from fleettrio.ids import Gid, HostId
from fleettrio.testing.broker_node import BrokerNode
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import Host
from fleettrio.testing.raw_client import RawClient
from fleettrio.testing.waiting import wait_until
from fleettrio.wire.bodies import SpawnBody
from fleettrio.wire.gids import derive_gid
from tests.support.e2e.calls import attach, wait_ping, wait_state
from tests.support.e2e.forger import FLEET, ForgedMessage, raw_client, valid_message

AUTHOR = ("-c", "user.name=a", "-c", "user.email=a@example.org")
BATCH = f"""
size=$(wc -c)
{sys.executable} -P -m fleettrio reply "$FLEETTRIO_MSG_ID" "read $size"
"""
GRANTS = "send,ask,reply,broadcast,spawn:coder,spawn:few,spawn:slow,spawn:dead"
PROFILES = """
[timers]
beat_s = 1
[[profile]]
name = "coder"
command = ["{python}", "-P", "-m", "fleettrio.demo.worker", "--log", "{work}/log.jsonl", "--hold", "{work}/hold"]
cwd = "{work}"
harness = "script"
groups = ["crew"]
[[profile]]
name = "few"
command = ["{python}", "-P", "-m", "fleettrio.demo.worker", "--log", "{work}/few.jsonl", "--hold", "{work}/hold"]
cwd = "{work}"
harness = "script"
max = 3
limit_s = 240
[[profile]]
name = "batch"
command = ["sh", "{work}/batch.sh"]
cwd = "{work}"
runtime = "process"
[[profile]]
name = "slow"
command = ["sh", "-c", "echo do you accept the licence?; exec sleep 600"]
cwd = "{work}"
ready = "pattern"
pattern = "never"
limit_s = 4
[[profile]]
name = "dead"
command = ["sh", "-c", "echo no licence found; sleep 1; exit 3"]
cwd = "{work}"
"""


@pytest.fixture(scope="module")
def work() -> Iterator[Path]:
    folder = Path(tempfile.mkdtemp(prefix="ft-")).resolve()
    repository = folder / "repo"
    repository.mkdir()
    for command in (["init", "-q", "-b", "main"], [*AUTHOR, "commit", "-q", "--allow-empty", "-m", "first"]):
        subprocess.run(["git", "-C", repository, *command], check=True)
    (folder / "batch.sh").write_text(BATCH)
    yield folder
    shutil.rmtree(folder, ignore_errors=True)


@pytest.fixture(scope="module")
def fleet(broker: BrokerNode, work: Path) -> Iterator[Fleet]:
    """Start alpha (the fleet owner) and beta, which has grants to spawn alpha's profiles."""
    more = PROFILES.format(python=sys.executable, work=work)
    with Fleet(broker, "alpha", "beta", more=more) as fleet:
        fleet.add(fleet["beta"], "--grants", GRANTS)
        yield fleet


@pytest.fixture(scope="module")
def alpha(fleet: Fleet) -> Host:
    return fleet["alpha"]


@pytest.fixture(scope="module")
def beta(fleet: Fleet) -> Host:
    wait_until("beta lists the profiles of alpha", lambda: _profiles(fleet["beta"]))
    return fleet["beta"]


def _profiles(host: Host) -> list[str]:
    return next(other.profiles for other in host.status().fleet.hosts if other.host == "alpha")


def _sees_alpha(host: Host) -> bool:
    """Return whether `host` sees alpha as up. Knowing its profiles is not enough: they stay listed after it stops."""
    return any(other.host == "alpha" and other.status == "up" for other in host.status().fleet.hosts)


def _panes(host: Host) -> list[str]:
    """Return the session name and pid of each pane on this host's tmux server."""
    command = ["tmux", "-L", server_name(host.paths), "list-panes", "-a", "-F", "#{session_name} #{pane_pid}"]
    done = subprocess.run(command, env=host.env, capture_output=True, text=True, check=False)
    return done.stdout.split("\n")[:-1]


def _wait_panes(host: Host, count: int) -> None:
    """Wait until `count` panes remain. tmux removes a pane shortly after its program exits."""
    wait_until(f"{count} panes are left", lambda: len(_panes(host)) == count)


def _pid(host: Host, name: str) -> int:
    return next(int(line.split()[1]) for line in _panes(host) if line.startswith(f"{name}-"))


def _stop(host: Host, *names: str) -> None:
    for name in names:
        host.ok("stop", name)


def _is_running(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    return True


def test_remote_agent_is_spawned_answers_its_prompt_and_is_stopped(alpha: Host, beta: Host) -> None:
    done = beta.cli("spawn", "coder@alpha", "--name", "w9", "please read this\nand answer")
    assert done.code == 0, done.err
    assert "w9@alpha: ready" in done.text
    prompt_id = done.err.rpartition("fleettrio show ")[2].strip()
    shown = wait_state(beta, prompt_id, "answered")
    assert shown.recipient == "w9@alpha"
    assert "crew" in (agent.groups[0] if (agent := beta.agent("w9@alpha")) and agent.groups else "")
    pid = _pid(alpha, "w9")
    stopped = beta.ok("stop", "w9@alpha").text.split()[0]
    assert beta.ok("show", stopped, "--json").json()["messages"][0]["state"] == "done"
    # `trace` reports a host that is busy for two seconds as unresponsive, so retry.
    trace_row = re.compile(r"human@beta +alpha +done")
    wait_until("the trace includes alpha's record", lambda: trace_row.search(beta.ok("trace", "@last").text))
    wait_until("the program has exited", lambda: not _is_running(pid))
    wait_until("beta no longer lists the agent", lambda: beta.agent("w9@alpha") is None)
    _wait_panes(alpha, 0)


def test_spawned_agent_survives_daemon_restart(alpha: Host, beta: Host) -> None:
    beta.ok("spawn", "coder@alpha", "--name", "steady")
    pid = _pid(alpha, "steady")
    os.killpg(alpha.pid, signal.SIGKILL)
    alpha.kill()
    alpha.up()
    assert _is_running(pid)
    wait_until("the agent is idle", lambda: (agent := alpha.agent("steady@alpha")) and agent.status == "idle")
    answer = alpha.cli("send", "steady", "are you there?", "--wait", "--timeout", "90")
    assert answer.code == 0, answer.err
    _stop(alpha, "steady")
    wait_until("the program has exited", lambda: not _is_running(pid))


def test_remote_stop_names_the_ignored_files_for_which_it_keeps_a_worktree(alpha: Host, beta: Host, work: Path) -> None:
    wait_until("beta sees alpha", lambda: _sees_alpha(beta))
    beta.ok("spawn", "coder@alpha", "--name", "env", "--cwd", f"{work}/repo", "--worktree")
    (tree,) = (alpha.paths.state_dir / "worktrees").glob("env-*")
    (tree / ".gitignore").write_text("*\n")
    (tree / os.fsdecode(b"odd\xff\x1b[2J")).write_text("secret")
    output = beta.ok("stop", "env@alpha").text
    assert all(part in "".join(output.split()) for part in (".gitignore", "odd", str(tree)))
    assert "\x1b" not in output
    subprocess.run(["git", "-C", work / "repo", "worktree", "remove", "--force", tree], check=True)


def test_stop_removes_clean_worktree_and_keeps_dirty_one(alpha: Host, work: Path) -> None:
    alpha.ok("spawn", "coder", "--name", "clean", "--cwd", f"{work}/repo", "--worktree")
    trees = alpha.paths.state_dir / "worktrees"
    assert len(list(trees.iterdir())) == 1
    assert "fleettrio/clean-" in alpha.ok("stop", "clean").text
    assert list(trees.iterdir()) == []
    alpha.ok("spawn", "coder", "--name", "dirty", "--cwd", f"{work}/repo", "--worktree")
    (tree,) = trees.iterdir()
    (tree / "work.txt").write_text("unsaved")
    short = alpha.ok("stop", "dirty").text.split()[0]
    assert str(tree) in alpha.ok("show", short, "--json").json()["messages"][0]["detail"]
    assert (tree / "work.txt").read_text() == "unsaved"


@pytest.mark.release_variants
@pytest.mark.parametrize(
    ("arguments", "reason", "expected"),
    [
        (("spawn", "coder@alpha", "--cwd", "/etc"), "spawn: cwd", "/etc"),
        (("spawn", "slow@alpha"), "spawn: limit", "do you accept the licence?"),
        (("spawn", "dead@alpha"), "spawn: died", "no licence found"),
        (("spawn", "coder@alpha", "--cwd", "{work}", "--worktree"), "spawn: worktree", "not a git repository"),
        (("spawn", "coder@alpha", "--name", "human"), "", "'human'"),
        (("spawn", "codr@alpha"), "", "coder, few, batch, slow, dead"),
        (("spawn", "coder@nowhere"), "", "'nowhere'"),
        (("stop", "nobody@alpha"), "", "nobody"),
    ],
)
def test_failed_request_reports_its_reason_and_leaves_no_pane(
    alpha: Host, beta: Host, work: Path, arguments: tuple[str, ...], reason: str, expected: str
) -> None:
    done = beta.cli(*(argument.replace("{work}", str(work)) for argument in arguments))
    assert done.code in (2, 3), done.err
    error = " ".join(done.err.split())
    assert expected in error
    assert reason in error
    _wait_panes(alpha, 0)
    assert alpha.status().fleet.agents[0].name == "human"


def test_spawn_without_grant_is_refused(alpha: Host, beta: Host) -> None:
    done = alpha.cli("spawn", "coder@beta")
    assert done.code == 3
    assert "not-authorised" in alpha.ok("show", "@last", "--json").json()["messages"][0]["reason"]
    assert "host grant" in " ".join(done.err.split())
    assert _panes(beta) == []


def test_worker_cannot_spawn_or_stop_agents(alpha: Host) -> None:
    alpha.ok("spawn", "coder", "--name", "hand")
    token = attach(alpha, "other-hand", role="worker")
    for arguments in (("spawn", "coder"), ("stop", "hand")):
        done = alpha.cli(*arguments, token=token)
        assert done.code == 3
        assert "other-hand" in done.err
        assert "worker" in done.err
    _stop(alpha, "hand")
    alpha.ok("detach", "other-hand", "--forget")


@pytest.mark.release
def test_thirty_concurrent_spawns_respect_profile_max(alpha: Host, beta: Host) -> None:
    requests = [beta.popen("spawn", "few@alpha", "--timeout", "300") for _ in range(30)]
    codes = []
    for process in requests:
        process.communicate(timeout=600)
        codes.append(process.returncode)
    assert codes.count(0) == 3
    assert codes.count(3) == 27
    assert len(_panes(alpha)) == 3
    few = ("few@alpha", "few-2@alpha", "few-3@alpha")
    wait_until("beta lists all three", lambda: all(beta.agent(address) for address in few))
    _stop(beta, *few)
    _wait_panes(alpha, 0)


def test_spawn_replayed_after_restart_starts_nothing(fleet: Fleet, alpha: Host, beta: Host) -> None:
    salt = secrets.token_bytes(16)
    gid = derive_gid(FLEET, "alpha", salt)
    body = SpawnBody(profile="coder", name="once", salt=salt).to_bytes()
    message = valid_message(beta, "alpha", body, kind="SPAWN", spawnId=gid)
    with raw_client(fleet, "beta") as raw:
        assert _publish(message, raw)
        wait_until("the agent is ready", lambda: (agent := beta.agent("once@alpha")) and agent.status == "idle")
        _stop(alpha, "once")
        alpha.kill()
        alpha.up()
        assert _publish(message, raw)
        # The ping follows the SPAWN in the same queue, so a response proves that the SPAWN was handled.
        wait_ping(beta, "alpha")
    assert _panes(alpha) == []
    assert alpha.agent("once@alpha") is None


def _publish(message: ForgedMessage, raw: RawClient) -> bool:
    return dataclasses.replace(message, exchange=CONTROL).send(raw) == "ack"


@pytest.mark.release_variants
@pytest.mark.parametrize(
    ("point", "outcome"),
    [
        ("P1-recorded", "crashed-mid-spawn"),
        ("P2-acked", "crashed-mid-spawn"),
        ("P3-launched", "crashed-mid-spawn"),
        ("P4-ready", "ready"),
        ("P5-announced", "ready"),
    ],
)
def test_crash_at_any_spawn_step_reports_outcome_and_leaves_no_orphan(
    alpha: Host, beta: Host, point: str, outcome: str
) -> None:
    alpha.stop()
    alpha.up({"FLEETTRIO_FAILPOINT": point})
    wait_until("beta sees alpha again", lambda: _sees_alpha(beta))
    short = beta.ok("spawn", "coder@alpha", "--name", "mid", "--no-wait").text.split()[0]
    alpha.wait_end()
    alpha.up()
    finished = wait_state(beta, short, "ready", "failed")
    assert outcome in (finished.state, finished.reason)
    _wait_panes(alpha, int(outcome == "ready"))
    if outcome == "ready":
        _stop(alpha, "mid")
    wait_until("the agent is removed", lambda: alpha.agent("mid@alpha") is None)


def test_prune_lists_and_removes_orphans_but_keeps_uncommitted_work(fleet: Fleet, alpha: Host, work: Path) -> None:
    alpha.ok("spawn", "coder", "--name", "lost", "--cwd", f"{work}/repo", "--worktree")
    gid = next(agent.gid for agent in alpha.status().fleet.agents if agent.name == "lost")
    tree = next((alpha.paths.state_dir / "worktrees").glob("lost-*"))
    alpha.ok("stop", "lost")
    # Simulate an interrupted stop: recreate the stopped agent's pane, worktree and inbox queue.
    command = ["tmux", "-L", server_name(alpha.paths), "new-session", "-d", "-s", "left", "sleep", "600", ";"]
    subprocess.run([*command, "set-option", "-t", "left", "@fleettrio", gid], env=alpha.env, check=True)
    subprocess.run(["git", "-C", work / "repo", "worktree", "add", "-q", "-b", "again", tree], check=True)
    queue = inbox_queue(HostId("alpha"), InboxQueue(Gid(gid)))[0]
    _declare(fleet, queue)
    listed = alpha.ok("prune", "--json").json()["orphans"]
    planted = [orphan for orphan in listed if gid in orphan["what"] + orphan["detail"] or str(tree) == orphan["what"]]
    assert sorted(orphan["kind"] for orphan in planted) == ["inbox", "pane", "worktree"]
    assert not any(orphan["gone"] for orphan in listed)
    assert len(_panes(alpha)) == 1
    (tree / "work.txt").write_text("unsaved")
    pruned = {orphan["what"]: orphan for orphan in alpha.cli("prune", "--yes", "--json").json()["orphans"]}
    assert pruned[queue.name]["gone"]
    assert not pruned[str(tree)]["gone"]
    assert "uncommitted" in pruned[str(tree)]["detail"]
    _wait_panes(alpha, 0)
    (tree / "work.txt").unlink()
    alpha.cli("prune", "--yes")
    assert not tree.exists()


def _declare(fleet: Fleet, queue: Queue) -> None:
    """Declare a queue with alpha's login, as its gateway would."""
    assert fleet.broker is not None
    settings = BrokerSettings(
        uris=(fleet.uri(),), user=fleet.logins["alpha"][0], password_file=str(fleet["alpha"].password_file)
    )

    async def declare() -> None:
        async with open_adapter(), open_session(settings, 1) as session:
            await session.declare((), (queue,), ())

    trio.run(declare)


def test_process_profile_runs_its_command_for_each_message(alpha: Host, work: Path) -> None:
    alpha.ok("spawn", "batch", "--name", "batch-1", "--group", "night")
    answer = alpha.cli("send", "batch-1", "count this", "--wait", "--timeout", "90")
    assert answer.code == 0, answer.err
    assert answer.text.startswith("read ")
    _stop(alpha, "batch-1")
    wait_until("the agent is removed", lambda: alpha.agent("batch-1@alpha") is None)
