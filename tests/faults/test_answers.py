"""An answer that an agent has produced reaches its sender, whenever the agent's daemon dies or its disk fills up."""

import contextlib
import random
import shutil
import subprocess
import time

import pytest

from fleettrio._util.observe import FAILPOINT_EXIT
from fleettrio.integrations import reply_spool
from fleettrio.testing.agents.room import TmuxRoom
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.settling import settle
from fleettrio.testing.waiting import wait_until
from tests.faults.answering import IMPATIENT_REPLY, KINDS, Answering
from tests.faults.pair import ROUNDS
from tests.support.e2e.calls import attach, inbox, view, wait_state

KILLS = 5 * ROUNDS
LONG = "x" * 5_000
"""Too long for one atomic write to a pipe."""


@pytest.fixture(scope="module")
def room():
    with TmuxRoom() as room:
        yield room


@pytest.fixture(scope="module")
def fleet(broker, room):
    with Fleet(broker, "alpha", "beta", env=room.env) as fleet:
        yield fleet


@pytest.fixture
def start(fleet, room, tmp_path):
    """Return a function that starts an agent on beta, for tasks from alpha."""
    agents = []

    def start(kind, **options):
        agents.append(Answering(kind, fleet["beta"], fleet["alpha"], tmp_path, room, **options))
        return agents[-1]

    yield start
    if not fleet["beta"].is_up:
        fleet["beta"].kill()
        fleet["beta"].up()
    for agent in agents:
        (agent.folder / "hold").unlink(missing_ok=True)
        agent.remove()


def arm(fleet, point):
    settle(fleet)
    fleet["beta"].stop()
    fleet["beta"].up({"FLEETTRIO_FAILPOINT": point})
    fleet.wait_heard(*fleet)


def crash_on(fleet, agent, point, more=""):
    """Send a task that makes the agent's daemon exit at a fail point."""
    arm(fleet, point)
    task = agent.send(more)
    assert agent.host.wait_end() == FAILPOINT_EXIT
    return task


@pytest.mark.release_variants
@pytest.mark.parametrize(
    ("kind", "point", "more", "ends_while_down"),
    [
        ("stream", "R5-line-written", "", False),
        ("stream", "R5-line-written", LONG, True),
        ("stream", "R6-written", "", True),
        ("acp", "R5-line-written", "", True),
        ("acp", "R6-written", "", False),
        ("command", "R5-command-started", "", False),
        ("command", "R6-written", "", True),
        ("hook", "H1-event-read", "", False),
        ("hook", "H1-event-read", "", True),
    ],
    ids=lambda value: "long" if value is LONG else None,
)
def test_task_that_the_agent_received_just_before_a_crash_is_answered(fleet, start, kind, point, more, ends_while_down):
    agent = start(kind)
    agent.hold()
    name, msg_id = crash_on(fleet, agent, point, more)
    agent.wait_started(name)
    if ends_while_down:
        agent.finish(name)
    agent.host.up()
    if not ends_while_down:
        known = wait_until("a receipt", lambda: (got := view(agent.sender, msg_id)).state != "waiting" and got)
        assert known.state == "injected"
        agent.finish(name)
    agent.assert_answered(name, msg_id)
    agent.assert_works()


@pytest.mark.release
@pytest.mark.parametrize(
    ("kind", "point", "more"),
    [
        ("stream", "R4-injecting", ""),
        ("stream", "R5-turn-recorded", ""),
        ("stream", "R5-head-written", LONG),
        ("acp", "R5-turn-recorded", ""),
        ("command", "R4-injecting", ""),
    ],
    ids=lambda value: "long" if value is LONG else None,
)
def test_task_that_was_not_written_ends_unconfirmed_and_leaves_the_agent_idle(fleet, start, kind, point, more):
    agent = start(kind)
    agent.assert_works()
    name, msg_id = crash_on(fleet, agent, point, more)
    agent.host.up()
    ended, answers = agent.result(msg_id)
    assert (ended.state, ended.reason, answers) == ("unconfirmed", "crashed", [])
    agent.assert_works()
    assert name not in agent.log("runs")


