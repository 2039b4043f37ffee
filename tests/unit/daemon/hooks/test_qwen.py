"""Qwen Code's dialect, with hook inputs and a transcript that were recorded from the real program."""

import json
from datetime import datetime
from pathlib import Path

import pytest

from fleettrio.daemon.hooks.handler import MAX_CONTINUATIONS
from fleettrio.integrations.harnesses.dialect import EventType
from fleettrio.integrations.harnesses.qwen.dialect import Qwen
from fleettrio.integrations.harnesses.qwen.sessions import steering_prompts
from fleettrio.transports.text.frame import unframe
from tests.support.recorded_hooks import recorded_session

RECORDED = json.loads(Path(__file__).with_name("qwen-0.24.4.json").read_text())
FRAME = "[fleettrio 0123abcd] an earlier message"
TRANSCRIPT = "\n".join(map(json.dumps, RECORDED["transcript"])).encode()


def read(name):
    return Qwen().read(json.dumps(RECORDED[name]).encode())


@pytest.mark.parametrize(
    ("name", "kind"),
    [
        ("start", EventType.SESSION_STARTED),
        ("prompt", EventType.PROMPT),
        ("request", EventType.NEEDS_INPUT),
        ("dialog", EventType.OTHER),
        ("result", EventType.TOOL_USE),
        ("tool results", EventType.TOOL_USE),
        ("stop", EventType.TURN_ENDED),
        ("continuation", EventType.PROMPT),
        ("error", EventType.FAILED),
        ("idle", EventType.IDLE),
        ("clear", EventType.SESSION_ENDED),
    ],
)
def test_event_type(name, kind):
    assert (read(name).kind, read(name).is_clear) == (kind, name == "clear")


def test_events_of_a_turn_share_its_id_and_a_notification_has_none():
    assert read("prompt").turn == read("request").turn == read("tool results").turn == read("stop").turn != ""
    assert RECORDED["idle"]["prompt_id"]
    assert (read("idle").turn, read("stop").final_output) == ("", "done")


def test_requests_are_decidable_and_questions_are_not():
    assert read("request").call == read("result").call
    requests = [read(name) for name in ("request", "subagent request", "question")]
    assert [(one.is_decidable, one.is_subagent) for one in requests] == [(True, False), (True, True), (False, False)]
    assert not any(map(Qwen().shows_dialog, requests))


@pytest.mark.parametrize(
    ("until", "output", "prompts"),
    [
        ("51:41", "steered", ["SAY steered"]),
        ("51:49", "two", ["SAY two"]),
        ("51:52", "cont", []),
        ("51:48.300", "two", None),
        ("51:48.420", "two", None),
        ("00:00", "not recorded at all", []),
    ],
)
def test_only_the_steering_prompts_of_the_ending_turn_are_found(until, output, prompts):
    at = datetime.fromisoformat(f"2026-12-28T07:{until}Z").timestamp()
    assert steering_prompts(TRANSCRIPT[9:] + b'\n{"type": "user"}\n\xff\n[', at, output) == prompts


@pytest.fixture
async def session(tmp_path):
    async with recorded_session("qwen", RECORDED, tmp_path) as session:
        await session.fire("prompt", prompt=FRAME)
        yield session


@pytest.mark.parametrize(("body", "is_shown"), [("a & b", True), ("a < b", False)])
async def test_body_that_would_be_escaped_is_replaced_by_a_notice(session, body, is_shown):
    await session.send(body, "now")
    context = (await session.fire("tool results"))["hookSpecificOutput"]["additionalContext"]
    assert (unframe(context), "mcp__fleet__fleet_read" in context) == (body if is_shown else "", not is_shown)


async def test_continuations_are_limited_although_each_runs_the_prompt_hook(session):
    """Qwen Code would discard the ninth."""
    for number in range(MAX_CONTINUATIONS):
        await session.send(f"<{number}>", "turn")
        output = await session.fire("stop", last_assistant_message=str(number))
        assert (output["decision"], unframe(output["reason"])) == ("block", f"<{number}>")
        await session.fire("tool results", prompt=output["reason"])
    await session.send("one more", "turn")
    assert await session.fire("stop") is None


@pytest.mark.parametrize("is_steered", [False, True])
async def test_final_output_is_withheld_if_the_user_steered_the_turn(session, tmp_path, is_steered):
    task = await session.send("do it", "now")
    await session.fire("tool results")
    records = RECORDED["transcript"][5 : 9 if is_steered else 7]
    records[0] = records[0] | {"message": {"parts": [{"text": FRAME}]}}
    transcript = tmp_path / "session.jsonl"
    transcript.write_text("\n".join(json.dumps(one | {"timestamp": "2020-01-01T00:00:00Z"}) for one in records))
    await session.fire("stop", transcript_path=str(transcript), last_assistant_message="two" if is_steered else "one")
    assert (await session.answer(task) == "auto") != is_steered


async def test_request_that_the_user_refuses_is_closed_by_the_idle_notification(session):
    permissions = session.host.executor.permissions
    await session.fire("request")
    await session.fire("dialog")
    assert "touch began" in permissions.current(session.gid).text
    await session.fire("idle")
    assert permissions.current(session.gid) is None


async def test_result_closes_the_request_that_the_user_approved(session):
    await session.fire("request")
    await session.fire("result")
    assert session.host.executor.permissions.current(session.gid) is None


async def test_memory_agent_neither_keeps_the_agent_working_nor_receives_messages(session):
    await session.fire("stop")
    await session.send("urgent", "now")
    assert await session.fire("memory result") is None
    assert session.host.executor.gateway.roster.entities[session.gid].status == "idle"


async def test_the_end_of_a_turn_waits_while_the_answer_is_drawn(session, tmp_path, monkeypatch):
    monkeypatch.setattr("fleettrio.daemon.hooks.calls.LAG_S", 0.0)
    monkeypatch.setattr("fleettrio.daemon.hooks.transcript.RECORD_S", 0.0)
    task = await session.send("do it", "now")
    await session.fire("tool results")
    await session.fire("stop", transcript_path=str(tmp_path / "session.jsonl"))
    assert await session.answer(task) == ""
