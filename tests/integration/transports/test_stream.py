"""The stream transport: turns, restarts, output limits, and adoption after a daemon restart."""

import json
import os
import signal
import stat
import sys
from collections.abc import AsyncIterator
from pathlib import Path

import msgspec
import pytest
import trio

from fleettrio._util.answers import MAX_BODY_BYTES
from fleettrio.errors import ConfigError
from fleettrio.testing.agents.room import BOUND_S, SOURCE, StandIn, until
from fleettrio.testing.transport_case import framed
from fleettrio.transports import child_process, stream
from fleettrio.transports.base import AgentState, DeliveryOutcome, ManagedTransport, NotReady, Reserved, Turn
from fleettrio.transports.process import CUT_MARK
from fleettrio.transports.stream import StreamTransport
from fleettrio.transports.text.stream_dialects import LINES, STREAM_JSON, Dialect, TurnStarted, parse_object

FAKE_AGENT = [sys.executable, "-m", "fleettrio.testing.agents.talker"]


class StreamAgent:
    """One agent's directory, log and transports. Opening a second transport simulates a daemon restart."""

    def __init__(self, folder: Path) -> None:
        self.folder, self.log = folder, folder / "log.jsonl"
        self.transports: list[StreamTransport] = []

    def open(self, *options: str, dialect: Dialect = LINES, argv: list[str] | None = None) -> StreamTransport:
        transport = StreamTransport(
            argv or [*FAKE_AGENT, "--log", str(self.log), *options],
            env={"PATH": os.environ["PATH"], "PYTHONPATH": SOURCE, "FLEETTRIO_TOKEN": "its own"},
            cwd=str(self.folder),
            folder=self.folder / "stream",
            dialect=dialect,
            turn_s=30,
        )
        self.transports.append(transport)
        return transport

    def turns(self) -> list[str]:
        return StandIn("", "", self.log).turns()

    def pids(self) -> list[int]:
        return [event["pid"] for event in StandIn("", "", self.log).events("begun")]

    async def finish(self) -> None:
        os.kill(self.pids()[-1], signal.SIGUSR2)


@pytest.fixture
async def agent(tmp_path: Path) -> AsyncIterator[StreamAgent]:
    agent = StreamAgent(tmp_path)
    yield agent
    for transport in agent.transports:
        await transport.end()


async def reserve(transport: StreamTransport) -> Reserved:
    readiness = await transport.reserve("idle")
    assert isinstance(readiness, Reserved), readiness
    return readiness


async def wait_for_turns(transport: StreamTransport) -> list[Turn]:
    with trio.fail_after(BOUND_S):
        while True:
            await transport.state()
            if finished := transport.turns_over():
                transport.commit_turns()
                return finished
            await trio.sleep(0.01)


async def until_state(transport: StreamTransport, state: AgentState) -> None:
    with trio.fail_after(BOUND_S):
        while True:
            if await transport.state() is state:
                return
            await trio.sleep(0.01)


@pytest.mark.parametrize(
    ("dialect", "options"), [(LINES, ()), (STREAM_JSON, ("--stream-json",))], ids=["lines", "json"]
)
async def test_each_message_is_one_turn_with_its_final_output(
    agent: StreamAgent, dialect: Dialect, options: tuple[str, ...]
) -> None:
    transport = agent.open("--answer", "reviewed: 直した", *options, dialect=dialect)
    assert isinstance(transport, ManagedTransport)
    for number in range(2):
        result = await transport.deliver(await reserve(transport), framed(f"task {number}\nsecond line"))
        assert (result.outcome, result.saw_work) == (DeliveryOutcome.SUBMITTED, True)
        assert await wait_for_turns(transport) == [Turn("reviewed: 直した".encode(), "done")]
        assert await transport.state() is AgentState.IDLE
    assert agent.turns() == [framed(f"task {number}\nsecond line").framed for number in range(2)]
    assert len(agent.pids()) == 1, "one program for both"
    assert transport.turns_over() == [], "each turn is reported once"


