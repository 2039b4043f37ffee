"""A delegate and its agents, on a daemon in the test's process."""

import concurrent.futures
import functools
import itertools
import json
import os
import secrets
import signal
import sys
import time
from unittest import mock

import pytest
import trio

from fleettrio._util.processes import is_running, working_in
from fleettrio.client.errors import CallFailed
from fleettrio.core.model.events import StoreFailed, StoreRecovered
from fleettrio.core.notify.attention import NotificationLimit
from fleettrio.daemon import app
from fleettrio.daemon.agents.spawning import LaunchRunner
from fleettrio.daemon.methods.agents.delegates import Delegates
from fleettrio.daemon.methods.messages.wait import WaitMethods
from fleettrio.daemon.store.rollback import CommitCounter
from fleettrio.integrations.harnesses.allowed import DECIDE
from fleettrio.runs.runner import agents
from fleettrio.runs.runner.agents import Agent, AgentError
from fleettrio.schema.spawns import Permit
from fleettrio.testing.waiting import wait_until
from fleettrio.transports.text.frame import FOREIGN_OPERATOR
from tests.support.e2e.acp import PROGRAM
from tests.support.e2e.calls import call
from tests.support.in_process import InProcessFleet, shared_process

FLEETTRIO = f"{sys.executable} -m fleettrio"
DETACH = "env -i setsid" if sys.platform == "linux" else "setsid"
CLIENT = f"""
import json, os, subprocess
def start(line, stdin=subprocess.DEVNULL, **options):
    child = subprocess.Popen(["sh", "-c", line], stdin=stdin, stdout=subprocess.PIPE, **options)
    children.append(child)
    return int(child.stdout.readline())
children = []
sleep = "echo $$; exec sleep 300"
pids = dict(client=os.getpid(), early=start(sleep, start_new_session=True))
print("ready")
open("go").close()
pids["late"] = start(sleep, subprocess.PIPE)
pids["wrapped"] = start(f"sh -c '{{sleep}}'; exit", subprocess.PIPE)
pids["tool"] = start(sleep, start_new_session=True)
pids["daemon"] = start(f"{DETACH} sh -c '{{sleep}}' &")
children[-1].wait()
if {sys.platform == "linux"}:
    pids["child"] = start(sleep)
    pids["hook"] = start(sleep, subprocess.PIPE, start_new_session=True)
open("new", "w").write(json.dumps(pids))
os.rename("new", "pids")
while True:
    input()
"""
LOGGED_OUT = "echo 'Error: 401 invalid key'; tmux has-session; exit 1"
"""The call returns once tmux has read the error. tmux can lose the output of a program that ends as its pane opens."""
COMMANDS = {
    "shell": (
        "process",
        [*FLEETTRIO.split(), "reply", "--exec", "sh -c 'grep RUN | cut -d: -f2- | sh'"],
        "fresh = true",
    ),
    "silent": ("process", ["sh", "-c", "cat > frame"], ""),
    "deaf": ("process", ["false"], ""),
    "acp": ("acp", [*PROGRAM, "."], 'reply = "manual"'),
    "pane": ("tmux", ["sh", "-c", "echo $$ > pid; echo ready; exec cat"], 'ready = "pattern"\npattern = "ready"'),
    "client": ("tmux", [sys.executable, "-c", CLIENT], 'ready = "pattern"\npattern = "ready"'),
    "logged-out": ("tmux", ["sh", "-c", LOGGED_OUT], 'ready = "pattern"\npattern = "up"'),
    "single": ("process", ["cat"], "max = 1"),
    "other": ("process", ["cat"], ""),
}
PROFILES = "".join(
    f'[[profile]]\nname = "{name}"\nruntime = "{runtime}"\ncommand = {json.dumps(command)}\n'
    f'roots = ["/usr"]\ngroups = ["crew"]\n{more}\n'
    for name, (runtime, command, more) in COMMANDS.items()
)


@pytest.fixture(scope="module", autouse=True)
def _reset_logging():
    with shared_process():
        yield


@pytest.fixture(scope="module")
def host():
    with (
        mock.patch.object(app, "SpawnMethods", wraps=app.SpawnMethods) as built,
        InProcessFleet("box", standalone=True, more=PROFILES) as fleet,
    ):
        fleet["box"].delegates = lambda: Delegates(built.call_args.args[0])
        fleet["box"].executor = lambda: built.call_args.args[0]
        yield fleet["box"]


