"""Copilot CLI's dialect, with hook inputs and a transcript that were recorded from one session of the real program.

Its turns are: an answer, a rewind, a model error, a refused request, a subagent with a request, and autopilot.
"""

import json
import os
from pathlib import Path

import pytest

from fleettrio.daemon.hooks import calls, transcript
from fleettrio.integrations.harnesses.copilot import INTEGRATION
from fleettrio.integrations.harnesses.copilot.dialect import Copilot
from fleettrio.integrations.harnesses.copilot.sessions import report_at_hook
from fleettrio.integrations.harnesses.dialect import EventType
from fleettrio.transports.base import AgentState
from fleettrio.transports.text.frame import unframe
from tests.support.recorded_hooks import recorded_session

RECORDED = json.loads(Path(__file__).with_name("copilot-1.0.102.json").read_text())
TRANSCRIPT = Path(__file__).with_name("copilot-1.0.102.jsonl")
SESSION = RECORDED["start"]["session_id"]


def read(name, **fields):
    return Copilot().read(json.dumps(RECORDED[name] | fields).encode())


@pytest.fixture
def events(tmp_path):
    return Path(Copilot().find_transcript(SESSION, {"COPILOT_HOME": str(tmp_path)}))


@pytest.fixture
def write_until(events):
    def write(mark, number=1):
        """Write the transcript up to the `number`th line that contains `mark`, and half of the next line."""
        lines = TRANSCRIPT.read_text().splitlines()
        end = [index for index, line in enumerate(lines) if mark in line][number - 1] + 1
        events.parent.mkdir(parents=True, exist_ok=True)
        events.write_text("\n".join([*lines[:end], "".join(lines[end:])[:30]]))
        os.utime(events, (read("end").stamp / 1000,) * 2)

    return write


@pytest.mark.parametrize(
    ("name", "kind", "is_subagent"),
    [
        ("start", EventType.SESSION_STARTED, False),
        ("prompt", EventType.PROMPT, False),
        ("dialog", EventType.NEEDS_INPUT, False),
        ("question", EventType.NEEDS_INPUT, False),
        ("result", EventType.TOOL_USE, False),
        ("failure", EventType.TOOL_USE, False),
        ("stop", EventType.TURN_ENDED, False),
        ("end", EventType.SESSION_ENDED, False),
        ("subagent prompt", EventType.PROMPT, True),
        ("subagent stop", EventType.TURN_ENDED, True),
    ],
)
def test_event_type(name, kind, is_subagent):
    event = read(name)
    assert (event.kind, event.is_subagent, event.session == SESSION) == (kind, is_subagent, not is_subagent)
    assert 0 <= event.stamp - read("start").stamp < 600_000


def test_request_is_shown_but_not_decidable():
    assert ("touch made" in read("dialog").dialog, read("dialog").is_decidable) == (True, False)
    assert read("dialog", notification_type="agent_idle").kind is EventType.OTHER


@pytest.mark.parametrize("timestamp", [None, True, -1, 1.5, "soon", "0001-01-01T00:00:00", []])
def test_invalid_timestamp_counts_as_missing(timestamp):
    assert read("stop", timestamp=timestamp).stamp == 0


def test_transcript_is_found_where_the_stop_hook_names_it():
    assert Copilot().find_transcript(SESSION, {"HOME": "/home/user"}) == read("stop").transcript
    assert Copilot().find_transcript("../other", {"HOME": "/home/user"}) == ""


@pytest.mark.parametrize(
    ("name", "output"),
    [("stop", "hello"), ("delegating stop", "done"), ("autopilot stop", "all finished"), ("subagent stop", None)],
)
def test_final_output_is_that_of_the_hooks_own_turn(name, output):
    assert report_at_hook(str(TRANSCRIPT), read(name).stamp).output == output


@pytest.mark.parametrize("reasons", ["stop", "length stop", "length", "length tool_calls stop"])
def test_a_response_that_reached_the_token_limit_is_reported(tmp_path, reasons):
    usages = [{"usage": {"interactionType": "conversation-agent", "finishReason": one}} for one in reasons.split()]
    events = [("user.message", {}), *(("session.usage_record", usage) for usage in usages)]
    events += [("assistant.message", {"content": text, "chunkIndex": index}) for index, text in enumerate("ab")]
    lines = [json.dumps({"type": kind, "timestamp": "2027-01-01T00:00:00Z", "data": data}) for kind, data in events]
    (path := tmp_path / "events.jsonl").write_text("\n".join([*lines, '"timestamp":7']))
    report = report_at_hook(str(path), 7)
    assert report.output.endswith("a\n\nb")
    assert (report.output.startswith("[incomplete: "), bool(report.problem)) == (
        reasons == "length stop",
        reasons == "length",
    )