@pytest.mark.release_variants
@pytest.mark.parametrize(
    ("kind", "point"),
    [
        ("stream", "T1-turn-read"),
        ("stream", "T2-turn-stored"),
        ("acp", "T1-turn-read"),
        ("acp", "T2-turn-stored"),
        ("hook", "H1-event-read:2"),
        ("hook", "H2-event-applied:2"),
        ("command", "S1-recorded"),
    ],
)
def test_crash_at_the_end_of_a_turn_answers_its_task_and_not_the_next(fleet, start, kind, point):
    agent = start(kind)
    agent.hold()
    arm(fleet, point)
    first = agent.send()
    # At H2 the agent is idle already, so the crash could interrupt the write of a queued task and leave it unconfirmed.
    queued = None if point.startswith("H2") else agent.send()
    agent.finish(first[0])
    assert agent.host.wait_end() == FAILPOINT_EXIT
    second = queued or agent.send()
    agent.host.up()
    agent.assert_answered(*first)
    agent.finish(second[0])
    agent.assert_answered(*second)
    agent.assert_works()


@pytest.mark.release
def test_task_that_arrives_before_the_end_of_a_turn_is_noticed_survives_a_crash_there(fleet, start):
    agent = start("stream")
    agent.hold()
    arm(fleet, "T2-turn-stored")
    first = agent.send()
    agent.wait_started(first[0])
    time.sleep(2.5)  # by now the daemon polls seldom, so the next task usually comes first
    agent.finish(first[0])
    second = agent.send()
    assert agent.host.wait_end() == FAILPOINT_EXIT
    agent.host.up()
    agent.assert_answered(*first)
    agent.assert_answered(*second)


@pytest.mark.release
@pytest.mark.parametrize("more", ["", LONG], ids=["short", "long"])
def test_task_that_was_pasted_before_a_crash_is_submitted_and_answered(fleet, start, more):
    agent = start("hook", harness="codex")
    task = crash_on(fleet, agent, "R5-pasted", more)
    agent.host.up()
    agent.finish(task[0])
    agent.assert_answered(*task)
    agent.assert_works()


@pytest.mark.release
def test_answer_above_the_body_limit_is_whole_after_a_crash_at_its_commit(fleet, start):
    agent = start("acp")
    task = crash_on(fleet, agent, "T3-answer-recorded", "pad 300000")
    agent.host.up()
    agent.assert_answered(*task, padding=300_000)


@pytest.mark.release
def test_task_that_a_hook_returned_before_a_crash_is_answered(start):
    agent = start("hook", harness="codex")
    first = agent.send()
    agent.wait_started(first[0])
    second = agent.send(when="turn")
    wait_state(agent.host, second[1], "waiting")
    agent.finish(first[0])
    agent.host.kill()
    agent.host.up()
    agent.finish(second[0])
    agent.assert_answered(*first)
    agent.assert_answered(*second)


def spooled(host):
    return sorted((host.paths.state_dir / reply_spool.FOLDER).glob("[0-9]*"))


@pytest.mark.release_variants
@pytest.mark.parametrize("point", ["", "T3-reply-sent"])
def test_reply_is_saved_while_the_daemon_is_down_and_sent_once(start, point):
    agent = start("command", reply=IMPATIENT_REPLY)
    agent.hold()
    name, msg_id = agent.send()
    agent.wait_started(name)
    agent.host.kill()
    agent.finish(name)
    wait_until("the reply is saved", lambda: spooled(agent.host))
    if point:
        agent.host.begin({"FLEETTRIO_FAILPOINT": point})
        assert agent.host.wait_end() == FAILPOINT_EXIT
    agent.host.up()
    agent.assert_answered(name, msg_id)
    assert spooled(agent.host) == []
    agent.host.stop()
    assert len(agent.host.rows("SELECT 1 FROM outbox WHERE re = ?", [msg_id])) == 1


def test_saved_reply_counts_only_for_the_agent_that_signed_it(fleet, start, tmp_path):
    beta, token_file = fleet["beta"], tmp_path / "token"
    victim, other = start("command"), start("command", reply=f"printenv FLEETTRIO_TOKEN >{token_file}")
    other.send()
    token = wait_until("its token", lambda: token_file.exists() and token_file.read_text().strip())
    victim.hold()
    name, msg_id = victim.send()
    victim.wait_started(name)
    warnings = len(inbox(beta))
    beta.kill()
    assert beta.cli("reply", msg_id, "as the operator").code == 7
    assert beta.cli("reply", msg_id, "as itself", token=token).code == 0
    (signed,) = spooled(beta)
    for signer in (signed.parent / reply_spool.AGENTS).iterdir():
        signed.with_name(f"{0:020}.{signer.name}").write_bytes(signed.read_bytes())
    count = len(spooled(beta))
    beta.up()
    assert [file.suffix for file in spooled(beta)] == [".refused"] * count
    assert len(inbox(beta)) == warnings + count
    for file in spooled(beta):
        file.unlink()
    victim.finish(name)
    victim.assert_answered(name, msg_id)


