"""Output and interrupts of agents in tmux, in herdr and behind opencode's server."""

import os
from types import SimpleNamespace

import msgspec
import pytest

from fleettrio.daemon.agents import peek
from fleettrio.testing.agents.room import until
from fleettrio.testing.herdr_server import HerdrServer
from fleettrio.testing.opencode_server import OpencodeServer
from fleettrio.testing.transport_case import framed
from fleettrio.transports import keys
from fleettrio.transports.base import AgentState, DeliveryOutcome
from fleettrio.transports.harness import load_harness
from fleettrio.transports.herdr import HerdrTransport
from fleettrio.transports.http import OUTPUT_MESSAGES, HttpTransport
from fleettrio.transports.steering import SteeringError, UnreadableOutput
from fleettrio.transports.tmux import TmuxTransport

WORKING = ("--mode", "working", "--hold")


def running():
    return True


def tmux(room, agent, harness="script", **changes):
    return TmuxTransport(agent.target, msgspec.structs.replace(load_harness(harness), **changes), env=room.env)


async def refusal(transport, is_running=running):
    with pytest.raises(SteeringError) as caught:
        await transport.interrupt(is_running)
    return caught.value.reason


async def deliver(transport, body):
    text = framed(body)
    assert (await transport.deliver(await transport.reserve("idle"), text)).outcome is DeliveryOutcome.SUBMITTED
    return text.framed


@pytest.fixture
def impatient(monkeypatch):
    monkeypatch.setattr(keys, "START_S", 0.1)
    monkeypatch.setattr(keys, "RETRY_S", 0.1)


@pytest.fixture
def herdr():
    with HerdrServer() as server:
        yield server


@pytest.fixture
def opencode():
    with OpencodeServer("mine", "other") as server:
        server.hold = True
        yield server


@pytest.mark.parametrize("mode", ["working", "dialog"])
async def test_one_key_ends_the_turn_and_keeps_the_draft(room, mode):
    agent = await room.start("--mode", mode, "--draft", "half typed")
    transport = tmux(room, agent)
    await transport.interrupt(running)
    assert agent.raw() == b"\x1b"
    assert await transport.state() is AgentState.IDLE
    assert "half typed" in await transport.output(40)


async def test_key_does_not_reach_a_synchronised_pane(room):
    agent, other = await room.start(*WORKING), await room.start(*WORKING)
    room.tmux("join-pane", "-s", other.pane, "-t", agent.pane)
    room.tmux("set-option", "-w", "-t", agent.pane, "synchronize-panes", "on")
    await tmux(room, agent).interrupt(running)
    assert (agent.raw(), other.raw()) == (b"\x1b", b"")


async def test_no_key_is_sent_unless_it_would_end_that_turn(room, impatient):
    idle, agent = await room.start(), await room.start(*WORKING)
    assert await refusal(tmux(room, idle)) == "turn-over"
    assert await refusal(tmux(room, agent), lambda: False) == "turn-over"
    assert await refusal(tmux(room, agent, interrupt_key="")) == "not-interruptible"
    replaced = TmuxTransport(agent.target, load_harness("script"), env=room.env, born=1)
    assert (await refusal(replaced), await replaced.output(40)) == ("recipient-gone", "")
    suspended = TmuxTransport(agent.target, load_harness("script"), env=room.env, program=os.getpid())
    assert (await refusal(suspended), await suspended.output(40)) == ("not-interrupted", "")
    room.tmux("copy-mode", "-t", agent.pane)
    assert await refusal(tmux(room, agent)) == "not-interrupted"
    assert room.fact(agent.pane, "pane_in_mode") == "1"
    assert idle.raw() == agent.raw() == b""


async def test_key_without_effect_is_pressed_a_limited_number_of_times(room, impatient):
    agent = await room.start(*WORKING)
    assert await refusal(tmux(room, agent, interrupt_key="C-g")) == "not-interrupted"
    await until("the keys are read", lambda: agent.raw() == b"\x07" * keys.ATTEMPTS)


async def test_queued_turn_gets_no_second_key(room):
    agent = await room.start(*WORKING)
    room.tmux("send-keys", "-t", agent.pane, "next", "Enter")
    await until("the prompt is queued", lambda: agent.events("queued"))
    transport = tmux(room, agent)
    await transport.interrupt(lambda: not agent.events("interrupted"))
    assert (agent.turns(), await transport.state()) == (["next"], AgentState.WORKING)


async def test_restored_prompt_does_not_join_the_next_message(room, tmp_path):
    agent = await room.start_harness("claude", "--hold", "--restore", home=tmp_path)
    transport = tmux(room, agent, "claude")
    first = await deliver(transport, "first")
    await transport.interrupt(running)
    second = await deliver(transport, "second")
    assert agent.turns() == [first, second]


