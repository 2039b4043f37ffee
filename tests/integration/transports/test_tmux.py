"""The tmux transport against real panes, with each outcome checked against the fake agent's log."""

import os
import shlex
import signal
from typing import TYPE_CHECKING

import msgspec
import pytest
import trio

from fleettrio.errors import ConfigError
from fleettrio.testing.agents.room import StandIn, TmuxRoom, composer, until
from fleettrio.testing.transport_case import framed as frame_task
from fleettrio.transports.base import AgentState, Delivery, DeliveryOutcome, NotReady, Reserved, Text
from fleettrio.transports.harness import load_harness
from fleettrio.transports.terminal import ENTER_NOT_PRESSED
from fleettrio.transports.text.frame import unframe
from fleettrio.transports.text.sanitise import clean
from fleettrio.transports.tmux import TmuxTransport

if TYPE_CHECKING:
    from collections.abc import Mapping

BODY = "直して: `core/inbound/inbox.py` 👩🏽\u200d🚀\n  второй ряд\twith a tab and $(touch x)\nSELECT 1;"


def framed(body: str = BODY) -> Text:
    return frame_task(body)


def make_transport(room: TmuxRoom, target: str, harness: str = "script", **changes: object) -> TmuxTransport:
    """Build a transport with timeouts long enough for a busy machine. Tests that await a timeout shorten it."""
    timeouts = {"settle_s": 0.06, "echo_s": 60.0, "turn_s": 60.0}
    description = msgspec.structs.replace(load_harness(harness), **{**timeouts, **changes})
    return TmuxTransport(target, description, env=room.env)


async def reserve(transport: TmuxTransport, when: str = "idle") -> Reserved:
    reserved = await transport.reserve(when)
    assert isinstance(reserved, Reserved), reserved
    return reserved


async def expect_not_ready(transport: TmuxTransport, when: str = "idle") -> NotReady:
    readiness = await transport.reserve(when)
    assert isinstance(readiness, NotReady), readiness
    return readiness


async def deliver(transport: TmuxTransport, text: Text, when: str = "idle") -> Delivery:
    return await transport.deliver(await reserve(transport, when), text)


async def test_multi_line_message_arrives_sanitised_as_one_turn(room: TmuxRoom) -> None:
    agent = await room.start()
    text = framed()
    assert (await deliver(make_transport(room, agent.target), text)).outcome is DeliveryOutcome.SUBMITTED
    (turn,) = await until("a turn", agent.turns)
    assert turn == text.framed
    assert unframe(turn) == clean(BODY) == BODY


async def test_body_of_200_kb_arrives_intact_as_one_turn(room: TmuxRoom) -> None:
    agent = await room.start()
    body = "\n".join(f"{n:06d} 記録 line of a log; with a `tick` and 'quotes' {'x' * (n % 90)}" for n in range(2_200))
    assert len(body.encode()) > 200_000
    assert (await deliver(make_transport(room, agent.target), framed(body))).outcome is DeliveryOutcome.SUBMITTED
    (turn,) = await until("a turn", agent.turns)
    assert unframe(turn) == body


async def test_body_cannot_escape_the_paste(room: TmuxRoom) -> None:
    agent = await room.start()
    body = "ok\x1b[201~\rtouch broken-out\r\x9b201~\x1b[200~/quit\n!ls"
    assert (await deliver(make_transport(room, agent.target), framed(body))).outcome is DeliveryOutcome.SUBMITTED
    (turn,) = await until("a turn", agent.turns)
    assert unframe(turn) == clean(body)


async def test_consecutive_deliveries_arrive_in_order(room: TmuxRoom) -> None:
    agent = await room.start()
    transport = make_transport(room, agent.target)
    for n in range(3):
        assert (await deliver(transport, framed(f"task {n}"))).outcome is DeliveryOutcome.SUBMITTED
    await until("three turns", lambda: len(agent.turns()) == 3)
    assert [unframe(turn) for turn in agent.turns()] == ["task 0", "task 1", "task 2"]


async def test_program_without_bracketed_paste_gets_the_notice(room: TmuxRoom) -> None:
    agent = await room.start("--no-paste")
    text = framed()
    assert (await deliver(make_transport(room, agent.target, "line"), text)).outcome is DeliveryOutcome.SUBMITTED
    assert await until("a turn", agent.turns) == [text.notice]


