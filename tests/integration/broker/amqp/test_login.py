"""Connecting to a broker: TLS, logins, failover, and the error for each kind of failure."""

import re
from pathlib import Path

import pytest
import trio

from fleettrio.config.broker import BrokerSettings
from fleettrio.daemon.broker.amqp import open_adapter, open_session
from fleettrio.daemon.broker.login import Failover, addresses
from fleettrio.daemon.broker.port import is_login_refused
from fleettrio.errors import ConfigError, LoginRefused, PortRefused, ProtocolMisuse, SessionLost
from fleettrio.identity.private_files import write_private
from fleettrio.testing.broker_node import BrokerNode
from fleettrio.testing.certificates import make_certificates
from fleettrio.testing.proxy import Proxy
from tests.integration.broker.amqp.inbox import LIMIT_S
from tests.support.addresses import dropping_port, resolve_to


async def connect(settings: BrokerSettings) -> None:
    """Open a session and use it."""
    async with open_session(settings, 1) as session:
        assert await session.message_count("unknown") is None


async def test_tls_connects_with_a_trusted_ca_and_matching_name(adapter: None, broker: BrokerNode, vhost: str) -> None:
    await connect(BrokerSettings(uris=(broker.uri(vhost=vhost, secure=True),), ca_file=str(broker.ca_file)))


async def test_connects_past_an_address_that_drops_packets(adapter, broker, vhost, monkeypatch):
    with dropping_port() as drops:
        resolve_to(monkeypatch, drops, broker.tls_port, name="localhost")
        uris = (broker.uri(vhost=vhost, secure=True),)
        await connect(BrokerSettings(uris=uris, ca_file=str(broker.ca_file), connect_limit_s=30))


async def test_tls_rejects_an_untrusted_ca(adapter: None, broker: BrokerNode, vhost: str, tmp_path: Path) -> None:
    make_certificates(tmp_path, "localhost")
    with pytest.raises(SessionLost, match="certificate"):
        await connect(BrokerSettings(uris=(broker.uri(vhost=vhost, secure=True),), ca_file=str(tmp_path / "ca.pem")))


async def test_tls_rejects_a_host_name_mismatch(adapter: None, broker: BrokerNode, vhost: str) -> None:
    uri = broker.uri(vhost=vhost, secure=True).replace("localhost", "127.0.0.1")
    with pytest.raises(SessionLost, match=r"not valid for '127\.0\.0\.1'"):
        await connect(BrokerSettings(uris=(uri,), ca_file=str(broker.ca_file)))


async def test_missing_ca_file_is_a_config_error(adapter: None, broker: BrokerNode) -> None:
    with pytest.raises(ConfigError, match="ca_file"):
        await connect(BrokerSettings(uris=(broker.uri(secure=True),), ca_file="/nowhere/ca.pem"))


async def test_refused_login_is_reported_without_the_password(adapter: None, broker: BrokerNode) -> None:
    uri = broker.uri("guest", password="wrong-secret")
    with pytest.raises(LoginRefused, match="guest") as refused:
        await connect(BrokerSettings(uris=(uri,)))
    assert refused.value.reason == "refused-login"
    assert is_login_refused(refused.value)
    assert "broker.password_file" in refused.value.hint
    assert "wrong-secret" not in str(refused.value)


async def test_inaccessible_virtual_host_is_a_refused_login(adapter: None, broker: BrokerNode) -> None:
    with pytest.raises(LoginRefused, match="no-such-host"):
        await connect(BrokerSettings(uris=(broker.uri(vhost="no-such-host"),)))


@pytest.mark.parametrize("name", ["127.0.0.1", "localhost"])
async def test_closed_port_raises_port_refused(adapter: None, name: str) -> None:
    with Proxy(0) as proxy:
        proxy.refuse()
        with pytest.raises(PortRefused, match=f"{name}:{proxy.port}:"):
            await connect(BrokerSettings(uris=(f"amqp://guest@{name}:{proxy.port}/",)))


async def test_password_file_is_read_on_every_connect(
    adapter: None, broker: BrokerNode, vhost: str, tmp_path: Path
) -> None:
    broker.add_user("rotating", "new-password", vhost, ".*", ".*", ".*")
    file = tmp_path / "password"
    write_private(file, b"old-password\n", replace=False)
    settings = BrokerSettings(uris=(broker.uri(vhost=vhost),), user="rotating", password_file=str(file))
    with pytest.raises(LoginRefused):
        await connect(settings)
    write_private(file, b"new-password\n", replace=True)
    await connect(settings)
    await trio.Path(file).unlink()
    with pytest.raises(ConfigError, match=re.escape(str(file))):
        await connect(settings)


async def test_a_password_file_that_others_may_read_is_refused(
    adapter: None, broker: BrokerNode, tmp_path: Path
) -> None:
    file = tmp_path / "password"
    write_private(file, b"secret", replace=False)
    await trio.Path(file).chmod(0o640)
    with pytest.raises(ConfigError, match="0640"):
        await connect(BrokerSettings(uris=(broker.uri(),), user="guest", password_file=str(file)))


