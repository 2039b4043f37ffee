"""The adapter reports a turn's whole answer, whatever else the program sends and in whatever order."""

import contextlib
import functools
import json
import tempfile
import typing

import pytest
import trio
import trio.testing
from hypothesis import given
from hypothesis import strategies as st
lazy from acp import schema

from fleettrio._util.answers import MAX_BODY_BYTES, OUTPUT_LIMIT, has_omission
from fleettrio.acp import adapter
from fleettrio.acp.connection import Connection
from fleettrio.acp.headless.opencode import OpenCode
from fleettrio.acp.session import Session
from fleettrio.integrations.acp.command import AcpCommand

OWN, TEXT = "own", {"type": "text", "text": "noise"}
MARK = adapter._MAY_BE_CUT
SUBAGENTS = [
    {"claudeCode": {"parentToolUseId": "t"}},
    {"parentToolCallId": "t"},
    {"github.com/copilot": {"agentId": "a"}},
    {"opencode/child-session": {"id": "a"}},
]


def update(kind, session=OWN, **fields):
    params = {"sessionId": session, "update": {"sessionUpdate": kind, **fields}}
    return {"method": "session/update", "params": params}


def say(text, **fields):
    return update("agent_message_chunk", content={"type": "text", "text": text}, **fields)


def start(call, **fields):
    return update("tool_call", toolCallId=call, title=call, **fields)


def progress(call, status="in_progress"):
    return update("tool_call_update", toolCallId=call, status=status)


def ask(call, name="mcp__fleet__fleet_list", kind="allow_once"):
    params = {"sessionId": OWN, "toolCall": {"toolCallId": call, "name": name}, "options": [{"kind": kind}]}
    return {"id": call, "method": "session/request_permission", "params": params}


def end(reason="end_turn"):
    return {"result": {"stopReason": reason}}


def codex(status):
    return update("session_info_update", _meta={"codex": {"threadStatus": {"type": status}}})


def copilot(kind, **data):
    return {"method": "github.com/copilot/sessionEvent", "params": {"sessionId": OWN, "type": kind, "data": data}}


def copilot_response(reason):
    return copilot("assistant.usage", interactionType="conversation-agent", finishReason=reason)


def run(*turns, is_ordered=True, kind=adapter.Adapter):
    """Play each turn's steps: messages, raw bytes or pauses. Return the adapter's lines."""

    async def tell(_text, recipient):
        adapter.emit("told", to=recipient)

    async def main():
        output, lines = trio.testing.memory_stream_one_way_pair()
        agent = Connection(trio.testing.MemorySendStream(), lines)
        async with trio.open_nursery() as nursery:
            subject = kind(agent, AcpCommand(argv=("program",)), nursery)
            subject.session = session = Session(OWN, "program", "", is_ordered=is_ordered)
            subject._approvals.tell = tell
            nursery.start_soon(agent.read, subject.handle)
            for number, steps in enumerate(turns, 1):
                subject._asker = f"sender-{number}"
                await nursery.start(subject._run_turn, session, "task")
                await trio.testing.wait_all_tasks_blocked()
                for step in steps:
                    if isinstance(step, float):
                        await trio.sleep(step)
                    else:
                        line = step if isinstance(step, bytes) else json.dumps(numbered(step, number)).encode() + b"\n"
                        await output.send_all(line)
                await trio.sleep(10)
            nursery.cancel_scope.cancel()

    with tempfile.TemporaryFile("w+") as written, contextlib.redirect_stdout(written):
        trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))
        written.seek(0)
        return [json.loads(line) for line in written]


def numbered(message, number):
    return {"jsonrpc": "2.0", **({} if "method" in message else {"id": number}), **message}


def result(*turns):
    """Return the text and the problem of the last turn."""
    results = [(line["text"], line["problem"]) for line in run(*turns) if line["type"] == "result"]
    assert len(results) == len(turns)
    return results[-1]


def answers(lines):
    return [line["text"] for line in lines if line["type"] == "result"]


OPENCODE = functools.partial(OpenCode, reports=None)


def opencode(name, **params):
    return {"method": f"_fleettrio/{name}", "params": {"sessionId": OWN, **params}}


@pytest.mark.parametrize(
    ("owner", "is_ordered", "waits"), [(OWN, True, False), ("other", True, True), (OWN, False, True)]
)
def test_opencode_needs_no_pause_once_its_plugin_has_reported_the_end(owner, is_ordered, waits):
    report = opencode("idle", sessionId=owner, finish="stop")
    rest = [end(), 0.1, say(" more")]
    lines = run([say("one"), report, *rest], [say("two"), *rest], is_ordered=is_ordered, kind=OPENCODE)
    assert answers(lines) == [f"one more{MARK}" if waits else "one", f"two more{MARK}"]
    assert any(line["type"] == "told" for line in lines) != waits