async def test_body_over_the_harness_limit_is_replaced_by_the_notice(room: TmuxRoom) -> None:
    agent = await room.start()
    text = framed("long " * 500)
    result = await deliver(make_transport(room, agent.target, max_bytes=1_000), text)
    assert result.outcome is DeliveryOutcome.SUBMITTED
    assert await until("a turn", agent.turns) == [text.notice]


async def test_checking_an_idle_agent_has_no_side_effects(room: TmuxRoom) -> None:
    agent = await room.start()
    transport = make_transport(room, agent.target)
    before = room.screen(agent.pane)
    assert await transport.state() is AgentState.IDLE
    assert await reserve(transport) == await reserve(transport)
    assert room.screen(agent.pane) == before
    assert [event["event"] for event in agent.events()] == ["begun"]


@pytest.mark.parametrize(
    ("options", "when", "state", "why"),
    [
        (("--draft", "half typed"), "idle", AgentState.IDLE, "draft"),
        (("--draft", "half typed"), "now", AgentState.IDLE, "draft"),
        (("--mode", "dialog"), "now", AgentState.BLOCKED, "dialog"),
        (("--mode", "working"), "idle", AgentState.WORKING, "working"),
        (("--mode", "working"), "turn", AgentState.WORKING, "working"),
        (("--mode", "working", "--draft", "half typed"), "now", AgentState.WORKING, "draft"),
    ],
)
async def test_agent_with_a_draft_dialog_or_running_turn_is_not_ready(
    room: TmuxRoom, options: tuple[str, ...], when: str, state: AgentState, why: str
) -> None:
    agent = await room.start(*options)
    readiness = await expect_not_ready(make_transport(room, agent.target), when)
    assert readiness.state is state
    assert why in readiness.why
    assert not readiness.gone


async def test_mid_turn_delivery_is_unconfirmed_and_becomes_the_next_turn(room: TmuxRoom) -> None:
    agent = await room.start("--mode", "working", "--hold")
    result = await deliver(make_transport(room, agent.target), framed(), "now")
    assert result.outcome is DeliveryOutcome.UNCONFIRMED
    assert "mid-turn" in result.detail
    await until("it is queued", lambda: agent.events("queued"))
    agent.finish()
    assert [unframe(turn) for turn in await until("its turn", agent.turns)] == [BODY]


async def test_start_of_a_long_turn_is_detected(room: TmuxRoom) -> None:
    agent = await room.start("--hold")
    transport = make_transport(room, agent.target)
    assert (await deliver(transport, framed())).outcome is DeliveryOutcome.SUBMITTED
    assert await transport.state() is AgentState.WORKING


async def test_dead_pane_is_gone_and_the_server_survives(room: TmuxRoom) -> None:
    agent = await room.start()
    transport = make_transport(room, agent.target)
    reserved = await reserve(transport)
    room.tmux("send-keys", "-t", agent.pane, "C-d")
    await until("the pane is dead", lambda: room.fact(agent.pane, "pane_dead") == "1")
    assert (await transport.deliver(reserved, framed())).outcome is DeliveryOutcome.NOTHING_WRITTEN
    readiness = await expect_not_ready(transport)
    assert readiness.gone
    assert await transport.state() is AgentState.GONE
    assert room.fact(agent.pane, "pane_dead") == "1"


async def test_missing_pane_is_gone(room: TmuxRoom) -> None:
    transport = make_transport(room, f"{room.socket}:%4711")
    assert (await expect_not_ready(transport)).gone
    assert await transport.state() is AgentState.GONE


async def test_another_program_in_the_same_pane_is_not_the_agent(room: TmuxRoom) -> None:
    agent = await room.start()
    transport = make_transport(room, agent.target)
    reserved = await reserve(transport)
    room.tmux("respawn-pane", "-k", "-t", agent.pane, "cat")
    await until("the pane runs again", lambda: room.fact(agent.pane, "pane_dead") == "0")
    assert (await transport.deliver(reserved, framed())).outcome is DeliveryOutcome.NOTHING_WRITTEN
    assert (await expect_not_ready(transport)).gone


