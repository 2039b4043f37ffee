"""Providers' errors, as Claude Code 2.1.358, Codex 0.177.3, opencode 2.2.5, Qwen Code, Copilot and pi report them."""

import json
import os
import time
from datetime import datetime
from pathlib import Path

import pytest

from fleettrio.core.model.events import ConversationReplaced
from fleettrio.core.model.rows import Answer
from fleettrio.daemon.hooks.delivery import HookDeliverer
from fleettrio.daemon.hooks.spool import Spool
from fleettrio.daemon.socket.service import Connection
from fleettrio.ids import short_id
from fleettrio.integrations.harnesses import integration_of
from fleettrio.integrations.harnesses.claude.errors import with_error
from fleettrio.integrations.harnesses.reports import AgentState, Report
from fleettrio.transports.text.frame import withdrawal
from tests.support.core.hook_delivery import ALL
from tests.support.recorded_hooks import recorded_session

RECORDED = json.loads(Path(__file__).with_name("outages.json").read_text())
REASONS = {"login": "login", "credit": "credit", "overload": "overloaded", "limit": "usage-limit", "overflow": None}
EVENTS = ("SessionStart", "UserPromptSubmit", "PostToolUse", "Stop")
CLAUDE = RECORDED["claude"] | {name: {"hook_event_name": name} for name in EVENTS}
ANSWERED, NO_LOGIN, AT_LIMIT, WILL_RESUME, IGNORED = 2, 4, 6, 7, 10
"""The lengths of the recorded transcript at which these have happened."""
RESETS_AT = int(time.time()) + 86_400


def cases(*harnesses):
    return [(harness, name) for harness in harnesses for name in RECORDED[harness] if name in REASONS]


def lines(*records):
    return "".join(json.dumps(record, separators=(",", ":")) + "\n" for record in records)


def transcript(length, *more):
    records = [one | {"timestamp": "2026-01-01T00:00:00Z"} for one in (*RECORDED["claude transcript"][:length], *more)]
    return lines(*records).replace(str(records[5]["quotaLimits"]["resetsAt"]) if length > 5 else "\0", str(RESETS_AT))


@pytest.mark.parametrize(("harness", "name"), cases("claude", "qwen", "opencode", "pi"))
def test_hook_gives_the_text_and_the_reason(harness, name):
    event = integration_of(harness).dialect.read(json.dumps(RECORDED[harness][name]).encode())
    assert (event.outage and event.outage.reason, bool(event.problem)) == (REASONS[name], True)
    assert not event.final_output


@pytest.mark.parametrize(("harness", "name"), cases("codex", "copilot"))
def test_transcript_gives_the_text_and_the_reason(harness, name, tmp_path):
    (path := tmp_path / "session.jsonl").write_text(lines(record := RECORDED[harness][name]))
    os.utime(path, (datetime.fromisoformat(record["timestamp"]).timestamp(),) * 2)
    end = integration_of(harness).session_file.read(path, "s")
    assert (end.how, end.outage and end.outage.reason, bool(end.problem)) == ("error", REASONS[name], True)


@pytest.mark.parametrize(("used", "until"), [((100, 40), 4e12), ((100, 100), 5e12), ((99, 40), 0)])
def test_codex_is_available_when_every_exhausted_limit_is_reset(used, until, tmp_path):
    primary, secondary = ({"used_percent": one, "resets_at": at * 10**9} for one, at in zip(used, (4, 5), strict=True))
    count = {"payload": {"type": "token_count", "rate_limits": {"primary": primary, "secondary": secondary}}}
    (path := tmp_path / "rollout.jsonl").write_text(lines(count, RECORDED["codex"]["credit"]))
    outage = integration_of("codex").session_file.read(path, "s").outage
    assert (outage.reason, outage.until) == ("usage-limit" if until else "credit", until)


def test_codex_names_the_reset_in_its_text_if_it_records_no_limits(tmp_path):
    record = RECORDED["codex"]["limit"] | {"timestamp": datetime(2026, 1, 2, 7, 45).astimezone().isoformat()}
    (path := tmp_path / "rollout.jsonl").write_text(lines(record))
    outage = integration_of("codex").session_file.read(path, "s").outage
    assert outage.until == 1000 * datetime(2026, 1, 2, 7, 47).astimezone().timestamp()


ESCAPE = {"type": "user", "message": {"content": [{"type": "text", "text": "[Request interrupted by user]"}]}}


@pytest.mark.parametrize(
    ("text", "how", "reason"),
    [
        (transcript(ANSWERED), "interrupt", None),
        (transcript(NO_LOGIN), "error", "login"),
        (transcript(NO_LOGIN + 1), "interrupt", None),
        (transcript(IGNORED), "error", "usage-limit"),
        (transcript(IGNORED, ESCAPE), "interrupt", None),
    ],
    ids=["answered", "no hook", "after an error", "ignored at the limit", "interrupted at the limit"],
)
def test_turn_that_claude_code_ends_without_a_hook(text, how, reason):
    end = with_error(text.encode(), Report(AgentState.IDLE, 1))
    assert (end.how, end.outage and end.outage.reason) == (how, reason)


