"""The herdr transport, against a fake server that reproduces herdr's behaviour."""

import os
import unicodedata
from typing import TYPE_CHECKING, Any

import msgspec
import pytest
import trio

from fleettrio.errors import ConfigError
from fleettrio.panes.herdr import MAX_REQUEST_BYTES, Herdr, HerdrAgent, HerdrError, find_herdr_socket
from fleettrio.testing.agents.composer import PASTE_BEGIN, PASTE_END
from fleettrio.testing.herdr_server import HerdrAgentStandIn, HerdrServer
from fleettrio.testing.transport_case import framed as frame_task
from fleettrio.transports.base import AgentState, Delivery, DeliveryOutcome, NotReady, Reserved, Text
from fleettrio.transports.harness import load_harness
from fleettrio.transports.herdr import HerdrTransport
from fleettrio.transports.nonces import PromptConfirmations
from fleettrio.transports.text.frame import unframe
from fleettrio.transports.text.sanitise import clean

if TYPE_CHECKING:
    from collections.abc import Iterator

    from tests.support.transport_fixtures import Hostile

pytestmark = pytest.mark.release
BODY = "直して: core/inbox.py\n  второй ряд\twith a tab\nSELECT 1;"
SUBMITTED, UNCONFIRMED, NOTHING = (
    DeliveryOutcome.SUBMITTED,
    DeliveryOutcome.UNCONFIRMED,
    DeliveryOutcome.NOTHING_WRITTEN,
)


@pytest.fixture
def server() -> Iterator[HerdrServer]:
    with HerdrServer() as server:
        yield server


def framed(body: bytes | str = BODY) -> Text:
    return frame_task(body)


def make_transport(
    server: HerdrServer,
    agent: HerdrAgentStandIn,
    harness: str = "claude",
    session: str = "",
    echoes: PromptConfirmations | None = None,
) -> HerdrTransport:
    return HerdrTransport(
        server.target(agent),
        msgspec.structs.replace(load_harness(harness), paste_alters=None),
        session=session,
        echoes=echoes,
    )


async def reserve(transport: HerdrTransport, when: str = "idle") -> Reserved:
    reserved = await transport.reserve(when)
    assert isinstance(reserved, Reserved), reserved
    return reserved


async def expect_not_ready(transport: HerdrTransport, when: str = "idle") -> NotReady:
    answer = await transport.reserve(when)
    assert isinstance(answer, NotReady), answer
    return answer


async def deliver(transport: HerdrTransport, text: Text, when: str = "idle") -> Delivery:
    return await transport.deliver(await reserve(transport, when), text)


async def test_message_arrives_sanitised_as_one_turn(server: HerdrServer) -> None:
    agent = server.add()
    text = framed()
    assert await deliver(make_transport(server, agent), text) == Delivery(SUBMITTED)
    assert agent.turns() == [text.framed]
    assert unframe(agent.turns()[0]) == clean(BODY) == BODY


async def test_body_cannot_escape_the_paste_although_herdr_does_not_sanitise(
    server: HerdrServer,
) -> None:
    agent = server.add()
    herdr = Herdr(server.socket)
    await herdr.prompt(await herdr.agent(agent.terminal), "raw \x1b[201~ passes", 6)
    assert b"raw \x1b[201~ passes" in agent.raw, "herdr itself cleans nothing"
    agent.raw = b""
    body = "ok\x1b[201~\rtouch broken-out\r\x9b201~\x1b[200~/quit"
    assert (await deliver(make_transport(server, agent), framed(body))).outcome is SUBMITTED
    assert (agent.raw.count(PASTE_BEGIN), agent.raw.count(PASTE_END), agent.raw.count(b"\x1b")) == (1, 1, 2)
    assert unframe(agent.turns()[-1]) == clean(body)


async def test_hostile_body_sends_no_control_characters_to_herdr(server: HerdrServer, hostile: Hostile) -> None:
    agent = server.add()
    assert (await deliver(make_transport(server, agent), framed(hostile.body))).outcome is SUBMITTED
    text = agent.raw.removeprefix(PASTE_BEGIN).removesuffix(PASTE_END + b"\r").decode()
    assert not [c for c in text if unicodedata.category(c) == "Cc" and c not in "\n\t"]
    assert [unframe(turn) for turn in agent.turns()] == [clean(hostile.body)]


async def test_done_status_counts_as_idle_for_consecutive_messages(server: HerdrServer) -> None:
    agent = server.add()
    transport = make_transport(server, agent)
    for n in range(3):
        assert (await deliver(transport, framed(f"task {n}"))).outcome is SUBMITTED
        assert agent.status == "done"
        assert await transport.state() is AgentState.IDLE
    assert [unframe(turn) for turn in agent.turns()] == ["task 0", "task 1", "task 2"]