async def test_nothing_is_delivered_until_the_turn_has_a_result(agent: StreamAgent) -> None:
    transport = agent.open("--hold")
    reserved = await reserve(transport)
    await transport.deliver(reserved, framed())
    for when in ("idle", "turn", "now"):
        readiness = await transport.reserve(when)
        assert isinstance(readiness, NotReady)
        assert readiness.state is AgentState.WORKING
    assert (await transport.deliver(reserved, framed())).outcome is DeliveryOutcome.NOTHING_WRITTEN
    await agent.finish()
    assert await wait_for_turns(transport) == [Turn(b"done", "done")]


async def test_failed_turn_is_reported_as_an_error(agent: StreamAgent) -> None:
    transport = agent.open("--fail")
    await transport.deliver(await reserve(transport), framed())
    assert await wait_for_turns(transport) == [Turn(b"done", "error")]


async def test_restarted_daemon_adopts_the_program_and_its_running_turn(agent: StreamAgent) -> None:
    first = agent.open("--hold")
    await first.deliver(await reserve(first), framed())
    assert await first.state() is AgentState.WORKING
    await first.close()
    second = agent.open("--hold")
    assert await second.state() is AgentState.WORKING, "the turn started by the first daemon is still running"
    await agent.finish()
    assert await wait_for_turns(second) == [Turn(b"done", "done")]
    assert isinstance(await second.reserve("idle"), Reserved)
    assert len(agent.pids()) == 1
    assert agent.open("--hold").turns_over() == [], "the turn is not reported again"


def message(name, body="work"):
    return msgspec.structs.replace(framed(body), ids=(name,))


async def test_turn_is_reported_again_until_it_is_committed_and_blocks_the_next_message(agent):
    first = agent.open()
    reserved = await reserve(first)
    await first.deliver(reserved, message("a"))
    await until_state(first, AgentState.IDLE)
    assert (first.received(), first.turns_over()) == ((), [Turn(b"done", "done")])
    assert (await first.deliver(reserved, message("b"))).outcome is DeliveryOutcome.NOTHING_WRITTEN
    second = agent.open()
    assert (second.received(), await wait_for_turns(second)) == (("a",), [Turn(b"done", "done")])
    third = agent.open()
    assert (await third.state(), third.received(), third.turns_over()) == (AgentState.IDLE, (), [])


async def test_output_of_an_exited_program_is_kept_until_its_turn_is_committed(agent):
    argv = ["sh", "-c", """read -r _; echo '{"type": "result", "text": "last words"}'"""]
    first = agent.open(argv=argv)
    await first.deliver(await reserve(first), message("a"))
    await until("the program has exited", lambda: not first._child.is_alive)
    for _ in range(2):
        later = agent.open(argv=argv)
        assert await later.state() is AgentState.WORKING
        assert later.turns_over() == [Turn(b"last words", "done")]
    later.commit_turns()
    assert await later.state() is AgentState.IDLE


async def test_message_that_is_read_late_is_confirmed_by_its_result(agent):
    script = """while [ ! -e go ]; do sleep 0.01; done; read -r _; echo '{"type": "result"}'; read -r _"""
    transport = agent.open(argv=["sh", "-c", script])
    transport._turn_s = 0.05
    assert (await transport.deliver(await reserve(transport), message("a"))).outcome is DeliveryOutcome.UNCONFIRMED
    assert transport.received() == ()
    (agent.folder / "go").touch()
    await wait_for_turns(transport)
    assert transport.received() == ("a",)


async def test_output_that_was_truncated_just_before_a_crash_is_read_from_its_start(agent):
    first = agent.open("--answer", "w" * 300)
    await first.deliver(await reserve(first), message("a"))
    await wait_for_turns(first)
    os.truncate(agent.folder / "stream" / "out", 0)
    second = agent.open("--answer", "w" * 300)
    await second.deliver(await reserve(second), message("b"))
    assert await wait_for_turns(second) == [Turn(b"w" * 300, "done")]


