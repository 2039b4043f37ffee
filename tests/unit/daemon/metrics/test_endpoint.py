"""The HTTP endpoint on real sockets, with ordinary and misbehaving clients."""

import contextlib
import socket
import struct

import pytest
import trio
import trio.testing

from fleettrio._util.observe import COUNTERS
from fleettrio.config.metrics import MetricsSection
from fleettrio.daemon.metrics import endpoint
from fleettrio.daemon.metrics.endpoint import MAX_CONNECTIONS, Endpoint, open_listeners
from fleettrio.errors import ConfigError
from fleettrio.testing.ports import held_port

GET = b"GET /metrics HTTP/1.1\r\nHost: x\r\n\r\n"
BODY = b"metric 1\n"


class Server:
    def __init__(self, port):
        self.port, self.body, self.scrapes = port, BODY, 0
        self.streams = contextlib.AsyncExitStack()

    async def scrape(self):
        self.scrapes += 1
        return bytes(self.body)

    async def connect(self, request=b""):
        stream = await self.streams.enter_async_context(await trio.open_tcp_stream("127.0.0.1", self.port))
        await stream.send_all(request)
        return stream

    async def ask(self, request=GET):
        """Return the status and the body of the response."""
        head, _, body = (await read_all(await self.connect(request))).partition(b"\r\n\r\n")
        return int(head.split()[1]), body


async def read_all(stream):
    data = b""
    with trio.fail_after(60), contextlib.suppress(trio.BrokenResourceError):
        async for chunk in stream:
            data += chunk
    return data


@pytest.fixture
async def server():
    errors = COUNTERS.value("internal-error", "metrics")
    with held_port() as held:
        server = Server(held.getsockname()[1])
        listening = open_listeners(MetricsSection(server.port))
        async with listening as (listener,), server.streams, trio.open_nursery() as nursery:
            nursery.start_soon(Endpoint(server.scrape, nursery.start_soon).serve, listener)
            yield server
            nursery.cancel_scope.cancel()
    assert COUNTERS.value("internal-error", "metrics") == errors + (server.body is None)


async def test_get_and_head(server):
    assert await server.ask() == (200, BODY)
    assert await server.ask(b"GET /metrics?x=1 HTTP/1.0\r\n\r\n") == (200, BODY)
    assert await server.ask(GET.replace(b"GET", b"HEAD")) == (200, b"")


@pytest.mark.parametrize(
    ("sent", "status"),
    [
        (GET.replace(b"/metrics", b"/"), 404),
        (b"POST /metrics HTTP/1.1\r\nHost: x\r\nContent-Length: 99999999999\r\n\r\n", 405),
        (b"CONNECT x:1 HTTP/1.1\r\nHost: x\r\n\r\n", 404),
        (b"\x16\x03\x01\x02\x00\x01", 400),
        (b"nonsense\r\n\r\n", 400),
        (b"GET /metrics HTTP/1.1\r\nX: " + b"x" * endpoint.MAX_REQUEST_BYTES, 431),
    ],
    ids=["path", "method", "proxy", "tls", "garbage", "oversized"],
)
async def test_bad_request_costs_no_scrape(server, sent, status):
    assert (await server.ask(sent))[0] == status
    assert server.scrapes == 0
    assert await server.ask() == (200, BODY)


@pytest.mark.parametrize("sent", [b"", GET[:9], GET])
@pytest.mark.parametrize("resets", [False, True])
async def test_client_that_disconnects_is_no_error(server, sent, resets):
    stream = await server.connect(sent)
    stream.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", resets, 0))
    await stream.aclose()
    assert await server.ask() == (200, BODY)


async def test_idle_clients_are_evicted_oldest_first(server, monkeypatch):
    monkeypatch.setattr(endpoint, "CONNECTION_LIMIT_S", 3600)
    idle = [await server.connect(GET[:-2]) for _ in range(2 * MAX_CONNECTIONS)]
    assert await server.ask() == (200, BODY)
    assert [await read_all(stream) for stream in idle[: MAX_CONNECTIONS + 1]] == [b""] * (MAX_CONNECTIONS + 1)
    await idle[-1].send_all(b"\r\n")
    assert (await read_all(idle[-1])).endswith(BODY)


async def test_silent_client_is_disconnected(server, monkeypatch):
    monkeypatch.setattr(endpoint, "CONNECTION_LIMIT_S", 0.05)
    assert await read_all(await server.connect()) == b""


async def test_client_that_does_not_read_blocks_no_other(server, monkeypatch):
    monkeypatch.setattr(endpoint, "CONNECTION_LIMIT_S", 3600)
    server.body = bytes(32 * 2**20)
    await (await server.connect(GET)).receive_some(1)
    server.body = BODY
    assert await server.ask() == (200, BODY)


@pytest.fixture
def small_burst(monkeypatch):
    monkeypatch.setattr(endpoint, "ACCEPT_BURST", 2)
    monkeypatch.setattr(endpoint, "ACCEPT_INTERVAL_S", 3600)


async def test_connections_wait_after_a_burst(small_burst, server):
    await server.ask()
    await server.ask()
    await server.connect(GET)
    await trio.testing.wait_all_tasks_blocked(0.1)
    assert server.scrapes == 2


async def test_failed_scrape_ends_only_its_connection(server):
    server.body = None
    assert await read_all(await server.connect(GET)) == b""
    assert (await server.ask(b"nonsense\r\n\r\n"))[0] == 400


async def test_nothing_listens_by_default():
    async with open_listeners(MetricsSection()) as listeners:
        assert not listeners


async def test_port_in_use_is_a_configuration_error(server):
    with pytest.raises(ConfigError):
        async with open_listeners(MetricsSection(server.port)):
            pass