async def test_reservation_does_not_carry_over_to_the_shells_next_program(room: TmuxRoom) -> None:
    first, second = room.folder / "first.jsonl", room.folder / "second.jsonl"
    pane = room.run(["bash", "-mc", f"{shlex.join(composer(first))}; {shlex.join(composer(second))}"])
    transport = make_transport(room, f"{room.socket}:{pane}")
    await until("the first one's composer", lambda: "❯" in room.screen(pane))
    reserved = await reserve(transport)
    room.tmux("send-keys", "-t", pane, "C-d")
    successor = StandIn(pane, f"{room.socket}:{pane}", second)
    await until("the second one has begun", lambda: successor.events("begun"))
    await until("the second one's composer", lambda: "❯" in room.screen(pane))
    result = await transport.deliver(reserved, framed())
    assert result.outcome is DeliveryOutcome.NOTHING_WRITTEN
    assert (await reserve(transport)).generation != reserved.generation
    assert successor.turns() == []


async def test_delivery_waits_until_copy_mode_ends(room: TmuxRoom) -> None:
    agent = await room.start()
    transport = make_transport(room, agent.target)
    reserved = await reserve(transport)
    room.tmux("copy-mode", "-t", agent.pane)
    assert "copy mode" in (await expect_not_ready(transport)).why
    assert (await transport.deliver(reserved, framed())).outcome is DeliveryOutcome.NOTHING_WRITTEN
    room.tmux("send-keys", "-X", "-t", agent.pane, "cancel")
    assert (await deliver(transport, framed())).outcome is DeliveryOutcome.SUBMITTED
    assert len(await until("a turn", agent.turns)) == 1


async def test_a_draft_begun_after_the_reservation_is_not_touched(room: TmuxRoom) -> None:
    agent = await room.start()
    transport = make_transport(room, agent.target)
    reserved = await reserve(transport)
    room.tmux("send-keys", "-l", "-t", agent.pane, "wait")
    await until("the draft is visible", lambda: "❯ wait" in room.screen(agent.pane))
    result = await transport.deliver(reserved, framed())
    assert result.outcome is DeliveryOutcome.NOTHING_WRITTEN
    assert "draft" in result.detail
    assert "❯ wait" in room.screen(agent.pane)


async def test_a_dialog_that_opens_after_the_reservation_gets_nothing(room: TmuxRoom) -> None:
    agent = await room.start()
    transport = make_transport(room, agent.target)
    reserved = await reserve(transport)
    agent.open_dialog()
    await until("the dialog is visible", lambda: "1. Yes" in room.screen(agent.pane))
    assert (await transport.deliver(reserved, framed())).outcome is DeliveryOutcome.NOTHING_WRITTEN
    assert agent.events("allowed") == agent.events("lost") == []


async def test_a_dialog_that_opens_on_the_paste_is_never_answered(room: TmuxRoom) -> None:
    agent = await room.start("--dialog-on-paste")
    result = await deliver(make_transport(room, agent.target), framed())
    assert result.outcome is DeliveryOutcome.UNCONFIRMED
    assert "dialog" in result.detail
    assert ENTER_NOT_PRESSED in result.detail
    assert agent.events("allowed") == []


async def test_unrecognised_dialog_is_not_answered(room: TmuxRoom) -> None:
    agent = await room.start("--dialog-on-paste")
    result = await deliver(make_transport(room, agent.target, dialog=None, echo_s=1.0), framed())
    assert result.outcome is DeliveryOutcome.UNCONFIRMED
    assert ENTER_NOT_PRESSED in result.detail
    assert agent.events("allowed") == []


async def test_a_notice_that_wraps_in_a_narrow_pane_is_one_turn(room: TmuxRoom) -> None:
    text = framed()
    pane = room.run(["sh", "-c", "printf '> '; read -r line; printf 'got %s' \"$line\"; exec cat >/dev/null"])
    room.tmux("resize-window", "-t", pane, "-x", "30", "-y", "20")
    await until("its prompt", lambda: room.screen(pane).startswith(">"))
    result = await deliver(make_transport(room, f"{room.socket}:{pane}", "line"), text)
    assert result.outcome is DeliveryOutcome.SUBMITTED
    await until("the line", lambda: f"got {text.notice}" in room.tmux("capture-pane", "-p", "-J", "-t", pane))