async def test_each_request_uses_its_own_connection(server: HerdrServer) -> None:
    agent = server.add()
    transport = make_transport(server, agent)
    async with trio.open_nursery() as nursery:
        for _ in range(8):
            nursery.start_soon(transport.state)
    assert len(server.requests) >= 8
    stream = await trio.open_unix_socket(server.socket)
    async with stream:
        await stream.send_all(b'{"id":"1","method":"ping","params":{}}\n{"id":"2","method":"ping","params":{}}\n')
        answers = b""
        while chunk := await stream.receive_some():
            answers += chunk
    assert answers.count(b"\n") == 1


@pytest.mark.parametrize(
    ("status", "options", "when", "state", "why"),
    [
        ("working", {}, "idle", AgentState.WORKING, "working"),
        ("working", {}, "turn", AgentState.WORKING, "working"),
        ("blocked", {}, "now", AgentState.BLOCKED, "dialog"),
        ("unknown", {}, "now", AgentState.UNKNOWN, "unknown"),
        ("", {"mode": "dialog"}, "now", AgentState.BLOCKED, "dialog"),
        ("idle", {"mode": "dialog"}, "idle", AgentState.BLOCKED, "dialog"),
        ("", {"draft": "half a thought"}, "idle", AgentState.IDLE, "draft"),
        ("", {"draft": "half a thought"}, "now", AgentState.IDLE, "draft"),
    ],
)
async def test_agent_that_is_not_ready_receives_nothing(
    server: HerdrServer, status: str, options: dict[str, Any], when: str, state: AgentState, why: str
) -> None:
    agent = server.add(**options)
    agent.status_override = status
    answer = await expect_not_ready(make_transport(server, agent), when)
    assert answer.state is state
    assert why in answer.why
    assert not answer.gone
    assert agent.raw == b""


async def test_blocked_agent_is_not_prompted_through_an_old_server(server: HerdrServer) -> None:
    with HerdrServer(is_old=True) as old:
        agent = old.add()
        transport = make_transport(old, agent)
        reserved = await reserve(transport)
        agent.composer.mode = "dialog"
        assert (await transport.deliver(reserved, framed())).outcome is NOTHING
        assert agent.events("allowed") == []
        assert agent.raw == b""


async def test_server_rejects_a_prompt_for_an_agent_blocked_after_the_check(
    server: HerdrServer,
) -> None:
    agent = server.add()
    agent.composer.mode = "dialog"
    with pytest.raises(HerdrError) as caught:
        await Herdr(server.socket).prompt(HerdrAgent(agent.terminal, agent.pane), "x", 6)
    assert caught.value.code == "agent_blocked"
    assert not caught.value.may_have_run
    assert agent.events("allowed") == []


async def test_stalled_prompt_is_unconfirmed_and_not_retried(server: HerdrServer) -> None:
    agent = server.add(swallow=9)
    result = await deliver(make_transport(server, agent), framed())
    assert result.outcome is UNCONFIRMED
    assert "agent_prompt_stalled" in result.detail
    assert agent.raw.count(PASTE_BEGIN) == 1


async def test_prompt_hook_confirms_a_stalled_prompt(server: HerdrServer) -> None:
    agent = server.add(swallow=9)
    echoes, text = PromptConfirmations(), framed()
    transport = make_transport(server, agent, echoes=echoes)
    reserved = await reserve(transport)
    token = trio.lowlevel.current_trio_token()

    def run_hook() -> None:
        trio.from_thread.run_sync(echoes.confirm, text.framed, trio_token=token)

    agent.on_prompt = run_hook
    assert (await transport.deliver(reserved, text)).outcome is SUBMITTED


async def test_mid_turn_delivery_is_unconfirmed(server: HerdrServer) -> None:
    agent = server.add(mode="working", hold=True)
    result = await deliver(make_transport(server, agent), framed(), "now")
    assert result.outcome is UNCONFIRMED
    assert "mid-turn" in result.detail
    assert agent.events("queued")


async def test_agent_is_still_found_after_its_pane_moves(server: HerdrServer) -> None:
    agent = server.add()
    transport = make_transport(server, agent)
    reserved = await reserve(transport)
    server.move(agent)
    assert (await transport.deliver(reserved, framed())).outcome is SUBMITTED
    server.move(agent)
    assert await transport.state() is AgentState.IDLE


async def test_pane_move_during_the_prompt_leaves_it_unconfirmed(server: HerdrServer) -> None:
    agent = server.add()
    agent.on_prompt = lambda: server.move(agent)
    result = await deliver(make_transport(server, agent), framed())
    assert result.outcome is UNCONFIRMED
    assert "agent_not_running" in result.detail
    assert agent.raw.count(PASTE_BEGIN) == 1


async def test_a_session_is_found_again_in_another_terminal(server: HerdrServer) -> None:
    """After a restart, herdr resumes its agents in new terminals."""
    agent = server.add(session="b7e1")
    transport = make_transport(server, agent)
    await reserve(transport)
    agent.terminal = "term-99"
    assert (await deliver(transport, framed())).outcome is SUBMITTED
    known = HerdrTransport(f"{server.socket}#term-1", load_harness("claude"), session="b7e1")
    assert await known.state() is AgentState.IDLE