class Agent:
    def __init__(self, session, path):
        self.session, self.path, self.executor = session, path, session.host.executor

    @property
    def entity(self):
        return self.executor.gateway.roster.entities[self.session.gid]

    async def fire(self, name, turn, **fields):
        return await self.session.fire(name, **{"prompt_id": turn, "session_id": "s1", **fields})

    async def frame(self):
        msg_id, pipe = await self.session.send("task", "idle"), Connection(pid=1, uid=1)
        take = HookDeliverer(self.executor).take
        (taken,) = await take(self.session.gid, whens=ALL, budget=9000, limit=1, via="hook", connection=pipe)
        return msg_id, taken.text.framed

    async def task(self, turn):
        msg_id, frame = await self.frame()
        await self.fire("UserPromptSubmit", turn, prompt=frame)
        return msg_id

    async def failed_task(self):
        """Return the withdrawal of a task that has failed for no lasting reason."""
        task = await self.task("t1")
        await self.fire("overflow", "t1")
        return withdrawal([short_id(task)])

    def limit(self, length=WILL_RESUME):
        self.path.write_text(transcript(length))
        text = RECORDED["claude transcript"][5]["message"]["content"][0]["text"]
        return {"transcript_path": str(self.path), "last_assistant_message": text}


@pytest.fixture
async def agent(tmp_path):
    async with recorded_session("claude", CLAUDE, tmp_path) as session:
        one = Agent(session, tmp_path / "s1.jsonl")
        await one.fire("SessionStart", "", source="startup")
        yield one


@pytest.mark.parametrize(("length", "resumes"), [(AT_LIMIT, False), (WILL_RESUME, True)])
async def test_task_stalls_at_a_limit_and_the_clients_own_prompt_continues_it(agent, length, resumes):
    task = await agent.task("t1")
    await agent.fire("limit", "t1", **agent.limit(length))
    outage = agent.entity.unavailable
    assert (outage.reason, outage.until, outage.resumes) == ("usage-limit", 1000 * RESETS_AT, resumes)
    assert not await agent.session.answer(task)
    assert await agent.fire("resumption", "t2") is None
    await agent.fire("PostToolUse", "t2")
    assert not agent.entity.has_outage
    await agent.fire("Stop", "t2", last_assistant_message="42")
    assert await agent.session.answer(task) is Answer.AUTO


async def test_saved_events_stall_and_continue_a_task(agent, tmp_path, monkeypatch):
    task, hooks, folder = await agent.task("t1"), agent.session.hooks, tmp_path / "hooks"
    folder.mkdir()
    monkeypatch.setattr(hooks, "_spool", Spool(folder))
    for name, turn, fields in (("limit", "t1", agent.limit()), ("resumption", "t2", {})):
        event = CLAUDE[name] | {"session_id": "s1", "prompt_id": turn} | fields
        (folder / f"{time.monotonic_ns():020}.claude").write_text(json.dumps(event))
    await agent.fire("Stop", "t2", last_assistant_message="42")
    assert await agent.session.answer(task) is Answer.AUTO


@pytest.mark.parametrize("operator_typed", [False, True])
async def test_continuation_of_a_withdrawn_task_is_refused_unless_the_operator_has_work(agent, operator_typed):
    task = await agent.task("t1")
    await agent.fire("limit", "t1", **agent.limit())
    await agent.executor.handle(ConversationReplaced(agent.session.gid))  # which ends and withdraws the task
    if operator_typed:
        await agent.fire("UserPromptSubmit", "t2", prompt="mine")
        await agent.fire("limit", "t2", **agent.limit())
    output = await agent.fire("resumption", "t3")
    assert (output.get("decision") == "block", agent.entity.unavailable) == (not operator_typed, None)
    assert (withdrawal([short_id(task)]) in str(output)) == operator_typed


@pytest.mark.parametrize("prompt", ["mine", "<task-notification>\n<task-id>b1</task-id>\n</task-notification>"])
async def test_withdrawal_is_repeated_until_the_model_has_responded_to_it(agent, prompt):
    note = await agent.failed_task()
    assert note in str(await agent.fire("UserPromptSubmit", "t2", prompt=prompt))
    await agent.fire("overflow", "t2")
    assert note in str(await agent.fire("UserPromptSubmit", "t3", prompt=prompt))
    assert (await agent.fire("PostToolUse", "t3"), agent.entity.withdrawn) == (None, ())


@pytest.mark.parametrize(("source", "is_told"), [("resume", True), ("clear", False)])
async def test_session_that_keeps_a_failed_task_starts_with_its_withdrawal(agent, source, is_told):
    note = await agent.failed_task()
    output = str(await agent.fire("SessionStart", "", source=source, session_id="s2"))
    assert (note in output, bool(agent.entity.withdrawn), "not answered" in output) == (is_told, is_told, False)


def test_opencode_gives_the_providers_reset_time():
    event = integration_of("opencode").dialect.read(json.dumps(recorded := RECORDED["opencode"]["limit"]).encode())
    assert event.outage.until == 1000 * json.loads(recorded["error"]["response"]["body"])["error"]["resets_at"]


async def test_opencode_keeps_its_task_while_it_waits_to_retry(tmp_path):
    inputs = {name: {"event": name} for name in ("chat.message", "session.retry", "session.idle")}
    async with recorded_session("opencode", inputs, tmp_path) as session:
        agent, turn = Agent(session, None), {"session": "s1", "message": "m1"}
        task, frame = await agent.frame()
        await session.fire("chat.message", prompt=frame, **turn)
        error = RECORDED["opencode"]["limit"]["error"] | {"next": 1000 * RESETS_AT}
        await session.fire("session.retry", error=error, **turn)
        assert (agent.entity.status, agent.entity.unavailable.until) == ("working", error["next"])
        await session.fire("session.idle", words="42", finish="stop", **turn)
        assert (await session.answer(task), agent.entity.unavailable) == (Answer.AUTO, None)