async def test_standard_error_is_limited_between_turns(agent, monkeypatch):
    monkeypatch.setattr("fleettrio.transports.process.OUTPUT_LIMIT", 1_000)
    transport = agent.open(argv=["sh", "-c", """read -r _; seq 2000 >&2; echo '{"type": "result"}'; read -r _"""])
    await transport.deliver(await reserve(transport), framed())
    await wait_for_turns(transport)
    errors = (agent.folder / "stream" / "err").read_text()
    assert (len(errors) <= 1_000, errors.split()[-1]) == (True, "2000")


@pytest.mark.parametrize("in_turn", [False, True])
async def test_standard_error_is_limited_while_no_turn_ends_and_the_cut_is_marked(agent, monkeypatch, in_turn):
    monkeypatch.setattr("fleettrio.transports.process.OUTPUT_LIMIT", 1_000)
    monkeypatch.setattr(child_process, "LIMIT_ERRORS_S", 0)
    transport = agent.open(argv=["sh", "-c", f"{'read -r _; ' * in_turn}echo $(seq 500) end >&2; read -r _"])
    reserved, errors = await reserve(transport), agent.folder / "stream" / "err"
    if in_turn:
        await transport.deliver(reserved, framed())
    await until("the program has written", lambda: errors.read_bytes().endswith(b"end\n"))
    await transport.state()
    assert (errors.stat().st_size <= 1_000, errors.read_bytes().startswith(CUT_MARK)) == (True, True)
    assert CUT_MARK.decode() in await transport.output(40)