async def test_body_that_a_paste_would_alter_is_announced_by_a_notice(room, tmp_path):
    agent = await room.start_harness("claude", "--hold", home=tmp_path)
    transport, text = tmux(room, agent, "claude"), framed("all:\n\tmake")
    await transport.deliver(await transport.reserve("idle"), text)
    assert agent.turns() == [text.tagged_notice]


async def test_operators_restored_prompt_stays(room, tmp_path):
    agent = await room.start_harness("claude", "--hold", "--restore", home=tmp_path)
    room.tmux("send-keys", "-t", agent.pane, "my own words", "Enter")
    await until("the turn shows", lambda: "esc to interrupt" in room.screen(agent.pane))
    await tmux(room, agent, "claude").interrupt(running)
    assert "my own words" in room.screen(agent.pane)


@pytest.mark.parametrize(("has_command", "draft", "stops"), [(True, "", 1), (False, "", 0), (True, "mine", 0)])
async def test_surviving_command_is_stopped_unless_there_is_a_draft(room, tmp_path, has_command, draft, stops):
    agent = await room.start_harness("codex", "--hold", home=tmp_path)
    transport = tmux(room, agent, "codex")
    first = await deliver(transport, "first")
    if has_command:
        agent.use_tool()
        await until("the command shows", lambda: "Running" in room.screen(agent.pane))
    room.tmux("send-keys", "-t", agent.pane, "-l", draft)
    await until("the draft shows", lambda: draft in room.screen(agent.pane))
    await transport.interrupt(running)
    assert (len(agent.events("commands-stopped")), agent.turns()) == (stops, [first])
    assert draft in room.screen(agent.pane)


async def test_output_includes_scrollback_and_ends_with_the_pane(room):
    pane = room.run(["sh", "-c", "seq 300; exec cat"])
    await until("the lines are printed", lambda: "300" in room.screen(pane))
    transport = TmuxTransport(f"{room.socket}:{pane}", load_harness("line"), env=room.env)
    assert (await transport.output(200)).split()[-200:] == [str(number) for number in range(101, 301)]
    room.tmux("kill-pane", "-t", pane)
    assert await transport.output(200) == ""


async def test_herdr_agent_is_shown_and_interrupted(herdr, impatient):
    agent = herdr.add(mode="dialog")
    transport = HerdrTransport(herdr.target(agent), load_harness("claude"))
    assert "Do you want to proceed?" in await transport.output(40)
    await transport.interrupt(running)
    assert await refusal(transport) == "turn-over"
    agent.kind, agent.composer.mode = "codex", "working"
    assert (await refusal(transport), await transport.output(40)) == ("recipient-gone", "")
    assert agent.raw == b"\x1b"


@pytest.mark.parametrize("mode", ["idle", "working", "dialog"])
async def test_herdr_agent_is_read_in_any_state_without_scrolling_it(herdr, mode):
    agent = herdr.add(mode=mode)
    transport = HerdrTransport(herdr.target(agent), load_harness("claude"))
    assert (await transport.output(200), agent.raw) == (agent.screen().rstrip(), b"")


async def test_failed_read_is_reported(herdr):
    terminal = HerdrTransport(herdr.target(herdr.add()), load_harness("claude"))
    herdr.garbage = b"?\n"
    with pytest.raises(UnreadableOutput):
        await terminal.output(40)
    executor = SimpleNamespace(workers={"gid": SimpleNamespace(transport=terminal)})
    assert "herdr" in await peek._output("gid", 40, executor)


async def test_http_interrupt_touches_only_its_own_session(opencode):
    transport, other = HttpTransport(f"{opencode.url}/session/mine"), HttpTransport(f"{opencode.url}/session/other")
    assert await refusal(transport) == "turn-over"
    text = await deliver(transport, "task")
    assert await transport.output(40) == text
    await deliver(other, "another task")
    opencode.asking = ["other", "mine"]
    assert await refusal(transport, lambda: False) == "turn-over"
    await transport.interrupt(running)
    assert (list(opencode.busy), opencode.asking) == (["other"], ["other"])


@pytest.mark.parametrize("response", [(500, b""), (200, b"[1]"), (200, b"<html>")])
async def test_faulty_server_fails_both_reads_and_interrupts(opencode, response):
    reads = (f"/api/session/mine/message?order=desc&limit={limit}" for limit in OUTPUT_MESSAGES)
    opencode.odd = dict.fromkeys(("/api/session/active", *reads), response)
    transport = HttpTransport(f"{opencode.url}/session/mine")
    assert await refusal(transport) == "not-interrupted"
    with pytest.raises(UnreadableOutput):
        await transport.output(40)