@pytest.mark.release_variants
@pytest.mark.parametrize(("name", "script"), [("exits", "exit 17"), ("reads-and-exits", "cat >/dev/null; exit 17")])
def test_sender_learns_the_exit_code_of_a_command(fleet, name, script):
    attach(fleet["beta"], name, command=["sh", "-c", script])
    done = fleet["alpha"].cli("send", f"{name}@beta", "work", "--wait", "--json")
    (message,) = done.json()["messages"]
    assert (done.code, message["state"], message["reason"]) == (3, "ended", "error")
    assert "17" in message["detail"]


def test_command_that_ends_unobserved_without_a_reply_ends_the_wait(start):
    agent = start("command", reply="cat")
    agent.hold()
    name, msg_id = agent.send()
    agent.wait_started(name)
    agent.host.kill()
    agent.finish(name)
    agent.host.up()
    ended, answers = agent.result(msg_id)
    assert (ended.state, ended.reason, answers) == ("ended", "session-ended", [])


@pytest.mark.parametrize("kind", KINDS)
def test_kills_during_a_batch_lose_no_answer(fleet, start, report, kind):
    beta, agents = fleet["beta"], [start(kind, holds=False) for _ in range(2)]
    tasks = []

    def runs():
        return [name for agent in agents for name in agent.log("runs")]

    for _ in range(KILLS):
        enough = len(runs()) + random.randint(1, 3)
        tasks += [(agent, *agent.send(random.choice(("", LONG)))) for agent in agents * 2]
        wait_until("some tasks have started", lambda enough=enough: len(runs()) >= enough)
        time.sleep(random.choice((0, 0.01, 0.1, 0.4)) * random.random())
        beta.kill()
        beta.up()
    results = {name: agent.result(msg_id) for agent, name, msg_id in tasks}
    for agent in agents:
        agent.wait_idle()
    assert len(runs()) == len(set(runs()))
    for name, (ended, answers) in results.items():
        assert answers == [f"done {name}"] if name in runs() else (ended.state, answers) == ("unconfirmed", []), ended
    report(f"{kind}: {KILLS} kills, {len(runs())} tasks answered, {len(tasks) - len(runs())} unconfirmed and never run")


@contextlib.contextmanager
def small_disk(host, folder):
    """Put the state of a host on a small file system, and yield a function that fills it."""
    state, spool = host.paths.state_dir, host.paths.socket.with_name("hooks")
    host.stop()
    shutil.copytree(state, folder / "kept")
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=24m,mode=0700", "tmpfs", state], check=True)

    def fill():
        with contextlib.suppress(OSError), open(state / "filler", "wb", buffering=0) as filler:
            while True:
                filler.write(bytes(65_536))

    try:
        shutil.copytree(folder / "kept", state, dirs_exist_ok=True)
        (state / "hooks").mkdir(0o700)  # by default, the run folder is within the state folder
        spool.mkdir(0o700, exist_ok=True)
        subprocess.run(["mount", "--bind", state / "hooks", spool], check=True)
        host.up()
        yield fill
    finally:
        host.kill()
        subprocess.run(["umount", "-l", spool, state], check=True)


@pytest.mark.release
@pytest.mark.needs_root
@pytest.mark.parametrize("is_killed", [False, True])
def test_answers_on_a_full_disk_arrive_once_there_is_room(room, tmp_path, is_killed):
    with Fleet(None, "solo", env=room.env) as fleet, small_disk(solo := fleet["solo"], tmp_path) as fill:
        agents = [Answering(kind, solo, solo, tmp_path, room) for kind in KINDS]
        tasks = []
        for agent in agents:
            agent.hold()
            tasks.append(agent.send("pad 100000"))
            agent.wait_started(tasks[-1][0])
        fill()
        wait_until("the store fails", lambda: solo.cli("send", "human", "-", given=b"x" * 200_000).code == 3)
        for agent, (name, _) in zip(agents, tasks, strict=True):
            agent.finish(name)
        for agent in agents[:2]:
            agent.wait_idle()
        if is_killed:
            unstored = solo.paths.socket.with_name("hooks") / "unstored"
            wait_until("the hook's answer is saved", lambda: unstored.stat().st_size > 100_000)
            solo.kill()
        (solo.paths.state_dir / "filler").unlink()
        if is_killed:
            solo.up()
        for agent, task in zip(agents, tasks, strict=True):
            agent.assert_answered(*task, padding=100_000)
            agent.assert_works()
            agent.remove()
