"""A failure in a connection that is closing stays inside the adapter."""

import asyncio
import gc
import subprocess
import sys
from pathlib import Path

import pytest
import trio
from aiormq.connection import Connection

from fleettrio.config.broker import BrokerSettings
from fleettrio.daemon.broker import amqp
from fleettrio.daemon.broker.port import PublishStatus
from fleettrio.daemon.broker.streams import Streams
from fleettrio.errors import SessionLost
from fleettrio.testing.hosts import clean_environment
from fleettrio.testing.proxy import Proxy
from tests.integration.broker.amqp.inbox import LIMIT_S, message, next_result


def test_tls_connections_dropped_while_closing_close_without_an_error(broker, vhost):
    program = Path(__file__).with_name("drop_while_closing.py")
    command = [sys.executable, "-P", program, broker.uri(vhost=vhost, secure=True), broker.ca_file]
    done = subprocess.run(command, env=clean_environment(), capture_output=True, text=True, timeout=300)
    assert (done.returncode, done.stdout + done.stderr) == (0, "")


async def test_error_while_closing_hides_no_cause_and_loses_no_result(adapter, broker, vhost, settings, monkeypatch):
    def fail(_streams):
        raise AttributeError

    monkeypatch.setattr(Streams, "abort", fail)
    with Proxy(broker.port) as proxy:
        uri = broker.uri(vhost=vhost).replace(f":{broker.port}/", f":{proxy.port}/")

        async def lose_a_publish():
            async with amqp.open_session(BrokerSettings(uris=(uri,), fast_lane=settings.fast_lane), 1) as session:
                sessions.append(session)
                proxy.black_hole()
                session.publish([message(exchange="amq.topic", mandatory=False)])
                proxy.cut()
                await session.run_until_lost()

        sessions = []
        with trio.fail_after(LIMIT_S), pytest.raises(SessionLost):
            await lose_a_publish()
    assert (await next_result(sessions[0])).status is PublishStatus.UNKNOWN


async def test_call_on_a_connection_that_ends_with_any_error_raises_session_lost(session):
    link = session._consuming

    async def close_during_the_call():
        await link._connection.close(AttributeError())
        raise AttributeError  # aiormq raises the connection's error in each pending call

    with pytest.raises(SessionLost):
        await link.call("a call", close_during_the_call())


async def test_any_error_during_the_handshake_raises_session_lost(adapter, settings, monkeypatch):
    async def fail(*_, **__):
        raise AttributeError

    monkeypatch.setattr(Connection, "_rpc", fail)
    with pytest.raises(SessionLost):
        async with amqp.open_session(settings, 1):
            pass


async def test_error_of_an_abandoned_library_task_or_callback_is_only_logged(caplog):
    async with amqp.open_loop() as loop:
        loop.create_future().set_exception(ConnectionResetError())
        loop.call_soon(asyncio.Transport().close)  # raises NotImplementedError
        gc.collect()
        await amqp._run_on_loop(loop, asyncio.sleep(0.01), limit_s=LIMIT_S, shield=True)
    assert {record.exc_info[0] for record in caplog.records} == {ConnectionResetError, NotImplementedError}
    caplog.clear()