async def test_another_agent_in_the_same_terminal_gets_nothing(server: HerdrServer) -> None:
    agent = server.add()
    transport = make_transport(server, agent)
    reserved = await reserve(transport)
    agent.session = "another"
    assert (await transport.deliver(reserved, framed())).outcome is NOTHING
    agent.kind = "codex"
    answer = await expect_not_ready(transport)
    assert answer.gone
    assert "codex" in answer.why
    assert agent.raw == b""


async def test_unknown_program_gets_the_notice(server: HerdrServer) -> None:
    agent = server.add(kind="pi")
    text = framed()
    assert (await deliver(make_transport(server, agent, "line"), text)).outcome is SUBMITTED
    assert agent.turns() == [text.notice]


async def test_body_over_the_harness_limit_is_replaced_by_the_notice(server: HerdrServer) -> None:
    agent = server.add()
    small = msgspec.structs.replace(load_harness("claude"), max_bytes=1_000)
    text = framed("long " * 500)
    assert (await deliver(HerdrTransport(server.target(agent), small), text)).outcome is SUBMITTED
    assert agent.turns() == [text.notice]


async def test_missing_agent_or_server_is_reported_as_gone(server: HerdrServer) -> None:
    agent = server.add()
    transport = make_transport(server, agent)
    reserved = await reserve(transport)
    server.agents.clear()
    assert (await expect_not_ready(transport)).gone
    assert (await transport.deliver(reserved, framed())).outcome is NOTHING
    no_server = HerdrTransport(f"{server.folder}/none.sock#term-1", load_harness("claude"))
    answer = await expect_not_ready(no_server)
    assert answer.gone
    assert "none.sock" in answer.why
    assert await no_server.state() is AgentState.GONE


@pytest.mark.parametrize(
    "garbage", [b"", b"\n", b"{}\n", b"not json\n", b'{"id":"x","result":{"type":"ok"}}\n', b"[" * 99]
)
async def test_malformed_response_gives_an_unknown_state(server: HerdrServer, garbage: bytes) -> None:
    agent = server.add()
    transport = make_transport(server, agent)
    server.garbage = garbage
    answer = await expect_not_ready(transport)
    assert answer.state is AgentState.UNKNOWN
    assert not answer.gone
    with pytest.raises(HerdrError) as caught:
        await Herdr(server.socket).prompt(HerdrAgent(agent.terminal, agent.pane), "x", 6)
    assert caught.value.may_have_run


async def test_body_over_the_herdr_limit_is_replaced_by_the_notice(server: HerdrServer) -> None:
    agent = server.add()
    text = framed('"' * (MAX_REQUEST_BYTES * 2 // 3))
    assert (await deliver(make_transport(server, agent), text)).outcome is SUBMITTED
    assert agent.turns() == [text.notice]
    with pytest.raises(HerdrError) as caught:
        await Herdr(server.socket).prompt(HerdrAgent(agent.terminal, agent.pane), "x" * MAX_REQUEST_BYTES, 6)
    assert caught.value.code == "too_long"


async def test_ping_returns_the_version(server: HerdrServer) -> None:
    assert await Herdr(server.socket).ping() == "0.8.2"


def test_socket_path_follows_herdrs_lookup_order() -> None:
    assert find_herdr_socket({"HERDR_SOCKET_PATH": "/run/h.sock", "HERDR_SESSION": "x"}) == "/run/h.sock"
    assert (
        find_herdr_socket({"HOME": "/home/kim", "HERDR_SESSION": "work"})
        == "/home/kim/.config/herdr/sessions/work/herdr.sock"
    )
    assert find_herdr_socket({"HOME": "/home/kim"}) == "/home/kim/.config/herdr/herdr.sock"
    assert os.path.isabs(find_herdr_socket({}))


@pytest.mark.parametrize("target", ["", "#", "/run/h.sock", "/run/h.sock#", "h.sock#term-1", "/run/h.sock#\n"])
def test_malformed_target_is_rejected(target: str) -> None:
    with pytest.raises(ConfigError, match="SOCKET#TERMINAL"):
        HerdrTransport(target, load_harness("claude"))


def test_the_default_session_uses_the_default_socket() -> None:
    assert find_herdr_socket({"HOME": "/h", "HERDR_SESSION": "default"}) == "/h/.config/herdr/herdr.sock"


async def test_response_from_another_terminal_is_unconfirmed(server: HerdrServer) -> None:
    agent = server.add()
    agent.on_prompt = lambda: setattr(agent, "terminal", "term-other")
    assert (await deliver(make_transport(server, agent), framed())).outcome is UNCONFIRMED


async def test_a_pane_that_moves_between_two_requests_is_not_gone(server: HerdrServer, monkeypatch) -> None:
    agent, answer = server.add(), server.answer
    transport = make_transport(server, agent)

    def move_first(line):
        server.move(agent)
        return answer(line)

    with monkeypatch.context() as patch:
        patch.setattr(server, "answer", move_first)
        assert not (await expect_not_ready(transport)).gone
    assert (await deliver(transport, framed())).outcome is SUBMITTED