def test_opencodes_plugin_adds_an_unfinished_response_and_the_end_of_a_limit():
    body = json.dumps({"error": {"type": "usage_limit_reached", "resets_at": 2**32}})
    limit = opencode(
        "error", type="provider.quota", message="The usage limit has been reached", response={"body": body}
    )
    failure = {"error": {"code": -32603, "message": "Internal error: The usage limit has been reached"}}
    lines = run([say("Done, but"), end(), opencode("idle", finish="unknown")], [failure, limit], kind=OPENCODE)
    unfinished, limited = (line for line in lines if line["type"] == "result")
    assert (bool(unfinished["problem"]), limited["outage"]["until"]) == (True, 1_000 * 2**32)


OPENCODES_RETRY = update("session_info_update", _meta={"opencode/retry": {"error": {"type": "provider.transport"}}})
RETRY = {"method": "_session/retrying", "params": {"sessionId": OWN, "category": "rate_limited", "detail": "429"}}


@pytest.mark.parametrize(
    ("steps", "expected"),
    [
        ([RETRY, 40.0, RETRY, 40.0, say("ok")], ["retrying", "responded"]),
        ([RETRY, 40.0, start("call"), RETRY, 40.0, say("ok"), 100.0], ["responded", "responded"]),
        ([RETRY], []),
        ([OPENCODES_RETRY, 80.0, say("ok")], ["retrying", "responded"]),
    ],
)
def test_only_lasting_retries_are_an_outage(steps, expected):
    lines = run([*steps, end(), 100.0])
    assert [line["type"] for line in lines if line["type"] in ("retrying", "responded")] == expected


LIMIT = say('429 {"type":"rate_limit_error"}')


@pytest.mark.parametrize(
    ("steps", "reason"),
    [
        ([LIMIT, end("refusal")], "usage-limit"),
        ([LIMIT, {"error": {"code": -32603, "message": "Internal error"}}], "usage-limit"),
        ([say("I will not help to evade a rate limit."), end("refusal")], None),
        ([LIMIT, start("call"), end("refusal")], None),
        ([LIMIT, end("max_tokens")], None),
        ([LIMIT, end()], None),
    ],
)
def test_the_text_of_a_failed_turn_may_show_an_outage(steps, reason):
    (outage,) = [line["outage"] for line in run(steps) if line["type"] == "result"]
    assert (outage and outage["reason"]) == reason


OTHER_UPDATES = [
    update("user_message_chunk", content=TEXT),
    update("agent_thought_chunk", content=TEXT, messageId="thought"),
    say("noise", session="another"),
    *(say("noise", _meta=meta) for meta in SUBAGENTS),
    start("elsewhere", session="another"),
    *(start(f"nested-{number}", _meta=meta) for number, meta in enumerate(SUBAGENTS)),
    start("running"),
    *(progress(call, status) for call in ("server", "first", "unknown") for status in ("in_progress", "failed")),
    progress("first", "completed"),
    update("plan", entries=[]),
    update("plan_update", plan={"type": "items", "planId": "p", "entries": []}),
    update("plan_removed", planId="p"),
    update("available_commands_update", availableCommands=[]),
    update("current_mode_update", currentModeId="plan"),
    update("config_option_update", configOptions=[]),
    update("session_info_update", title="noise"),
    update("usage_update", used=1, size=2),
    update("token_usage", usage={"totalTokens": 1}),
    update("notice", severity="error", title="noise"),
    update("compaction_update", compactionId="c", status="completed"),
    update("compaction_summary_chunk", compactionId="c", content=TEXT),
    update("prompt_suggestions_update", suggestions=[]),
    update("cursor_update", cursorId="c", capabilities={}),
    update("subagent_update", sessionId="another"),
    update("session_message", messageId="m", content=[TEXT]),
    update("session_message_chunk", messageId="m", content=TEXT),
]
NOISE = [
    *OTHER_UPDATES,
    update("a kind of a later version", content=TEXT),
    ask("server"),
    codex("active"),
    copilot_response("stop"),
    b"a banner\n",
    b"\x1b]0;ready\x07",
    b"\x1b[?25l\x1b[2K\r",
]


def test_the_other_updates_are_valid_and_cover_every_kind():
    seen = {type(schema.SessionNotification.model_validate(one["params"]).update) for one in OTHER_UPDATES}
    assert seen == set(typing.get_args(schema.SessionNotification.model_fields["update"].annotation))