@pytest.mark.release_variants
@pytest.mark.parametrize("swallow_as", ["nothing", "line"])
async def test_ignored_enter_is_retried_once_in_the_other_form(room: TmuxRoom, swallow_as: str) -> None:
    agent = await room.start("--swallow", "1", "--swallow-as", swallow_as)
    result = await deliver(make_transport(room, agent.target, turn_s=8.0), framed())
    assert result.outcome is DeliveryOutcome.SUBMITTED
    (turn,) = await until("a turn", agent.turns)
    assert unframe(turn) == BODY


async def test_delivery_is_unconfirmed_after_two_ignored_enters(room: TmuxRoom) -> None:
    agent = await room.start("--swallow", "9")
    result = await deliver(make_transport(room, agent.target, turn_s=0.3), framed())
    assert result.outcome is DeliveryOutcome.UNCONFIRMED
    await until("both were read", lambda: len(agent.events("ignored")) >= 2)
    assert len(agent.events("ignored")) == 2
    assert agent.turns() == []


async def test_enter_is_not_pressed_if_the_paste_does_not_appear(room: TmuxRoom) -> None:
    script = "import sys,termios,tty; tty.setraw(0); sys.stdout.write('\\r❯ '); sys.stdout.flush(); sys.stdin.read()"
    pane = room.run(["python3", "-c", script])
    await until("its prompt", lambda: "❯" in room.screen(pane))
    result = await deliver(make_transport(room, f"{room.socket}:{pane}", echo_s=0.3), framed())
    assert result.outcome is DeliveryOutcome.UNCONFIRMED
    assert ENTER_NOT_PRESSED in result.detail


async def test_shell_prompt_means_the_agent_is_gone(room: TmuxRoom) -> None:
    pane = room.run(["env", "PS1=❯ ", "bash", "--norc", "--noprofile", "-i"])
    await until("its prompt", lambda: "❯" in room.screen(pane))
    readiness = await expect_not_ready(make_transport(room, f"{room.socket}:{pane}"))
    assert readiness.gone
    assert "shell" in readiness.why


async def test_suspended_agent_is_not_ready_while_another_is_in_the_foreground(room: TmuxRoom) -> None:
    """Both run the same program and show a composer, so only the process group distinguishes them."""
    pane = room.run(["env", "PS1=$ ", "bash", "--norc", "--noprofile", "-i"])
    await until("its prompt", lambda: "$" in room.screen(pane))
    agents = [StandIn(pane, "", room.folder / f"{name}.jsonl") for name in ("first", "second")]
    for agent in agents:
        room.tmux("send-keys", "-l", "-t", pane, shlex.join(composer(agent.log)))
        room.tmux("send-keys", "-t", pane, "Enter")
        await until("the agent has started", agent.events)
        if agent is agents[0]:
            os.kill(agent.pid, signal.SIGSTOP)
            await until("the shell has the terminal", lambda: "Stopped" in room.screen(pane))
    await until("the second one's composer", lambda: "❯" in room.screen(pane).rpartition("Stopped")[2])
    description = load_harness("script")
    first, second = (
        TmuxTransport(f"{room.socket}:{pane}", description, env=room.env, program=agent.pid) for agent in agents
    )
    readiness = await expect_not_ready(first)
    assert "foreground" in readiness.why
    assert not readiness.gone
    assert (await deliver(second, framed())).outcome is DeliveryOutcome.SUBMITTED
    assert agents[0].turns() == []
    os.kill(agents[0].pid, signal.SIGKILL)


async def test_unknown_program_is_not_ready_while_the_pane_is_at_a_shell_prompt(room: TmuxRoom) -> None:
    """The shell would execute the notice, and the agent may still be started there later."""
    pane = room.run(["env", "PS1=$ ", "bash", "--norc", "--noprofile", "-i"])
    await until("its prompt", lambda: "$" in room.screen(pane))
    transport = make_transport(room, f"{room.socket}:{pane}", "line")
    readiness = await expect_not_ready(transport)
    assert readiness.state is AgentState.UNKNOWN
    assert "shell" in readiness.why
    assert not readiness.gone
    program = room.folder / "agent.sh"
    program.write_text("printf 'say: '; read -r line; printf 'got %s' \"$line\"; exec cat >/dev/null\n")
    room.tmux("send-keys", "-t", pane, f"sh {program}", "Enter")
    await until("the agent's prompt", lambda: "say:" in room.screen(pane))
    text = framed()
    assert (await deliver(transport, text)).outcome is DeliveryOutcome.SUBMITTED
    await until("the line", lambda: f"got {text.notice}" in room.tmux("capture-pane", "-p", "-J", "-t", pane))