class Delegate:
    def __init__(self, host, root):
        self.host = host
        self.root = root
        self.name = f"d{secrets.token_hex(3)}"
        self.agents = []
        self.enrol()

    def enrol(self, operator="box"):
        enrol = self.host.delegates().enrol
        self.token = self.host.fleet.portal.call(enrol, self.name, {*COMMANDS} - {"other"}, self.root, operator)

    def retire(self):
        self.host.fleet.portal.call(self.host.delegates().retire, self.name)

    def start(self, profile, name="a", cwd=None):
        agent = Agent(self.host.paths.socket, self.token, name, profile, cwd or self.root)
        self.agents.append(agent)
        agent.start(Permit())
        return agent

    def refusal(self, method, **params):
        with pytest.raises(CallFailed) as refused:
            call(self.host, method, self.token, **params)
        return refused.value.reason


@pytest.fixture
def delegate(host, tmp_path):
    """A delegate that must leave the operator in peace."""
    delegate = Delegate(host, tmp_path)
    with mock.patch.object(NotificationLimit, "notify", return_value=()) as notify:
        yield delegate
        items = call(host, "attention").items
        delegate.retire()
    for agent in delegate.agents:
        agent.close()
    assert (items, call(host, "attention").items, notify.mock_calls) == ([], [], [])


def outcome(agent, text, key=None):
    msg_id = agent.send(text, key or secrets.token_hex(4))
    polls = []

    def is_over():
        polls.append(agent.poll(msg_id, 1))
        return polls[-1].answer is not None or polls[-1].failure

    wait_until("the task ends", is_over)
    polls[-1].denied = [text for each in polls for text in each.denied]
    polls[-1].questions = [text for each in polls for text in each.questions]
    return polls[-1]


def test_a_profile_without_a_free_place_is_an_outage(delegate):
    first = delegate.start("single")
    with pytest.raises(AgentError, match="at its limit of 1"):
        delegate.start("single", "b")
    second = delegate.agents[-1]
    assert second.outage() == "agent-limit"
    first.end()
    second.start(Permit())
    assert second.outage() == ""


def test_a_key_keeps_its_answer_through_restarts_of_the_daemon_and_the_agent(host, delegate):
    task = "RUN: echo ran >> log; cat log"
    assert outcome(delegate.start("shell"), task, "key").answer.strip() == "ran"
    host.kill()
    host.up()
    agent = delegate.start("shell")
    start = functools.partial(agent.start, Permit())
    for step in (start, agent.end, agent.end, start):
        step()
        assert outcome(agent, task, "key").answer.strip() == "ran"
    delegate.enrol()
    assert outcome(delegate.start("shell"), task, "key").answer.strip() == "ran"


@pytest.mark.parametrize("how", ["end", "retire", "leftovers"])
def test_a_server_ends_with_its_agent(delegate, how):
    agent = delegate.start("shell")
    pid = int(outcome(agent, f"RUN: {DETACH} sleep 300 > /dev/null 2>&1 < /dev/null & echo $!").answer)
    assert is_running(pid)
    {"end": agent.end, "retire": delegate.retire, "leftovers": lambda: agent.end_leftovers([])}[how]()
    assert not is_running(pid)


def test_leftovers_end_and_the_client_keeps_its_helpers(host, delegate):
    os.mkfifo(delegate.root / "go")
    agent = delegate.start("client")
    earlier = json.loads(json.dumps(agent.processes()))
    agent.send("hello", "key")
    (delegate.root / "go").write_text("")
    file = delegate.root / "pids"
    wait_until("it has started them", file.exists)
    pids = json.loads(file.read_text())
    later = Agent(host.paths.socket, delegate.token, "a", "client", delegate.root)
    delegate.agents.append(later)
    later.end_leftovers(earlier)
    assert {name for name, pid in pids.items() if not is_running(pid)} == pids.keys() & {"tool", "daemon", "child"}


def test_a_client_that_the_daemon_started_later_is_no_leftover(delegate):
    agent = delegate.start("acp")
    assert outcome(agent, "say one").answer == "one"
    before = agent.processes()
    agent.end_leftovers([])
    assert (agent.processes(), outcome(agent, "say two").answer) == (before, "two")


