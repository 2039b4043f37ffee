"""Permission requests, with the inputs that the real clients send. A decision applies once, to the request it names."""

import json
import time

import msgspec
import pytest
import trio
import trio.testing

from fleettrio.core.model import events as ev
from fleettrio.core.model.requests import AnswerRequested
from fleettrio.core.model.rows import SpawnRow, SpawnState
from fleettrio.daemon.hooks import questions
from fleettrio.daemon.hooks.delivery import HookDeliverer
from fleettrio.daemon.hooks.handler import HookMethods
from fleettrio.daemon.hooks.transcript import TranscriptWatcher
from fleettrio.daemon.runtime import permissions
from fleettrio.daemon.runtime.calls import NEW_CALL
from fleettrio.daemon.socket.auth.callers import Caller
from fleettrio.daemon.socket.service import Connection
from fleettrio.daemon.socket.sessions import Sessions
from fleettrio.daemon.views.digest import Digests
from fleettrio.integrations.harnesses import integration_of
from fleettrio.schema import Hook
from fleettrio.transports.base import AgentState
from fleettrio.transports.steering import SteeringError
from tests.support.broker_model.session import MemoryBroker
from tests.support.core.builders import agent
from tests.support.runtime_host import running, until

PIPE = Connection(pid=1, uid=1)
SUBAGENT = {"agent_id": "adae9ab613c11b540", "agent_type": "general-purpose"}
ASKED = {"event": "permission.asked", "session": "s", "id": "per_1", "title": "bash", "details": {"command": "ls"}}
codex = pytest.mark.parametrize("harness", ["codex"])
opencode = pytest.mark.parametrize("harness", ["opencode"])
opted_in = pytest.mark.parametrize("approval_wait_s", [60])


def event(name, turn="t1", **fields):
    return {"session_id": "s", "prompt_id": turn, "turn_id": turn, "hook_event_name": name, **fields}


def request(command="touch a", **fields):
    tool = {"tool_name": "Bash", "tool_input": {"command": command, "description": "test"}}
    return event("PermissionRequest", **tool | fields)


def result(command="touch a", **fields):
    tool = {"tool_name": "Bash", "tool_input": {"command": command}, "tool_use_id": str(time.monotonic())}
    return event("PostToolUse", **tool, **fields)


class WaitingHook:
    def __init__(self):
        self.scope, self.stdout = trio.CancelScope(), None

    async def output(self):
        await until(lambda: self.stdout is not None, "the hook exits")
        return json.loads(self.stdout) if self.stdout else None

    async def behavior(self):
        output = await self.output()
        return output and output["hookSpecificOutput"]["decision"]["behavior"]


class Client:
    def __init__(self, shell, harness, nursery, approval_wait_s):
        self.executor, self.harness, self.gid, self.nursery = shell.executor, harness, shell.gid("worker"), nursery
        self.shell = shell
        transcripts, digests = TranscriptWatcher(HookDeliverer(self.executor)), Digests(self.executor)
        self.hooks = HookMethods(self.executor, Sessions(self.executor), transcripts, digests, None, approval_wait_s)

    @property
    def dialog(self):
        return self.executor.permissions.current(self.gid)

    @property
    def status(self):
        return self.executor.gateway.roster.entities[self.gid].status

    async def fire(self, fields, env=b"DECIDES=1", stamp=None):
        """Make the hook program's calls, the second one in the background."""
        env += b"\0STAMP=%d" % (stamp or time.monotonic_ns())
        call = Hook(self.harness, json.dumps(fields).encode(), env), Caller(self.gid, "worker"), PIPE
        hook, answer = WaitingHook(), await self.hooks.hook(*call)

        async def wait():
            with hook.scope:
                hook.stdout = (await self.hooks.decision(*call)).stdout

        if answer.wait_s:
            self.nursery.start_soon(wait)
            await trio.testing.wait_all_tasks_blocked()
        else:
            hook.stdout = answer.stdout
        return hook

    async def decide(self, request_id, *, allow=True, **options):
        """Return the reason for a refusal, or None."""
        try:
            return await self.executor.permissions.decide(self.gid, request_id, allow=allow, **options)
        except SteeringError as error:
            return error.reason

    async def begin_task(self):
        """Start the turn `t1` with a task from the operator."""
        task, _ = await self.shell.send("worker")
        await self.executor.handle(ev.AgentReserved(self.gid, task), ev.Injected(self.gid, task, "submitted", "tmux"))
        await self.executor.handle(ev.TurnSeen(self.gid, "t1"), ev.HookDeliveryObserved(self.gid, (task,), "t1"))

    @property
    def questions(self):
        return [row for row in self.executor.gateway.ledger.rows.values() if row.kind == "ASK"]

    async def question(self, other_than=None):
        await until(lambda: self.questions and self.questions[-1] != other_than, "the sender is asked")
        return self.questions[-1]

    async def answer(self, question, body):
        fields = {"sender": question.gid, "question": question, "body": body, "msg_id": self.shell.new_id()}
        await self.executor.request(AnswerRequested(call=NEW_CALL, **fields))


