"""Each way in which a connection can fail has its own exception type and a hint."""

import datetime as dt
import errno
import itertools
import socket
import ssl
import struct
import types

import pytest
import trio
import trustme

from fleettrio._util import tcp
from fleettrio.config.broker import BrokerSettings
from fleettrio.core.model.topology import Queue
from fleettrio.daemon.broker.amqp import open_session
from fleettrio.daemon.broker.port import ConsumerLocked
from fleettrio.daemon.fleet.close_cause import session_closed
from fleettrio.errors import (
    CertificateRejected,
    HostNotFound,
    LoginRefused,
    PermissionRefused,
    SessionLost,
    TlsMismatch,
    VirtualHostRefused,
)
from tests.integration.broker.amqp.inbox import LIMIT_S, consume, message
from tests.support.addresses import NAME, resolve_to

EXPIRED, UNTRUSTED, WRONG_NAME, WRONG_ADDRESS = 10, 20, 62, 64


async def failure_of(*uris, **settings):
    with pytest.raises(SessionLost) as lost:
        async with open_session(BrokerSettings(uris=uris, connect_limit_s=30, **settings), 1):
            pass
    return lost.value


async def serve(nursery, handler):
    """Run `handler` for each connection to a loopback port, and return the port."""
    listeners = await trio.open_tcp_listeners(0, host="127.0.0.1")
    await nursery.start(trio.serve_listeners, handler, listeners)
    return listeners[0].socket.getsockname()[1]


@pytest.mark.parametrize("code", [EXPIRED, UNTRUSTED, WRONG_NAME, WRONG_ADDRESS])
async def test_rejected_certificate_has_the_verify_code(adapter, nursery, tmp_path, code):
    ca, context = trustme.CA(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    not_after = dt.datetime(2020, 1, 1, tzinfo=dt.UTC) if code == EXPIRED else None
    name = "other.example" if code == WRONG_NAME else "localhost"
    ca.issue_cert(name, not_after=not_after).configure_cert(context)
    (trustme.CA() if code == UNTRUSTED else ca).cert_pem.write_to_path(tmp_path / "ca.pem")

    async def handshake(stream):
        with pytest.raises(trio.BrokenResourceError):
            await trio.SSLStream(stream, context, server_side=True).do_handshake()

    uri = f"amqps://{'127.0.0.1' if code == WRONG_ADDRESS else 'localhost'}:{await serve(nursery, handshake)}"
    for uris in ([uri], [uri, uri]):
        error = await failure_of(*uris, ca_file=str(tmp_path / "ca.pem"))
        assert (type(error), error.verify_code) == (CertificateRejected, code)
        assert ("ca_file" in error.hint) == (code == UNTRUSTED)


@pytest.mark.parametrize("fast_lane", [True, False])
@pytest.mark.parametrize(
    "scheme", [pytest.param("amqp", marks=pytest.mark.needs_rabbitmq("LavinMQ sends no TLS alert")), "amqps"]
)
async def test_scheme_that_does_not_match_the_port(adapter, broker, scheme, fast_lane):
    port = broker.tls_port if scheme == "amqp" else broker.port
    error = await failure_of(f"{scheme}://localhost:{port}", fast_lane=fast_lane)
    assert type(error) is TlsMismatch
    assert error.hint


async def test_reset_without_a_tls_alert_suggests_the_other_scheme(adapter, nursery):
    async def reset(stream):
        stream.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        await stream.receive_some()

    error = await failure_of(f"amqp://127.0.0.1:{await serve(nursery, reset)}")
    assert "amqps://" in session_closed(1, error, "").fix


@pytest.mark.parametrize("number", [socket.EAI_NONAME, socket.EAI_AGAIN])
async def test_unresolved_name(adapter, monkeypatch, number):
    def fail(*_args, **_kwargs):
        raise socket.gaierror(number, "injected")

    monkeypatch.setattr(socket, "getaddrinfo", fail)
    error = await failure_of("amqps://localhost:1")
    assert type(error) is HostNotFound
    assert error.hint


@pytest.mark.parametrize("addresses", [1, 2])
@pytest.mark.parametrize("platform", ["linux", "darwin"])
async def test_missing_route_has_its_own_advice(adapter, monkeypatch, platform, addresses):
    def fail(*_args):
        raise OSError(errno.EHOSTUNREACH, f"injected {next(attempts)}")

    attempts = itertools.count()
    resolve_to(monkeypatch, *range(1, addresses + 1))
    monkeypatch.setattr(socket.socket, "connect", fail)
    monkeypatch.setattr(tcp, "sys", types.SimpleNamespace(platform=platform))
    error = await failure_of(f"amqps://{NAME}")
    assert session_closed(1, error, "").fix == error.hint == tcp.no_route_fix(errno.EHOSTUNREACH)
    assert ("Local Network" in error.hint) == (platform == "darwin")


async def test_missing_or_closed_virtual_host(adapter, broker, vhost):
    broker.add_user(vhost, "secret", vhost, ".*", ".*", ".*")
    for refused in ("no-such-host", "/"):
        error = await failure_of(broker.uri(vhost, refused, password="secret"))
        assert type(error) is VirtualHostRefused
        assert isinstance(error, LoginRefused)
        assert error.hint
    assert type(await failure_of(broker.uri(vhost, vhost, password="wrong"))) is LoginRefused


@pytest.mark.parametrize("reply", [b"", b"HTTP/1.1 400 Bad Request\r\n\r\n", b"\x01\0\0\0\0\0\x01x\0"])
async def test_port_of_another_service_is_not_blamed_on_the_login(adapter, nursery, reply):
    async def answer(stream):
        await stream.receive_some()
        await stream.send_all(reply)

    assert type(await failure_of(f"amqp://127.0.0.1:{await serve(nursery, answer)}")) is SessionLost


@pytest.mark.parametrize("fast_lane", [True, False])
async def test_missing_permission_on_own_resources(session, broker, vhost, fast_lane):
    broker.add_user(vhost, "secret", vhost, "^$", "^$", "^$")
    settings = BrokerSettings(uris=(broker.uri(vhost, vhost, password="secret"),), fast_lane=fast_lane)
    async with open_session(settings, 1) as own:
        with pytest.raises(PermissionRefused) as declaring:
            await own.declare((), (Queue("new", {}),), ())
        with pytest.raises(PermissionRefused) as consuming:
            await consume(own)
        own.publish([message()])
        with trio.fail_after(LIMIT_S), pytest.raises(PermissionRefused) as publishing:
            await own.run_until_lost()
    assert isinstance(declaring.value, ConsumerLocked)
    assert all(refused.value.hint for refused in (declaring, consuming, publishing))