def test_suspended_delivery_is_an_outage(host, delegate):
    agent = delegate.start("shell")
    host.executor().gateway.clock_guard.highest += 8 * 3_600_000
    msg_id = agent.send("RUN: echo done", "key")
    progress = wait_until("it is held", lambda: (polled := agent.poll(msg_id, 0.2)).outage and polled)
    host.cli("doctor", "--fix", "clock")
    assert outcome(agent, "RUN: echo done", "key").answer.strip() == "done"
    assert (progress.outage, "doctor --fix clock" in progress.detail, progress.failure) == ("paused", True, "")


def test_a_store_that_is_not_writable_is_an_outage(host, delegate):
    agent = delegate.start("pane")
    msg_id = agent.send("hello", "key")
    host.fleet.portal.call(host.executor().handle, StoreFailed("the disk is full", (), ()))
    progress = agent.poll(msg_id, 0)
    with pytest.raises(AgentError) as refused:
        agent.end()
    host.fleet.portal.call(host.executor().handle, StoreRecovered())
    assert (progress.outage, "the disk is full" in progress.detail, refused.value.reason) == ("paused", True, "paused")


def test_a_start_has_a_deadline(delegate, monkeypatch):
    async def never(*_):
        await trio.sleep_forever()

    monkeypatch.setattr(agents, "START_S", 0.1)
    with (
        mock.patch.object(LaunchRunner, "_until_ready", never),
        pytest.raises(AgentError) as refused,
    ):
        delegate.start("shell")
    assert (refused.value.reason, delegate.agents[0].outage()) == ("timeout", "")
    monkeypatch.undo()
    assert outcome(delegate.start("shell"), "RUN: echo yes").answer.strip() == "yes"


@pytest.mark.parametrize("profile", ["logged-out", "acp"])
def test_a_start_that_fails_for_want_of_a_login_is_an_outage(delegate, profile):
    (delegate.root / "logged-out").touch()
    with pytest.raises(AgentError):
        delegate.start(profile)
    assert delegate.agents[0].outage() == "login"


@pytest.mark.parametrize(
    ("profile", "reason"), [("shell", "worker-failed"), ("silent", "no answer"), ("deaf", "error")]
)
def test_a_failure_has_its_reason(delegate, profile, reason):
    assert outcome(delegate.start(profile), "RUN: exit 1").failure == reason


def test_a_task_for_a_dead_agent_fails(host, delegate):
    agent = delegate.start("pane")
    assert agent.question() == ""
    os.kill(int((delegate.root / "pid").read_text()), signal.SIGKILL)
    assert outcome(agent, "hello").failure == "session-ended"
    assert "a" not in [each.name for each in call(host, "relaunch.candidates").agents]
    agent.start(Permit())
    assert agent.question() == ""


def test_each_agent_reports_its_own_question(host, delegate):
    def ask(name):
        agent = delegate.start("shell", name)
        return outcome(agent, f"RUN: {FLEETTRIO} ask {delegate.name} {name}")

    with concurrent.futures.ThreadPoolExecutor() as threads:
        results = [*threads.map(ask, "abc")]
    assert [(each.questions, DECIDE in each.answer) for each in results] == [([name], True) for name in "abc"]
    assert call(host, "inbox", delegate.token).messages == []


def test_identical_tasks_are_no_loop(host, delegate):
    agent = delegate.start("acp")
    assert outcome(agent, "say same").answer == "same"
    agent.send("run it", "keeps the others queued")
    ids = [agent.send("say same", str(key)) for key in range(100)]
    views = call(host, "wait", delegate.token, ids=ids, limit_s=0).messages
    assert ({view.wait_reason for view in views} - {"", "blocked"}, len({view.trace_id for view in views})) == (
        set(),
        100,
    )


def test_a_task_whose_end_is_stored_during_the_retirement_needs_nobody(host, delegate):
    increment = CommitCounter.increment

    def commit_slowly(counter, connection):
        time.sleep(0.2)
        increment(counter, connection)

    async def wake_often(condition):  # as other traffic does
        while not condition():  # noqa: ASYNC110
            await trio.sleep(0.001)

    delegate.start("acp").send("run it", "key")
    wait_until("it asks", lambda: call(host, "peek", delegate.token, agent="a").dialog)
    with (
        mock.patch.object(CommitCounter, "increment", commit_slowly),
        mock.patch.object(host.executor(), "wait_until", wake_often),
    ):
        delegate.retire()
    assert call(host, "attention").items == []