@pytest.fixture
def harness():
    return "claude"


@pytest.fixture
def approval_wait_s():
    return 0


@pytest.fixture
async def client(harness, approval_wait_s, tmp_path, nursery):
    worker = agent("worker", "beta", harness=harness, pid=7)
    async with running("beta", tmp_path, MemoryBroker(), [worker], connected=False, deliver=False) as shell:
        yield Client(shell, harness, nursery, approval_wait_s)


@pytest.mark.parametrize(("options", "behavior"), [({"incomplete": True}, "allow"), ({"allow": False}, "deny")])
async def test_cut_request_can_be_denied_but_is_allowed_only_explicitly(client, options, behavior):
    hook = await client.fire(request("x" * 200_000 + "; last"))
    assert client.dialog.text.endswith("; last")
    assert (await client.decide(client.dialog.request), client.status) == ("request-incomplete", "blocked")
    assert (await client.decide(client.dialog.request, **options), await hook.behavior()) == (None, behavior)


@pytest.mark.parametrize(("allow", "behavior"), [(True, "allow"), (False, "deny")])
async def test_decision_reaches_the_hook_once_and_unblocks_the_agent(client, allow, behavior):
    hook = await client.fire(request())
    dialog = client.dialog
    assert (client.status, dialog.text) == ("blocked", "Bash\ncommand: touch a\ndescription: test")
    assert await client.decide(dialog.request, allow=allow) is None
    assert (await hook.behavior(), client.status, client.dialog) == (behavior, "working", None)
    assert await client.decide(dialog.request) == "no-request"


async def test_identical_request_that_follows_at_once_needs_its_own_decision(client):
    await client.fire(request())
    first = client.dialog.request
    await client.decide(first)
    second = await client.fire(request())
    await client.fire(result())
    assert (await client.decide(first), client.status) == ("request-changed", "blocked")
    assert await client.decide(client.dialog.request, allow=False) is None
    assert await second.behavior() == "deny"


@pytest.mark.parametrize(
    "closing",
    [result(), event("Stop"), event("StopFailure"), event("SessionEnd"), event("UserPromptSubmit", "t2", prompt="x")],
    ids=lambda fields: fields["hook_event_name"],
)
async def test_late_decision_is_refused_and_the_hook_is_released(client, closing):
    hook = await client.fire(request())
    shown = client.dialog.request
    await client.fire(closing)
    assert (await client.decide(shown), await hook.behavior()) == ("no-request", None)
    assert client.status != "blocked"


async def test_request_that_arrives_after_the_end_of_its_turn_is_ignored(client):
    stamp = time.monotonic_ns()
    await client.fire(event("Stop"))
    hook = await client.fire(request(), stamp=stamp)
    assert (client.dialog, await hook.behavior(), client.status) == (None, None, "idle")


async def test_killed_hook_closes_its_request(client):
    hook = await client.fire(request())
    shown = client.dialog.request
    hook.scope.cancel()
    await until(lambda: client.dialog is None)
    assert await client.decide(shown) == "no-request"


async def test_approval_in_the_terminal_closes_the_request_while_the_tool_runs(client, tmp_path):
    hook, file = await client.fire(request()), tmp_path / "7.json"
    shown = client.dialog.request
    file.write_text(json.dumps({"sessionId": "s", "status": "busy", "statusUpdatedAt": int(time.time() * 1000) + 50}))
    client.executor.agent_states.set_session_file(client.gid, "s", file, integration_of("claude").session_file)
    assert (await client.decide(shown, allow=False), await hook.behavior()) == ("no-request", None)