async def test_exited_program_is_gone_until_it_restarts_after_a_delay(
    agent: StreamAgent, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(stream, "MIN_RESTART_DELAY_S", 60.0)
    transport = agent.open("--hold")
    await transport.deliver(await reserve(transport), framed())
    os.kill(agent.pids()[0], signal.SIGKILL)
    await until_state(transport, AgentState.GONE)
    assert transport.turns_over() == [Turn(None, "error")], "the interrupted turn has failed"
    transport.commit_turns()
    readiness = await transport.reserve("idle")
    assert isinstance(readiness, NotReady)
    assert readiness.gone
    assert any(word.isdigit() and 0 < int(word) <= 60 for word in readiness.why.split()), "the remaining delay is shown"
    transport._not_before = trio.current_time()  # skip the delay
    await until_state(transport, AgentState.IDLE)
    await until("the program has restarted", lambda: len(agent.pids()) == 2)


async def test_restart_delay_doubles_after_each_exit(agent: StreamAgent, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(stream, "MIN_RESTART_DELAY_S", 0.02)
    transport = agent.open(argv=["sh", "-c", f"echo x >>{agent.folder}/starts"])
    delays = []
    for _ in range(4):
        await until_state(transport, AgentState.IDLE)
        await until_state(transport, AgentState.GONE)
        delays.append(transport._restart_delay_s)
    assert delays == [0.04, 0.08, 0.16, 0.32]
    assert (agent.folder / "starts").read_text().count("x") == 4


async def test_unread_message_is_unconfirmed_and_blocks_further_deliveries(agent: StreamAgent) -> None:
    transport = agent.open("--deaf", dialect=STREAM_JSON)
    transport._turn_s = 0.2
    result = await transport.deliver(await reserve(transport), framed())
    assert result.outcome is DeliveryOutcome.UNCONFIRMED
    assert await transport.state() is AgentState.WORKING, "the message is still in the pipe"


async def test_partial_write_terminates_the_program(agent: StreamAgent) -> None:
    """Otherwise the next message would be appended to the incomplete line."""
    transport = agent.open("--deaf")
    transport._turn_s = 0.2
    reserved = await reserve(transport)
    await until("the agent has started", agent.pids)
    result = await transport.deliver(reserved, framed("x" * 300_000))
    assert result.outcome is DeliveryOutcome.UNCONFIRMED
    assert "0.2 s" in result.detail
    assert await transport.state() is AgentState.GONE
    assert agent.turns() == []


async def test_output_file_is_truncated_between_turns(agent: StreamAgent, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(child_process, "TRUNCATE_ABOVE_BYTES", 400)
    transport = agent.open("--answer", "w" * 300)
    for _ in range(4):
        await transport.deliver(await reserve(transport), framed())
        assert await wait_for_turns(transport) == [Turn(b"w" * 300, "done")]
    assert (agent.folder / "stream" / "out").stat().st_size < 1_000


async def test_restarted_daemon_reads_a_truncated_output_file_from_its_start(agent, monkeypatch):
    monkeypatch.setattr(child_process, "TRUNCATE_ABOVE_BYTES", 100)
    for _ in range(2):
        transport = agent.open("--answer", "w" * 300)
        await transport.deliver(await reserve(transport), framed())
        assert await wait_for_turns(transport) == [Turn(b"w" * 300, "done")]


@pytest.mark.parametrize("limit", ["MAX_OUTPUT_BYTES", "MAX_FILE_BYTES"])
async def test_excessive_output_within_a_turn_terminates_the_program(agent, monkeypatch, limit):
    monkeypatch.setattr(child_process, limit, 100_000)
    transport = agent.open(argv=["sh", "-c", "read -r line; exec yes"])
    reserved = await reserve(transport)
    await transport.deliver(reserved, framed())
    await until_state(transport, AgentState.GONE)
    assert [(turn.how, bool(turn.detail)) for turn in transport.turns_over()] == [("error", True)]


async def test_many_short_lines_do_not_block_other_tasks(agent: StreamAgent, monkeypatch: pytest.MonkeyPatch) -> None:
    decoded, between_switches = [], []
    monkeypatch.setattr(stream, "parse_object", lambda line: decoded.append(line) or {})
    transport = agent.open(argv=["sh", "-c", "read -r line"])
    await reserve(transport)
    lines = [b"%d" % number for number in range(100_000)]
    (agent.folder / "stream" / "out").write_bytes(b"\n".join(lines) + b"\n")

    async def watch() -> None:
        seen = 0
        while True:
            between_switches.append(len(decoded) - seen)
            seen = len(decoded)
            await trio.lowlevel.checkpoint()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(watch)
        await transport.state()
        await trio.lowlevel.checkpoint()
        nursery.cancel_scope.cancel()
    assert decoded == lines
    assert 0 < max(between_switches) <= 10_000


async def test_end_terminates_the_program_and_deletes_its_files(agent: StreamAgent) -> None:
    transport = agent.open()
    await transport.deliver(await reserve(transport), framed())
    assert stat.S_IMODE((agent.folder / "stream").stat().st_mode) == 0o700
    assert stat.S_IMODE((agent.folder / "stream" / "out").stat().st_mode) == 0o600
    (pid,) = agent.pids()
    await transport.end()
    await until("the process has exited", lambda: not Path(f"/proc/{pid}").exists())
    assert not (agent.folder / "stream").exists()


async def test_missing_program_is_reported(agent: StreamAgent) -> None:
    readiness = await agent.open(argv=["/nowhere/agent"]).reserve("idle")
    assert isinstance(readiness, NotReady)
    assert "/nowhere/agent" in readiness.why
    with pytest.raises(ConfigError) as caught:
        StreamTransport([], env={}, cwd="", folder=agent.folder, dialect=LINES)
    assert "--command" in caught.value.hint


def test_output_line_is_parsed_or_ignored():
    cases = [
        (LINES.decode, b'{"type":"began"}', TurnStarted()),
        (LINES.decode, b'{"type":"result","text":"yes","more":1}', Turn(b"yes", "done")),
        (LINES.decode, b'{"type":"result","error":true}', Turn(None, "error")),
        (LINES.decode, b'{"type":"result","text":7}', Turn(None, "error")),
        (LINES.decode, b'\x1b]0;ready\x07\x1b[0m{"type":"result","text":"yes"}\x1b[?25h', Turn(b"yes", "done")),
        (LINES.decode, b'{"type":7}', None),
        (LINES.decode, b'[{"type":"result"}]', None),
        (LINES.decode, b"\xff\xfe not JSON", None),
        (LINES.decode, b"", None),
        (STREAM_JSON.decode, b'{"type":"system","subtype":"init","session_id":"s"}', TurnStarted()),
        (STREAM_JSON.decode, b'{"type":"assistant","message":{"content":[]}}', TurnStarted()),
        (STREAM_JSON.decode, b'{"type":"a kind of a newer version"}', None),
        (STREAM_JSON.decode, b'{"type":"result","subtype":"success","result":"\\ud800 yes"}', Turn(b"? yes", "done")),
        (LINES.decode, b"[" * 200_000, None),
        (
            STREAM_JSON.decode,
            b'{"type":"result","subtype":"error_max_turns","is_error":true}',
            Turn(None, "error"),
        ),
    ]
    assert [read(parse_object(line)) for read, line, _ in cases] == [expected for *_, expected in cases]


async def turn_of(agent, dialect, *events):
    """Return the turn of a program that answers its message with these events."""
    (agent.folder / "events").write_text("".join(json.dumps(event) + "\n" for event in events))
    transport = agent.open(dialect=dialect, argv=["sh", "-c", "read -r _; cat events; read -r _"])
    await transport.deliver(await reserve(transport), framed())
    (turn,) = await wait_for_turns(transport)
    return turn


@pytest.mark.parametrize(("dialect", "key"), [(LINES, "text"), (STREAM_JSON, "result")], ids=["lines", "json"])
@pytest.mark.parametrize("character", ["x", "\x01"])
async def test_the_largest_body_arrives_whole(agent, dialect, key, character):
    text = character * MAX_BODY_BYTES
    assert await turn_of(agent, dialect, {"type": "result", key: text}) == Turn(text.encode(), "done")


@pytest.mark.parametrize("keys", [("type", "result"), ("result", "type")])
async def test_a_result_that_is_too_long_to_read_fails_the_turn(agent, keys):
    fields = {"type": "result", "result": "x" * 2 * child_process.MAX_LINE_BYTES}
    turn = await turn_of(agent, STREAM_JSON, {key: fields[key] for key in keys})
    assert (turn.words, turn.how, bool(turn.detail)) == (None, "error", True)


async def test_an_answer_that_was_continued_after_the_token_limit_is_joined(agent):
    pieces = [("assistant", "Do not merge. "), ("user", "Output token limit hit. Resume"), ("assistant", "Tests pass.")]
    events = [{"type": kind, "message": {"content": [{"type": "text", "text": text}]}} for kind, text in pieces]
    turn = await turn_of(agent, STREAM_JSON, *events, {"type": "result", "result": "Tests pass."})
    assert turn == Turn(b"Do not merge. Tests pass.", "done")


async def test_agent_stays_idle_if_its_state_file_cannot_be_written(agent: StreamAgent) -> None:
    transport = agent.open()
    reserved = await reserve(transport)
    state_file = agent.folder / "stream" / "process.json"
    state_file.unlink()
    state_file.symlink_to("elsewhere")  # the file is opened with O_NOFOLLOW
    assert (await transport.deliver(reserved, framed())).outcome is DeliveryOutcome.NOTHING_WRITTEN
    assert await transport.state() is AgentState.IDLE


@pytest.mark.parametrize(
    ("kind", "expected"),
    [("rate_limit", ("usage-limit", 7_000)), ("authentication_failed", ("login", 0)), ("invalid_request", None)],
)
async def test_an_error_of_claude_code_has_its_text_and_any_outage(agent, kind, expected):
    limit = {"type": "rate_limit_event", "rate_limit_info": {"status": "rejected", "resetsAt": 7}}
    result = {"type": "result", "is_error": True, "result": "the cause"}
    turn = await turn_of(agent, STREAM_JSON, limit, {"type": "assistant", "error": kind}, result)
    assert (turn.how, turn.words, turn.detail) == ("error", None, "the cause")
    assert (turn.outage and (turn.outage.reason, turn.outage.until)) == expected
