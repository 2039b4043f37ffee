"""The output and interrupts of command and stream agents."""

import json
import os
import sys

import pytest
import trio

from fleettrio.daemon.agents.peek import LINE_CHARS, MAX_OUTPUT_BYTES, last_lines
from fleettrio.panes import processes
from fleettrio.panes.processes import process_of
from fleettrio.testing.agents.room import BOUND_S, until
from fleettrio.testing.transport_case import framed
from fleettrio.transports import stream
from fleettrio.transports.base import AgentState, Turn
from fleettrio.transports.process import ProcessTransport
from fleettrio.transports.steering import SteeringError
from fleettrio.transports.stream import StreamTransport
from fleettrio.transports.text.stream_dialects import LINES, STREAM_JSON

ENV = {"PATH": os.environ["PATH"]}
PROGRAM = """
import json, os, sys
mode = sys.argv[1]
for line in sys.stdin:
    print("read", json.loads(line)["type"], "in", os.getpid(), flush=True)
    if json.loads(line)["type"] == "message":
        print(json.dumps({"type": "began", "interruptible": mode != "plain"}), flush=True)
    elif mode != "deaf":
        print(json.dumps({"type": "result", "text": "all done", "error": mode == "obeys"}), flush=True)
"""


async def deliver(transport):
    await transport.deliver(await transport.reserve("idle"), framed("work"))


async def output_with(transport, text):
    with trio.fail_after(BOUND_S):
        while True:
            if text in (output := await transport.output(40)):
                return output
            await trio.sleep(0.01)


@pytest.mark.parametrize("is_restarted", [False, True])
async def test_interrupt_ends_a_commands_children_even_if_they_ignore_signals(tmp_path, monkeypatch, is_restarted):
    monkeypatch.setattr(processes, "GRACE_PERIOD_S", 0.1)
    argv = ["sh", "-c", """cat >/dev/null; sh -c 'trap "" HUP TERM; echo "$$ ready"; exec sleep 60' & wait"""]
    transport = ProcessTransport(argv, env=ENV, output=tmp_path / "out.log")
    await deliver(transport)
    child = process_of(int((await output_with(transport, "ready")).split()[0]))
    if is_restarted:
        transport = ProcessTransport(argv, env=ENV, output=tmp_path / "out.log")
    with pytest.raises(SteeringError) as late:
        await transport.interrupt(lambda: False)
    assert (late.value.reason, child.is_alive) == ("turn-over", True)
    await transport.interrupt(lambda: True)
    await until("the child to exit", lambda: not child.is_alive)
    assert await transport.state() is AgentState.IDLE
    with pytest.raises(SteeringError):
        await transport.interrupt(lambda: True)


@pytest.fixture
async def program(tmp_path, request):
    argv = [sys.executable, "-c", PROGRAM, request.param]
    transport = StreamTransport(argv, env=ENV, cwd=str(tmp_path), folder=tmp_path / "stream", dialect=LINES)
    await deliver(transport)
    await until("the turn to begin", lambda: b"began" in (tmp_path / "stream" / "out").read_bytes())
    yield transport
    await transport.end()


@pytest.mark.parametrize(
    ("program", "is_asked", "is_restarted"),
    [("obeys", True, False), ("deaf", True, True), ("plain", False, True)],
    indirect=["program"],
)
async def test_stream_program_is_asked_if_it_can_be_and_otherwise_restarted(
    program, is_asked, is_restarted, monkeypatch
):
    monkeypatch.setattr(stream, "GRACE_S", 0.5 if is_restarted else BOUND_S)
    first = process_of(int((await program.output(40)).split()[3]))
    await program.interrupt(lambda: True)
    assert ("read interrupt" in await program.output(40)) == is_asked
    assert (program.turns_over(), first.is_alive) == ([Turn(None, "interrupt")], not is_restarted)
    program.commit_turns()
    await deliver(program)
    assert await program.state() is AgentState.WORKING
    assert program.turns_over() == []


@pytest.mark.parametrize("program", ["finishes"], indirect=True)
async def test_turn_that_completes_first_keeps_its_result(program):
    with pytest.raises(SteeringError) as late:
        await program.interrupt(lambda: True)
    assert (late.value.reason, program.turns_over()) == ("turn-over", [Turn(b"all done", "done")])


def test_stream_json_is_described_by_its_text_and_tools():
    blocks = [
        {"type": "text", "text": "Testing."},
        {"type": "tool_use", "name": "Bash", "input": {"command": "make"}},
        7,
    ]
    line = json.dumps({"type": "assistant", "message": {"content": blocks}}).encode()
    assert STREAM_JSON.describe(line) == 'Testing.\n[Bash] {"command": "make"}'
    assert STREAM_JSON.describe(b'{"type": "system", "subtype": "init"}') == ""


@pytest.mark.parametrize(
    ("output", "shown"),
    [
        ("a\nb\nc\n\n\n", "b\nc"),
        ("\x1b[1;31mred\x1b[0m \x1b]0;title\x07\x1b]52;c;eA==\x1b\\text\x1b(B", "red text"),
        ("10%\r50%\r100%\r\ndone", "100%\ndone"),
        ("\u202eevil\x9b2J\x00", "evil2J"),
        ("é" * 100_000, "é" * (LINE_CHARS - 1) + "…"),
    ],
    ids=["last", "escapes", "redrawn", "controls", "bounded"],
)
def test_output_is_plain_and_bounded(output, shown):
    assert last_lines(output, 2) == shown


def test_output_of_many_long_lines_keeps_its_end():
    shown = last_lines(("é" * LINE_CHARS + "\n") * 100 + "end", 200)
    assert shown.endswith("é\nend")
    assert MAX_OUTPUT_BYTES - 2 <= len(shown.encode()) <= MAX_OUTPUT_BYTES