async def test_parallel_requests_are_shown_oldest_first_and_keep_the_agent_blocked(client):
    stamp = time.monotonic_ns()
    second, first = await client.fire(request("touch b")), await client.fire(request(), stamp=stamp)
    assert "touch a" in client.dialog.text
    await client.decide(client.dialog.request)
    await client.fire(result())
    assert (await first.behavior(), second.stdout, client.status) == ("allow", None, "blocked")
    assert "touch b" in client.dialog.text


@pytest.mark.parametrize("envs", [(b"", b"DECIDES=1"), (b"DECIDES=1", b""), (b"DECIDES=1", b"DECIDES=1")])
async def test_hook_that_is_installed_twice_makes_one_request(client, envs):
    stamp = time.monotonic_ns()
    hooks = [await client.fire(request(), env, stamp + number * 1000) for number, env in enumerate(envs)]
    await client.decide(client.dialog.request)
    assert {await hook.behavior() for hook in hooks} == {"allow", None}
    assert client.dialog is None


@pytest.mark.parametrize(
    ("harness", "fields", "env"),
    [
        ("claude", request(), b""),
        ("claude", request(), b"DECIDES=1\0HEADLESS=1"),
        ("claude", request(**SUBAGENT), b"DECIDES=1"),
        ("claude", request(tool_name="AskUserQuestion"), b"DECIDES=1"),
        ("claude", request(tool_name="ExitPlanMode"), b"DECIDES=1\0HEADLESS=1"),
        ("claude", request(tool_input=None), b"DECIDES=1"),
        ("codex", request(), b"DECIDES=1"),
        ("opencode", ASKED | {"event": "question.asked"}, b"DECIDES=1"),
    ],
)
async def test_request_that_cannot_be_decided_is_shown_and_not_delayed(client, fields, env):
    hook = await client.fire(fields, env)
    assert (hook.stdout, client.status, client.dialog.request) == (b"", "blocked", "")
    assert client.dialog.text
    assert await client.decide("") == "not-decidable"


@codex
@pytest.mark.parametrize(
    ("transport", "env", "waits"),
    [("tmux", b"DECIDES=1", True), ("herdr", b"DECIDES=1", False), ("tmux", b"DECIDES=1\0HEADLESS=1", False)],
)
async def test_spawned_agent_waits_without_a_setting_if_nobody_would_see_its_dialog(client, transport, env, waits):
    gateway, gid = client.executor.gateway, client.gid
    gateway.roster.entities[gid] = msgspec.structs.replace(gateway.roster.entities[gid], transport=transport)
    gateway.spawns.rows[gid] = SpawnRow(
        spawn_id=gid, host="alpha", profile="codex", state=SpawnState.READY, trace_id=""
    )
    await client.fire(request(), env)
    assert await client.decide(client.dialog.request) == (None if waits else "not-decidable")


@codex
async def test_new_request_replaces_one_that_was_answered_without_an_event(client):
    await client.fire(request("sleep 600"), stamp=time.monotonic_ns() - 2 * 10**9)
    await client.fire(request("touch b"))
    assert "touch b" in client.dialog.text


@codex
@opted_in
async def test_held_request_is_blocked_although_its_screen_shows_work(client):
    hook = await client.fire(request())
    later = client.executor.clock.now().wall + 60_000
    assert client.executor.agent_states.resolve(client.gid, AgentState.WORKING, later) is AgentState.BLOCKED
    await client.decide(client.dialog.request)
    assert await hook.behavior() == "allow"


@codex
@pytest.mark.parametrize("approval_wait_s", [0.01])
async def test_held_request_goes_to_the_terminal_when_its_time_is_up(client):
    hook = await client.fire(request())
    assert (await hook.behavior(), client.dialog.request, client.status) == (None, "", "blocked")


@opted_in
async def test_request_of_a_subagent_outlives_the_turn_that_started_it(client):
    hook = await client.fire(request(**SUBAGENT))
    await client.fire(result())
    await client.fire(event("Stop"))
    assert client.status == "blocked"
    await client.decide(client.dialog.request)
    assert await hook.behavior() == "allow"