@given(
    chunks=st.lists(st.text(min_size=1), min_size=1, max_size=6).filter(lambda chunks: "".join(chunks).strip()),
    has_ids=st.booleans(),
    earlier_calls=st.sampled_from([0, adapter.MAX_CALLS - 8]),
    data=st.data(),
)
def test_the_answer_survives_every_other_update(chunks, has_ids, earlier_calls, data):
    def ids(name):
        return {"messageId": name} if has_ids else {}

    # Without ids, a new call between two chunks separates two messages. After the last, it changes nothing.
    noise = st.lists(st.sampled_from([*NOISE, *[start("new"), say("late", messageId="before")] * has_ids]), max_size=8)
    steps = [say("Let me look.", **ids("narration")), *(start(f"call-{n}") for n in range(earlier_calls))]
    steps += [start("first"), start("running")]
    for chunk in chunks:
        steps += [*data.draw(noise), say(chunk, **ids("answer"))]
    steps += [*data.draw(noise), *data.draw(st.sampled_from([[], [start("to-do"), progress("to-do", "completed")]]))]
    on_time = len(steps) - data.draw(st.integers(0, 3))
    steps[on_time:on_time] = [end(), 0.02]
    text, problem = result([start("server"), say("Started.", **ids("before")), end()], steps)
    late = [say(chunk, **ids("answer")) for chunk in chunks if chunk.strip()]
    is_late = say("late", messageId="before") in steps or any(step in late for step in steps[on_time:])
    assert (text, problem) == ("".join(chunks) + MARK * is_late, "")


def test_an_update_of_an_evicted_call_is_not_a_new_call():
    calls = [start(f"call-{number}") for number in range(adapter.MAX_CALLS + 1)]
    assert result([*calls, say("Do not"), progress("call-0"), ask("call-1"), say(" merge"), end()]) == (
        "Do not merge",
        "",
    )


def test_a_request_describes_an_open_call_that_many_finished_ones_have_followed():
    finished = [start(f"call-{number}", status="completed") for number in range(adapter.MAX_CALLS)]
    lines = run([start("delete"), *finished, ask("delete"), end()])
    assert "[permission granted] delete" in [line.get("text") for line in lines]


@pytest.mark.parametrize("call", [start("a"), ask("a")])
def test_text_before_a_call_is_replaced_by_text_after_it(call):
    assert result([say("Let me look."), call, say("\n"), say("  done\n"), end()]) == ("\n  done\n", "")
    assert result([say("Done."), call, say("\n"), end()]) == ("Done.", "")


def test_text_before_a_failed_call_is_not_an_answer():
    text, problem = result([say("Let me push."), start("push"), progress("push", "failed"), end()])
    assert (text, "push" in problem) == ("Let me push.", True)


def test_late_chunks_stay_with_their_turn():
    slow = [say("Do", messageId="1"), end(), 0.2, say(" not", messageId="1"), 2.0, say(" merge", messageId="1")]
    assert result(slow) == ("Do not merge" + MARK, "")
    assert result(slow, [say("!", messageId="1"), say("Next", messageId="2"), end()]) == ("Next" + MARK, "")


def sdk(**message):
    return {"method": "_claude/sdkMessage", "params": {"sessionId": OWN, "message": message}}


@pytest.mark.parametrize(
    ("steps", "marks", "warnings"),
    [
        ([end()], [False, False], 0),
        ([end(), 0.1, say("\n"), 1.0, say("\n")], [False, False], 0),
        ([end("cancelled"), 0.1, say("stopped"), 1.0, say(".")], [False, False], 0),
        ([sdk(type="result"), end(), 1.0, sdk(type="system", subtype="init"), say("Built.")], [False, False], 0),
        ([end(), 60.0, say("Built.")], [False, False], 1),
        ([f"{json.dumps(numbered(end(), 1))}\n{json.dumps(say(' not'))}\n".encode()], [True, True], 0),
        ([end(), 0.1, say(" not"), 60.0, say(" merge")], [True, True], 1),
        ([end(), 1.0, say(" not"), say(" merge")], [False, True], 1),
        ([end(), 60.0, say(" not", messageId="1")], [False, True], 1),
    ],
)
def test_late_text_marks_the_answers_or_warns_the_sender(steps, marks, warnings):
    lines = run([say("Do", messageId="1"), *steps], [say("Next"), end()])
    assert [has_omission(line["text"].encode()) for line in lines if line["type"] == "result"] == marks
    assert [line["to"] for line in lines if line["type"] == "told"] == ["sender-1"] * warnings


