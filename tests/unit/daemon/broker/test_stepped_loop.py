"""The stepped loop wakes for every source of work, sleeps otherwise, and shuts down after its users."""

import asyncio
import contextlib
import signal
import socket
import subprocess
import sys
import threading

import pytest
import trio
import trio.testing

from fleettrio.daemon.broker import amqp
from fleettrio.daemon.broker.stepped_loop import open_loop
from fleettrio.wire.headers import table_size

LIMIT_S = 60


@contextlib.asynccontextmanager
async def idle_loop():
    with trio.fail_after(LIMIT_S):
        async with open_loop() as loop:
            await trio.testing.wait_all_tasks_blocked()  # returns only if the loop does not spin
            yield loop


async def result_of(loop, coroutine):
    return await amqp._run_on_loop(loop, coroutine, limit_s=LIMIT_S, shield=True)


async def test_callbacks_from_trio_run_in_order_in_the_same_thread():
    seen, done = [], trio.Event()
    async with idle_loop() as loop:
        for number in range(100):
            loop.call_soon(lambda number=number: seen.append((number, threading.get_ident())))
            if number % 7 == 0:
                await trio.lowlevel.checkpoint()
        loop.call_soon(done.set)
        await done.wait()
    assert seen == [(number, threading.get_ident()) for number in range(100)]


async def test_earlier_timer_shortens_the_wait():
    done = trio.Event()
    async with idle_loop() as loop:
        loop.call_later(10 * LIMIT_S, done.set)
        await trio.testing.wait_all_tasks_blocked()
        loop.call_later(0.01, done.set)
        await done.wait()


async def test_socket_registered_while_the_loop_sleeps_wakes_it():
    done = trio.Event()
    ours, theirs = socket.socketpair()
    with ours, theirs:
        async with idle_loop() as loop:
            loop.add_reader(ours, lambda: (ours.recv(1), done.set()))
            theirs.send(b"x")
            await done.wait()


async def test_no_wake_up_from_another_thread_is_lost():
    def call_repeatedly(loop):
        for _ in range(500):
            called = threading.Event()
            loop.call_soon_threadsafe(lambda: None)
            loop.call_soon_threadsafe(called.set)
            assert called.wait(LIMIT_S)

    async with idle_loop() as loop:
        await trio.to_thread.run_sync(call_repeatedly, loop)


async def test_busy_loop_does_not_starve_trio_and_its_tasks_end_on_exit():
    async def spin():
        try:
            while True:  # noqa: ASYNC110 - spinning is the point
                await asyncio.sleep(0)
        finally:
            await asyncio.sleep(0.01)

    async with idle_loop() as loop:
        task = loop.create_task(spin())
        await trio.sleep(0.01)
    assert task.cancelled()
    assert loop.is_closed()


async def test_loop_serves_the_clean_up_of_a_cancelled_user():
    with trio.CancelScope() as scope:
        async with idle_loop() as loop:
            scope.cancel()
            assert await result_of(loop, asyncio.sleep(0.01, "closed")) == "closed"
    assert loop.is_closed()


async def test_error_in_our_callback_is_raised_after_the_clean_up_and_another_is_not():
    async def use():
        async with idle_loop() as loop:
            loop.call_soon(int, "a library's error")
            await trio.testing.wait_all_tasks_blocked()
            loop.call_soon(table_size, None)
            try:
                await trio.sleep_forever()
            finally:
                results.append(await result_of(loop, asyncio.sleep(0, "closed")))

    results = []
    with pytest.RaisesGroup(AttributeError):
        await use()
    assert results == ["closed"]


def test_interrupt_in_a_callback_reaches_the_main_task_and_leaves_the_loop_running():
    async def interrupted():
        async with idle_loop() as loop:
            loop.call_soon(signal.raise_signal, signal.SIGINT)
            with pytest.raises(KeyboardInterrupt):
                await trio.sleep_forever()
            return await result_of(loop, asyncio.sleep(0, "closed"))

    assert trio.run(interrupted) == "closed"


def test_only_the_adapter_imports_the_amqp_libraries():
    code = """
import importlib, pkgutil, sys
from fleettrio.daemon import broker
adapter = {"amqp", "library_compat", "standard_path", "stepped_loop", "streams"}
for name in {module.name for module in pkgutil.iter_modules(broker.__path__)} - adapter:
    importlib.import_module(f"fleettrio.daemon.broker.{name}")
import fleettrio.cli.admin.broker, fleettrio.daemon.fleet.supervisor, fleettrio.daemon.regions.service
assert not {"aio_pika", "aiormq", "pamqp"} & set(sys.modules)
"""
    subprocess.run([sys.executable, "-c", code], check=True)
