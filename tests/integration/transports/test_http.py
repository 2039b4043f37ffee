"""The HTTP transport for opencode: delivery, faulty responses and URL validation."""

import contextlib
import socket
import threading
from collections.abc import Iterator

import pytest
import trio

from fleettrio.errors import ConfigError
from fleettrio.testing.agents.room import until
from fleettrio.testing.opencode_server import OpencodeServer
from fleettrio.testing.transport_case import framed
from fleettrio.transports import http
from fleettrio.transports.base import AgentState, DeliveryOutcome, NotReady, Reserved
from fleettrio.transports.http import HttpTransport, parse_api
from fleettrio.transports.nonces import PromptConfirmations


@pytest.fixture
def server() -> Iterator[OpencodeServer]:
    with OpencodeServer("ses_1") as server:
        yield server


async def reserve(transport: HttpTransport, when: str = "idle") -> Reserved:
    readiness = await transport.reserve(when)
    assert isinstance(readiness, Reserved), readiness
    return readiness


async def expect_not_ready(transport: HttpTransport, when: str = "idle") -> NotReady:
    readiness = await transport.reserve(when)
    assert isinstance(readiness, NotReady), readiness
    return readiness


async def test_delivery_is_submitted_once_the_history_has_it(server: OpencodeServer) -> None:
    transport = HttpTransport(f"{server.url}/session/ses_1")
    result = await transport.deliver(await reserve(transport), framed())
    assert (result.outcome, result.saw_work) == (DeliveryOutcome.SUBMITTED, True)
    assert server.turns == [framed().framed]
    await transport.close()


async def test_prompt_hook_confirms_a_delivery(server: OpencodeServer) -> None:
    server.deaf = True
    confirmations, text = PromptConfirmations(), framed()
    transport = HttpTransport(f"{server.url}/session/ses_1", echoes=confirmations)
    reserved = await reserve(transport)

    async def hook() -> None:
        await until("the prompt has arrived", lambda: "POST /api/session/ses_1/prompt" in server.requests)
        await until("the mark is expected", lambda: confirmations.confirm(text.framed))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(hook)
        result = await transport.deliver(reserved, text)
    assert result.outcome is DeliveryOutcome.SUBMITTED
    assert "hook" in result.detail


async def test_mid_turn_delivery_is_unconfirmed_and_sent_once(server: OpencodeServer) -> None:
    server.hold, server.busy = True, {"ses_1": False}
    transport = HttpTransport(f"{server.url}/session/ses_1", turn_s=0.2)
    assert (await expect_not_ready(transport)).state is AgentState.WORKING
    result = await transport.deliver(await reserve(transport, "now"), framed())
    assert result.outcome is DeliveryOutcome.UNCONFIRMED
    assert "mid-turn" in result.detail
    assert len(server.queue) == 1
    await transport.close()


async def test_permission_request_blocks_delivery(server: OpencodeServer) -> None:
    server.asking = ["ses_1"]
    transport = HttpTransport(f"{server.url}/session/ses_1")
    for when in ("idle", "now"):
        assert (await expect_not_ready(transport, when)).state is AgentState.BLOCKED
    await transport.close()


@pytest.mark.parametrize(("password", "is_accepted"), [("right", True), ("wrong", False), ("", False)])
async def test_protected_server_requires_the_right_password(password: str, is_accepted: bool) -> None:
    with OpencodeServer("ses_1", password="right") as server:
        transport = HttpTransport(f"{server.url}/session/ses_1", env={http.PASSWORDS[0]: password})
        readiness = await transport.reserve("idle")
        assert isinstance(readiness, Reserved) is is_accepted
        if isinstance(readiness, NotReady):
            assert http.PASSWORDS[0] in readiness.why
            assert readiness.gone
        await transport.close()


