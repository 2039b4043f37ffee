"""A tunnel's sockets and endings, over a wire in memory."""

import contextlib
import random
import stat

import pytest
import trio
import trio.testing

from fleettrio._util import locations
from fleettrio.errors import ConfigError
from fleettrio.ssh.frames import Frame, FrameKind
from fleettrio.ssh.multiplexer import CREDIT, MAX_STREAMS
from fleettrio.ssh.tunnel import KEEP_ALIVE_S, SILENCE_S, run_tunnel
from fleettrio.testing.ports import held_port
from tests.support.ssh.tunnels import End, tunnel

BROKERS_HELLO = Frame(FrameKind.HELLO, value=1).to_bytes()


@pytest.fixture
def path(tmp_path):
    return tmp_path / "broker.sock"


@pytest.fixture
async def broker():
    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    async with listener:
        yield listener


def port_of(listener):
    return lambda: listener.socket.getsockname()[1]


async def dial(path):
    with locations.SocketAddress(path) as address:
        return await trio.open_unix_socket(address)


async def read_all(stream):
    return b"".join([piece async for piece in stream])


@pytest.mark.parametrize("is_upload", [True, False])
async def test_everything_written_before_a_close_arrives(path, broker, is_upload):
    data = random.Random(1).randbytes(CREDIT + 500_000)
    async with tunnel(path, port_of(broker)), await dial(path) as client, await broker.accept() as server:
        source, sink = (client, server) if is_upload else (server, client)

        async def write():
            async with source:
                await source.send_all(data)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(write)
            assert await read_all(sink) == data


async def test_a_connection_that_is_not_read_stops_only_itself(path, broker, nursery):
    async def flood():
        with contextlib.suppress(trio.ClosedResourceError, trio.BrokenResourceError):
            await flooding.send_all(bytes(3 * CREDIT))

    async with tunnel(path, port_of(broker)), await dial(path), await broker.accept() as flooding:
        nursery.start_soon(flood)
        await trio.testing.wait_all_tasks_blocked(0.01)
        async with await dial(path) as client, await broker.accept() as server:
            await server.send_all(b"pong")
            assert await client.receive_some() == b"pong"


async def test_a_connection_beyond_the_limit_waits_for_a_free_stream(path, broker):
    async with tunnel(path, port_of(broker)), contextlib.AsyncExitStack() as stack:
        clients = [await stack.enter_async_context(await dial(path)) for _ in range(MAX_STREAMS + 1)]
        for _ in range(MAX_STREAMS):
            await stack.enter_async_context(await broker.accept())
        await clients[-1].send_all(b"last")
        await clients[0].aclose()
        async with await broker.accept() as server:
            assert await server.receive_some() == b"last"


async def test_a_refused_port_ends_only_that_connection(path, broker):
    with held_port() as closed:
        ports = iter([closed.getsockname()[1], port_of(broker)()])
        async with tunnel(path, lambda: next(ports)) as ends:
            async with await dial(path) as refused:
                assert await read_all(refused) == b""
            async with await dial(path), await broker.accept():
                assert [end.ending for end in ends] == [None, None]


async def test_a_broker_without_settings_fails_the_tunnel(path):
    def port():
        raise ConfigError(["no settings"])

    async with tunnel(path, port) as (member, owner), await dial(path) as client:
        assert await read_all(client) == b""
        assert [await owner.reason(), await member.reason()] == ["failed", "closed"]


@pytest.mark.parametrize("has_proc", [True, False])
async def test_the_socket_is_private_and_may_have_a_long_path(tmp_path, broker, monkeypatch, has_proc):
    if not has_proc:  # as on macOS
        monkeypatch.setattr(locations, "_DESCRIPTORS", str(tmp_path / "none"))
    (folder := tmp_path / ("long" * 30)).mkdir()
    async with tunnel(folder / "broker.sock", port_of(broker)):
        (path,) = folder.iterdir()
        assert stat.S_IMODE(path.stat().st_mode) == 0o600
        async with await dial(path), await broker.accept():
            pass


async def test_a_newer_tunnel_takes_the_socket_over(path, broker, mock_clock):
    async with tunnel(path, lambda: 0) as (old, _), tunnel(path, port_of(broker)) as (new, _):
        mock_clock.jump(KEEP_ALIVE_S)
        assert await old.reason() == "replaced"
        async with await dial(path), await broker.accept():
            assert new.ending is None


async def test_a_deleted_socket_fails_the_tunnel(path, autojump_clock):
    async with tunnel(path, lambda: 0) as (member, _):
        path.unlink()
        assert await member.reason() == "failed"


@pytest.mark.parametrize("name", ["missing/broker.sock", "folder"])
async def test_a_socket_that_cannot_be_made_fails_the_tunnel_before_it_is_up(tmp_path, name, nursery):
    (tmp_path / "folder").mkdir()
    here, there = trio.testing.memory_stream_pair()
    member, owner = End(nursery, here, tmp_path / name), End(nursery, there, lambda: 0)
    assert [await member.reason(), await owner.reason()] == ["failed", "closed"]
    assert name in member.ending.detail
    assert not member.up.is_set()
    assert not owner.up.is_set()
    assert [each.name for each in tmp_path.iterdir()] == ["folder"]


async def test_two_members_fail(path, nursery):
    here, there = trio.testing.memory_stream_pair()
    await there.send_all(Frame(FrameKind.HELLO).to_bytes())
    assert await End(nursery, here, path).reason() == "failed"


@pytest.mark.parametrize("noise", [b"Welcome to box\n", BROKERS_HELLO + b"\x1b[2J\x1b[31mnoise", BROKERS_HELLO * 2])
async def test_a_malformed_stream_ends_that_tunnel_only(path, broker, noise):
    async with tunnel(path, port_of(broker)):
        here, there = trio.testing.memory_stream_pair()
        await there.send_all(noise)
        ending = await run_tunnel(here, path, pytest.fail)
        assert (ending.reason, ending.detail.isprintable()) == ("malformed", True)
        async with await dial(path), await broker.accept():
            pass


async def test_the_end_of_the_wire_closes_the_connections_and_the_socket(path, broker):
    async with tunnel(path, port_of(broker)) as (member, owner):
        async with await dial(path) as client, await broker.accept() as server:
            await owner.wire.aclose()
            assert [await member.reason(), await owner.reason()] == ["closed", "closed"]
            assert [await read_all(client), await read_all(server)] == [b"", b""]
        with pytest.raises(ConnectionRefusedError):
            await dial(path)


async def test_an_idle_tunnel_stays_up(path, autojump_clock):
    async with tunnel(path, lambda: 0) as ends:
        await trio.sleep(5 * SILENCE_S)
        assert [end.ending for end in ends] == [None, None]


async def test_silence_ends_a_tunnel_whose_writes_block(path, autojump_clock):
    here, there = trio.testing.lockstep_stream_pair()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(there.send_all, BROKERS_HELLO)
        assert (await run_tunnel(here, path, pytest.fail)).reason == "silent"
    assert trio.current_time() == SILENCE_S


async def test_a_stall_of_this_process_is_not_silence(path, mock_clock):
    async with tunnel(path, lambda: 0) as ends:
        for _ in range(10):
            mock_clock.jump(10 * SILENCE_S)
            await trio.testing.wait_all_tasks_blocked()
        assert [end.ending for end in ends] == [None, None]