def test_a_request_can_be_denied_but_not_approved(host, delegate):
    agent = delegate.start("acp")
    agent.send("run it", "key")
    dialog = wait_until("it asks", lambda: call(host, "peek", delegate.token, agent="a").dialog)
    assert call(host, "attention").items == []
    assert delegate.refusal("approve", agent="a", request=dialog.request) == "not-a-person"
    result = outcome(agent, "run it", "key")
    assert (result.denied, (delegate.root / "decisions").read_text()) == ([dialog.text], "it reject_once\n")


@pytest.mark.parametrize(("operator", "is_foreign"), [("box", False), ("stranger", True)])
def test_a_task_has_the_authority_of_the_operator(delegate, operator, is_foreign):
    delegate.enrol(operator)
    outcome(delegate.start("silent"), "hello")
    frame = (delegate.root / "frame").read_text()
    assert (f"human@{operator}" in frame, "another agent" in frame, FOREIGN_OPERATOR in frame) == (
        True,
        False,
        is_foreign,
    )


def test_its_agents_are_in_no_pool(host, delegate):
    delegate.start("shell")
    view = host.agent("a@box")
    assert (view.role, view.groups, view.fresh) == ("(supervised)", [], False)


@pytest.mark.parametrize(("profile", "cwd", "reason"), [("other", None, "not-authorised"), ("shell", "/usr", "cwd")])
def test_only_its_profiles_start_and_only_under_its_root(delegate, profile, cwd, reason):
    with pytest.raises(AgentError) as refused:
        delegate.start(profile, cwd=cwd)
    assert refused.value.reason == reason


def test_other_agents_are_out_of_its_reach(host, delegate):
    host.ok("spawn", "other")
    refusals = [delegate.refusal(method, agent="other") for method in ("peek", "deny", "interrupt")]
    assert [*refusals, delegate.refusal("stop", target="other")] == ["not-a-person"] * 2 + ["not-yours"] * 2
    with pytest.raises(AgentError) as refused:
        delegate.start("shell", "other")
    assert refused.value.reason == "name"
    host.ok("stop", "other")


def test_nobody_else_gives_a_permit(host):
    with pytest.raises(CallFailed) as refused:
        call(host, "spawn", profile="other", permit={"everything": True})
    assert refused.value.reason == "not-allowed"


def test_a_start_that_a_restart_cuts_short_leaves_one_agent(host, delegate):
    (delegate.root / "hold").touch()
    call(host, "spawn", delegate.token, profile="acp", name="a", cwd=str(delegate.root))
    earlier = wait_until("its program runs", lambda: working_in(str(delegate.root)))
    host.kill()
    host.up()
    (delegate.root / "hold").unlink()
    agent = delegate.start("acp")
    assert outcome(agent, "say hello").answer == "hello"
    agent.end()
    assert not any(map(is_running, [*earlier, *working_in(str(delegate.root))]))


def test_a_reply_that_a_pause_holds_is_an_outage(host, delegate):
    agent = delegate.start("shell")
    host.ok("pause", delegate.name)
    msg_id = agent.send("RUN: echo done", "paused")
    wait_until("the reply is held", lambda: agent.poll(msg_id, 1).outage == "paused")
    host.ok("resume", delegate.name)
    assert outcome(agent, "RUN: echo done", "paused").answer.strip() == "done"


def test_a_reply_that_is_missing_from_one_result_is_still_the_answer(delegate):
    agent = delegate.start("shell")
    answer = outcome(agent, "RUN: echo yes", "key").answer
    replies = WaitMethods._earlier_replies
    lookups = itertools.count()

    async def late(*arguments):
        return await replies(*arguments) if next(lookups) else []

    with mock.patch.object(WaitMethods, "_earlier_replies", late):
        assert outcome(agent, "RUN: echo yes", "key").answer == answer


def test_a_question_before_the_first_poll_is_answered(host, delegate):
    agent = delegate.start("shell")
    task = f"RUN: {FLEETTRIO} ask {delegate.name} which"
    agent.send(task, "key")
    wait_until("it has asked", lambda: call(host, "inbox", delegate.token, all=True).messages)
    assert outcome(agent, task, "key").questions == ["which"]