@pytest.mark.parametrize(
    ("uri", "problem"),
    [
        ("amqp://broker.example/fleet", "broker.example.*allow_plaintext"),
        ("amqps://broker.example/fleet?no_verify_ssl=1", r"'\?'"),
        ("amqps://user:secret@broker.example/fleet?verify=0#x", "'#'"),
        ("http://broker.example", "amqps:// .*amqp://"),
        ("amqps:///fleet", "host.*amqps://"),
        ("amqps://[bad", "URI"),
    ],
)
def test_invalid_uri_is_refused_without_being_quoted(uri: str, problem: str) -> None:
    with pytest.raises(ConfigError, match=problem) as refused:
        addresses(BrokerSettings(uris=(uri,)))
    assert "broker.uris[0]" in str(refused.value)
    assert "secret" not in str(refused.value)


def test_all_invalid_uris_are_reported_together() -> None:
    with pytest.raises(ConfigError) as refused:
        addresses(BrokerSettings(uris=("amqp://one.example", "http://two.example")))
    assert len(refused.value.problems) == 2


async def test_brokers_are_tried_in_turn_and_the_last_good_one_first(
    adapter: None, broker: BrokerNode, vhost: str
) -> None:
    async with await _silent_listener() as listener:
        silent = f"amqp://127.0.0.1:{listener.socket.getsockname()[1]}"
        settings = BrokerSettings(uris=(silent, broker.uri(vhost=vhost)), connect_limit_s=8.0)
        started = trio.current_time()
        await connect(settings)
        assert trio.current_time() - started >= 8.0
        started = trio.current_time()
        await connect(settings)
        assert trio.current_time() - started < 8.0


async def test_connecting_to_an_unresponsive_broker_times_out(adapter: None) -> None:
    async with await _silent_listener() as listener:
        uri = f"amqp://127.0.0.1:{listener.socket.getsockname()[1]}"
        with trio.fail_after(LIMIT_S), pytest.raises(SessionLost, match=r"\b0\.2 s"):
            await connect(BrokerSettings(uris=(uri,), connect_limit_s=0.2))


async def test_connecting_can_be_cancelled_at_once(adapter: None) -> None:
    async with await _silent_listener() as listener:
        uri = f"amqp://127.0.0.1:{listener.socket.getsockname()[1]}"
        started = trio.current_time()
        with trio.move_on_after(0.1) as scope:
            await connect(BrokerSettings(uris=(uri,), connect_limit_s=60))
        assert scope.cancelled_caught
        assert trio.current_time() - started < 30


async def test_connection_error_names_the_address(adapter: None) -> None:
    with Proxy(0) as proxy:
        proxy.refuse()
        with pytest.raises(SessionLost, match=rf"127\.0\.0\.1:{proxy.port}: ") as lost:
            await connect(BrokerSettings(uris=(f"amqp://127.0.0.1:{proxy.port}",)))
    assert not is_login_refused(lost.value)


async def test_session_requires_an_open_adapter(broker: BrokerNode) -> None:
    with pytest.raises(ProtocolMisuse, match="open_adapter"):
        await connect(BrokerSettings(uris=(broker.uri(),)))


async def test_adapter_can_be_reopened(broker: BrokerNode, vhost: str) -> None:
    for _ in range(2):
        async with open_adapter():
            await connect(BrokerSettings(uris=(broker.uri(vhost=vhost),)))


async def test_refused_login_is_recognised_among_other_failures(adapter: None, broker: BrokerNode) -> None:
    with Proxy(0) as proxy:
        proxy.refuse()
        uris = (f"amqp://127.0.0.1:{proxy.port}", broker.uri("guest", password="wrong-secret"))
        with pytest.raises(SessionLost) as lost:
            await connect(BrokerSettings(uris=uris))
    assert type(lost.value) is SessionLost
    assert is_login_refused(lost.value)


async def _silent_listener() -> trio.SocketListener:
    """Open a listener that leaves connections in its backlog and never responds."""
    listeners = await trio.open_tcp_listeners(0, host="127.0.0.1")
    return listeners[0]


@pytest.mark.needs_rabbitmq("stops a virtual host inside the node")
async def test_virtual_host_that_is_down_on_a_node_is_not_a_refused_login(adapter, broker, vhost):
    broker.evaluate(f'rabbit_vhost_sup_sup:stop_and_delete_vhost(<<"{vhost}">>).')
    try:
        with pytest.raises(SessionLost) as lost:
            await connect(BrokerSettings(uris=(broker.uri(vhost=vhost),)))
    finally:
        broker.evaluate(f'rabbit_vhost_sup_sup:start_vhost(<<"{vhost}">>).')
    assert not isinstance(lost.value, LoginRefused)


async def test_avoided_broker_is_tried_last():
    async def accept(address):
        return address

    settings, brokers = BrokerSettings(uris=("amqps://one.example", "amqps://two.example")), Failover()
    brokers.avoid(settings, await brokers.connect_any(settings, accept))
    assert (await brokers.connect_any(settings, accept)).host == "two.example"