@pytest.mark.parametrize(
    ("earlier", "pause_s", "text"), [(0, 1.0, "Do not" + MARK), (0, 4.0, "Do"), (1, 1.0, "Do"), (3, 60.0, "Do")]
)
def test_only_the_first_answer_of_an_unknown_program_waits_longer(earlier, pause_s, text):
    lines = run(*[[say("First"), end()]] * earlier, [say("Do"), end(), pause_s, say(" not")], is_ordered=False)
    assert answers(lines) == ["First"] * earlier + [text]
    assert [line["to"] for line in lines if line["type"] == "told"] == [f"sender-{earlier + 1}"] * (text == "Do")


def test_an_unknown_program_is_marked_only_once_it_has_written_late():
    on_time = [say("Yes"), end()]
    lines = run(on_time, on_time, [say("Do"), end(), 1.0, say(" not")], on_time, is_ordered=False)
    assert answers(lines) == ["Yes", "Yes", "Do", "Yes" + MARK]


def test_a_result_record_spares_the_first_answer_its_wait():
    assert answers(run([say("Do"), sdk(type="result"), end(), 1.0, say(" not")], is_ordered=False)) == ["Do"]


def test_text_that_arrives_in_the_next_turn_warns_the_earlier_sender():
    lines = run([say("Do", messageId="1"), end()], [say(" not", messageId="1"), say("Next", messageId="2"), end()])
    assert [line["to"] for line in lines if line["type"] == "told"] == ["sender-1"]


def test_a_program_may_use_one_message_id_in_every_turn():
    assert result(*([say(text, messageId="0"), say("!", messageId="0"), end()] for text in "ab")) == ("b!", "")


def test_messages_are_separate_paragraphs():
    assert result([say("One.", messageId="1"), say("Two.", messageId="2"), end()]) == ("One.\n\nTwo.", "")


@pytest.mark.parametrize(
    ("block", "parts"),
    [
        ({"type": "resource_link", "name": "log", "uri": "file:///log"}, ["file:///log"]),
        ({"type": "resource", "resource": {"uri": "file:///a", "text": "x = 1"}}, ["file:///a", "x = 1"]),
        ({"type": "resource", "resource": {"uri": "file:///b", "blob": "AA=="}}, ["[incomplete: ", "file:///b"]),
        ({"type": "image", "mimeType": "image/png", "data": "AA=="}, ["[incomplete: ", "image/png"]),
        ({"type": "audio", "mimeType": "audio/wav", "data": "AA=="}, ["[incomplete: ", "audio/wav"]),
    ],
)
def test_other_content_is_passed_on_or_marked(block, parts):
    text, problem = result([say("See "), update("agent_message_chunk", content=block), end()])
    assert (problem, [part for part in ("See ", *parts) if part not in text]) == ("", [])


@pytest.mark.parametrize("character", ["x", "\x01", "😀"])
def test_an_answer_is_whole_up_to_the_largest_body_and_marked_beyond(character):
    largest = character * (MAX_BODY_BYTES // len(character.encode()))
    assert result([say(largest[:9]), say(largest[9:]), end()]) == (largest, "")
    text, _ = result([say(largest), say("!"), end()])
    assert (text[:1000], "[incomplete: " in text, len(text.encode()) <= MAX_BODY_BYTES) == (largest[:1000], True, True)


def test_a_character_may_be_split_between_chunks():
    assert result([say("a \ud83d"), say("\ude00"), end()]) == ("a 😀", "")


@pytest.mark.parametrize(
    ("steps", "cause"),
    [
        ([end("max_tokens")], OUTPUT_LIMIT),
        ([{"error": {"code": -32603, "message": "at capacity"}}], "at capacity"),
        ([codex("systemError"), say("at capacity"), end()], "at capacity"),
        ([codex("systemError"), say("no model"), {"error": {"code": -32603, "message": "Internal error"}}], "no model"),
        ([copilot("session.error", message="at capacity"), say("Error: at capacity"), end()], "at capacity"),
        ([copilot_response("length"), end()], OUTPUT_LIMIT),
    ],
)
def test_a_failure_has_its_cause_and_the_text_so_far(steps, cause):
    failing = [say("Half of it"), *steps]
    text, problem = result(failing)
    assert (text, cause in problem) == ("Half of it", True)
    assert result(failing, [say("Error: at capacity"), end()]) == ("Error: at capacity", "")


@pytest.mark.parametrize(
    "steps",
    [
        [update("notice", severity="warning", title="old model")],
        [copilot("session.warning", message="old model"), say("Warning: old model")],
        [codex("systemError"), say("old model"), codex("active")],
        [copilot("session.error", message="old model"), say("Error: old model"), copilot_response("stop")],
    ],
)
def test_a_warning_or_a_passing_error_is_only_recorded(steps):
    turn = [say("Do not"), *steps, say(" merge"), end()]
    assert result(turn) == ("Do not merge", "")
    assert any(line["type"] == "note" and "old model" in line["text"] for line in run(turn))