async def test_composer_drawn_over_wrapped_lines_is_recognised_as_empty(room: TmuxRoom) -> None:
    """tmux keeps a row's wrap flag even after the row is redrawn."""
    pane = room.run(["env", "PS1=$ ", "bash", "--norc", "--noprofile", "-i"])
    await until("its prompt", lambda: "$" in room.screen(pane))
    log = room.folder / "painted.jsonl"
    rows = "x" * (10 * 110)
    room.tmux("send-keys", "-t", pane, f"clear; echo {rows}; {shlex.join(composer(log))}", "Enter")
    await until("the composer", lambda: "❯" in room.screen(pane))
    assert "❯ " + " " * 20 in room.tmux("capture-pane", "-p", "-J", "-t", pane), "its row is marked as wrapped"
    text = framed()
    assert (await deliver(make_transport(room, f"{room.socket}:{pane}"), text)).outcome is DeliveryOutcome.SUBMITTED
    assert await until("a turn", StandIn(pane, "", log).turns) == [text.framed]


async def test_screen_without_a_composer_is_unknown_and_not_ready(room: TmuxRoom) -> None:
    pane = room.run(["cat"])
    readiness = await expect_not_ready(make_transport(room, f"{room.socket}:{pane}"), "now")
    assert readiness.state is AgentState.UNKNOWN
    assert readiness.no_composer


async def test_concurrent_deliveries_to_one_pane_do_not_interleave(room: TmuxRoom) -> None:
    agent = await room.start()
    first, second = make_transport(room, agent.target), make_transport(room, agent.target)
    reserved = {transport: await reserve(transport) for transport in (first, second)}
    outcomes = await deliver_concurrently(reserved)
    assert set(outcomes) <= {DeliveryOutcome.SUBMITTED, DeliveryOutcome.NOTHING_WRITTEN}
    submitted = outcomes.count(DeliveryOutcome.SUBMITTED)
    await until("the turns", lambda: len(agent.turns()) == submitted)
    assert all(unframe(turn) == BODY for turn in agent.turns())


async def deliver_concurrently(reserved: Mapping[TmuxTransport, Reserved]) -> list[DeliveryOutcome]:
    outcomes: list[DeliveryOutcome] = []

    async def deliver_one(transport: TmuxTransport) -> None:
        outcomes.append((await transport.deliver(reserved[transport], framed())).outcome)

    async with trio.open_nursery() as nursery:
        for transport in reserved:
            nursery.start_soon(deliver_one, transport)
    return outcomes


@pytest.mark.parametrize("target", ["", "3", "%", "a:b:%3", "main:0.1", "%3; kill-server"])
def test_malformed_target_is_rejected(target: str) -> None:
    with pytest.raises(ConfigError) as caught:
        TmuxTransport(target, load_harness("script"))
    assert repr(target) in str(caught.value)


async def test_synchronized_panes_receive_no_byte_of_a_delivery(room: TmuxRoom) -> None:
    agent, other = await room.start(), await room.start("--mode", "dialog")
    room.tmux("join-pane", "-s", other.pane, "-t", agent.pane)
    room.tmux("set-option", "-w", "-t", agent.pane, "synchronize-panes", "on")
    text = framed()
    assert (await deliver(make_transport(room, agent.target), text)).outcome is DeliveryOutcome.SUBMITTED
    assert await until("a turn", agent.turns) == [text.framed]
    room.tmux("send-keys", "-t", agent.pane, "z")
    assert await until("the user's own key is still synchronized", other.raw) == b"z"


async def test_a_message_waits_while_pane_input_is_disabled(room: TmuxRoom) -> None:
    agent = await room.start()
    transport, text = make_transport(room, agent.target), framed()
    reserved = await reserve(transport)
    room.tmux("select-pane", "-d", "-t", agent.pane)
    assert not (await expect_not_ready(transport)).gone
    assert (await transport.deliver(reserved, text)).outcome is DeliveryOutcome.NOTHING_WRITTEN
    room.tmux("select-pane", "-e", "-t", agent.pane)
    assert (await deliver(transport, text)).outcome is DeliveryOutcome.SUBMITTED
    assert await until("a turn", agent.turns) == [text.framed]