@pytest.mark.parametrize(
    ("path", "status", "body", "why"),
    [
        ("/api/session/active", 200, b"not json", "JSON"),
        ("/api/session/active", 200, b"[]", "opencode"),
        ("/api/session/active", 500, b"", " 500 "),
        ("/api/session/ses_1/permission", 302, b"", " 302 "),
        (
            "/api/session/ses_1/permission",
            200,
            b'"' + b"x" * (http.MAX_RESPONSE_BYTES + 1) + b'"',
            str(http.MAX_RESPONSE_BYTES),
        ),
    ],
    ids=["invalid json", "wrong type", "server error", "redirect", "too large"],
)
async def test_faulty_response_is_not_ready_but_not_gone(
    server: OpencodeServer, path: str, status: int, body: bytes, why: str
) -> None:
    server.odd[path] = (status, body)
    transport = HttpTransport(f"{server.url}/session/ses_1")
    readiness = await expect_not_ready(transport)
    assert (readiness.state, readiness.gone) == (AgentState.UNKNOWN, False)
    assert why in readiness.why
    await transport.close()


@pytest.mark.parametrize(
    ("status", "outcome"), [(400, DeliveryOutcome.NOTHING_WRITTEN), (503, DeliveryOutcome.UNCONFIRMED)]
)
async def test_client_error_writes_nothing_and_server_error_is_unconfirmed(
    server: OpencodeServer, status: int, outcome: DeliveryOutcome
) -> None:
    server.odd["/api/session/ses_1/prompt"] = (status, b"{}")
    transport = HttpTransport(f"{server.url}/session/ses_1")
    result = await transport.deliver(await reserve(transport), framed())
    assert result.outcome is outcome
    assert str(status) in result.detail
    await transport.close()


async def test_missing_session_is_gone(server: OpencodeServer) -> None:
    transport = HttpTransport(f"{server.url}/session/ses_2")
    assert (await expect_not_ready(transport)).gone
    assert await transport.state() is AgentState.GONE
    await transport.close()


@pytest.mark.parametrize(
    "api",
    [
        "http://192.0.2.7:4096/session/ses_1",
        "https://127.0.0.1:4096/session/ses_1",
        "http://127.0.0.1.example.org/session/ses_1",
        "http://user@127.0.0.1:4096/session/ses_1",
        "http://127.0.0.1:4096/session/ses_1/../../tui",
        "http://127.0.0.1:4096/session/a%2Fb",
        "http://127.0.0.1:4096",
        "http://[127.0.0.1",
        "http://127.0.0.1:port/session/ses_1",
        "",
    ],
)
def test_only_local_session_urls_are_accepted(api: str) -> None:
    with pytest.raises(ConfigError):
        HttpTransport(api)


def test_session_id_is_given_in_the_url() -> None:
    assert parse_api("http://127.0.0.1:4096/session/ses_1") == ("127.0.0.1", 4096, "ses_1")
    assert parse_api("http://localhost/session/ses_1") == ("localhost", 80, "ses_1")
    assert parse_api("http://[::1]:4096/session/ses_1") == ("::1", 4096, "ses_1")


async def test_server_timeout_is_not_ready(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(http, "CALL_LIMIT_S", 0.1)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        port = silent.getsockname()[1]
        readiness = await expect_not_ready(HttpTransport(f"http://127.0.0.1:{port}/session/ses_1"))
    assert (readiness.state, readiness.gone) == (AgentState.UNKNOWN, False)
    assert "0.1 s" in readiness.why


@pytest.mark.parametrize(
    "response", [b"SSH-2.0-OpenSSH\r\n\r\n", b"HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\n{}", b""]
)
async def test_invalid_http_response_is_not_ready(response: bytes) -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:

        def answer_all() -> None:
            while True:
                try:
                    peer, _ = listener.accept()
                except OSError:
                    return
                with peer, contextlib.suppress(OSError):  # the client may already have disconnected
                    peer.recv(65_536)
                    peer.sendall(response)

        threading.Thread(target=answer_all, daemon=True).start()
        readiness = await expect_not_ready(HttpTransport(f"http://127.0.0.1:{listener.getsockname()[1]}/session/ses_1"))
        listener.shutdown(socket.SHUT_RDWR)
    assert (readiness.state, readiness.gone) == (AgentState.UNKNOWN, False)