@pytest.mark.parametrize(
    ("mark", "number", "expected"),
    [
        ('"user.message"', 1, None),
        ('"agentStop"', 1, None),
        ('"hook.end"', 1, (AgentState.IDLE, "interrupt")),
        ('"user.message"', 2, None),
        ('"session.error"', 1, (AgentState.IDLE, "error")),
        ('"notification"', 1, None),
        ('"abort"', 1, (AgentState.IDLE, "interrupt")),
        ('"notification"', 2, None),
        ('"permission.completed"', 2, (AgentState.WORKING, "interrupt")),
        ('"hook.end"', 2, (AgentState.WORKING, "interrupt")),
        ('"hook.end"', 3, (AgentState.IDLE, "interrupt")),
    ],
)
def test_transcript_reports_idleness_and_answered_dialogs(events, write_until, mark, number, expected):
    write_until(mark, number)
    report = INTEGRATION.session_file.read(events, SESSION)
    assert (report and (report.state, report.how)) == expected


@pytest.fixture
async def session(tmp_path, monkeypatch, write_until):
    monkeypatch.setattr(calls, "environment_of", lambda _pid: {"COPILOT_HOME": str(tmp_path)})
    write_until('"session.start"')
    async with recorded_session("copilot", RECORDED, tmp_path) as session:
        yield session


async def start_task(session, prompt):
    """Submit a fleet message as the recorded `prompt`, and deliver a task into its turn."""
    await session.fire(prompt, prompt="[fleettrio 0123abcd] an earlier message")
    task = await session.send("a < b", "now")
    output = await session.fire("result", timestamp=RECORDED[prompt]["timestamp"])
    assert unframe(output["additionalContext"]) == "a < b"
    return task


@pytest.mark.parametrize(
    ("prompt", "is_answered"),
    [("<system_notification>\nAgent has finished.\n</system_notification>", True), ("a private question", False)],
)
async def test_task_is_answered_unless_the_user_joins_its_turn(session, events, write_until, prompt, is_answered):
    task = await start_task(session, "prompt")
    write_until('"agentStop"')
    events.write_text(events.read_text().replace("SAY hello", "[fleettrio 0123abcd] an earlier message"))
    await session.fire("prompt", prompt=prompt)
    assert await session.fire("stop", transcript_path=str(events)) is None
    assert (await session.answer(task) == "auto") == is_answered


async def test_no_earlier_output_is_sent_if_the_transcript_lacks_the_end(session, events, write_until, monkeypatch):
    monkeypatch.setattr(transcript, "RECORD_S", 0.0)
    task = await start_task(session, "delegating prompt")
    write_until('"agentStop"')
    await session.fire("delegating stop", transcript_path=str(events))
    assert await session.answer(task) != "auto"


async def test_prompt_after_an_interrupt_starts_another_turn(session, write_until):
    await start_task(session, "refused prompt")
    interrupted = session.host.executor.gateway.current_turn(session.gid)
    write_until("CALL tt")
    await session.fire("delegating prompt")
    assert session.host.executor.gateway.current_turn(session.gid) not in ("", interrupted)


async def test_turn_that_is_deleted_from_the_transcript_has_ended(session, write_until):
    states = session.host.executor.agent_states
    await session.fire("failing prompt")
    for mark, state in (("FAIL now", AgentState.WORKING), ('"hook.end"', AgentState.IDLE)):
        write_until(mark)
        await states.refresh_file(session.gid)
        assert states.reported_state(session.gid) is state


async def test_refusal_in_the_terminal_ends_the_blocked_state(session, write_until):
    states = session.host.executor.agent_states
    await session.fire("refused prompt")
    write_until('"notification"')
    await session.fire("dialog")
    await states.refresh_file(session.gid)
    assert states.reported_state(session.gid) is AgentState.BLOCKED
    write_until('"abort"')
    await states.refresh_file(session.gid)
    assert states.reported_state(session.gid) is AgentState.IDLE