@opencode
@pytest.mark.parametrize(("reply", "reason"), [("once", None), ("reject", "no-request"), ("", "not-decidable")])
async def test_opencode_must_confirm_the_decision(client, nursery, monkeypatch, reply, reason):
    hook = await client.fire(ASKED)

    async def confirm():
        assert await hook.output() == {"response": "once"}
        await client.fire({"event": "permission.replied", "session": "s", "id": "per_1", "reply": reply})

    if reply:
        nursery.start_soon(confirm)
    else:
        monkeypatch.setattr(permissions, "HOOK_S", 0.01)
    assert await client.decide(client.dialog.request) == reason
    assert (client.dialog is None) == bool(reply)


CHOICES = {"questions": [{"question": "Colour?", "options": [{"label": "red"}]}, {"question": "Size?"}]}
QUESTION = request(tool_name="AskUserQuestion", tool_input=CHOICES)
PLAN = request(tool_name="ExitPlanMode", tool_input={"plan": "Paint it"})


async def decision_of(hook):
    return (await hook.output())["hookSpecificOutput"]["decision"]


@pytest.mark.parametrize(("text", "first", "is_split"), [(b"red\n\nbig\n", "red", True), (b"any", "any", False)])
async def test_answer_of_the_task_sender_settles_a_question_but_approve_does_not(client, text, first, is_split):
    await client.begin_task()
    hook = await client.fire(QUESTION)
    question = await client.question()
    assert (client.status, await client.decide(client.dialog.request)) == ("blocked", "not-decidable")
    await client.answer(question, text)
    answers = (await decision_of(hook))["updatedInput"]["answers"]
    assert (answers["Colour?"], answers["Size?"] == "big", client.status) == (first, is_split, "working")


async def test_question_is_asked_again_when_its_ask_expires(client, monkeypatch):
    await client.begin_task()
    monkeypatch.setattr(questions, "FIRST_RETRY_S", 0.0)
    lifetimes = [60_000, 1]
    monkeypatch.setattr(questions, "longest_lifetime_ms", lambda _kind: lifetimes.pop())
    hook = await client.fire(QUESTION)
    await until(lambda: not lifetimes and client.questions, "it is asked again")
    await client.answer(client.questions[-1], b"red")
    assert await hook.behavior() == "allow"


@pytest.mark.parametrize("ending", [ev.PromptTyped, lambda gid, turn: ev.TurnEnded(gid, None, "error", (), turn)])
async def test_question_is_withdrawn_when_the_turn_no_longer_answers_the_task(client, ending):
    await client.begin_task()
    await client.fire(QUESTION)
    await client.question()
    await client.executor.handle(ending(client.gid, "t1"))
    await until(lambda: not client.questions, "it is withdrawn")


async def test_question_whose_result_came_first_is_not_opened(client):
    stamp = time.monotonic_ns()
    await client.fire(event("PostToolUse", tool_name="AskUserQuestion", tool_input=CHOICES))
    hook = await client.fire(QUESTION, stamp=stamp)
    assert (await hook.output(), client.dialog) == (None, None)


async def test_only_approve_approves_a_plan(client):
    await client.begin_task()
    hook = await client.fire(PLAN)
    await client.answer(await client.question(), b"yes, approved")
    decision = await decision_of(hook)
    assert (decision["behavior"], decision["message"].endswith("yes, approved")) == ("deny", True)
    hook = await client.fire(PLAN)
    await client.question()
    assert await client.decide(client.dialog.request) is None
    assert await decision_of(hook) == {"behavior": "allow", "updatedInput": PLAN["tool_input"]}
    assert client.questions == []


async def test_plan_that_is_sent_back_too_often_is_left_to_an_operator(client, monkeypatch):
    monkeypatch.setattr(questions, "MAX_PLANS", 1)
    await client.begin_task()
    hook = await client.fire(PLAN)
    await client.answer(await client.question(), b"go ahead")
    assert await hook.behavior() == "deny"
    await client.fire(PLAN)
    assert (client.status, client.questions) == ("blocked", [])
    assert await client.decide(client.dialog.request) is None
