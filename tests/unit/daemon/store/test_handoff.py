"""Small commits block the Trio thread only briefly, only while the disk is quick, and never run on it."""

import functools
import queue
import sqlite3
import threading
import time

import pytest
import trio
import trio.testing

from fleettrio.daemon.store import handoff, open_store
from fleettrio.errors import StoreError
from tests.unit.daemon.store.rows import NOW, commit

TIMEOUT_S = 60


class Disk:
    """Records the threads that write, and holds back commits while `is_working` is clear."""

    def __init__(self):
        self.is_working, self.threads = threading.Event(), set()
        self.is_working.set()


@pytest.fixture
def disk(monkeypatch):
    disk = Disk()

    class Connection(sqlite3.Connection):
        def execute(self, sql, *values):
            if sql == "COMMIT" or "wal_checkpoint" in sql:
                disk.threads.add(threading.current_thread())
                assert disk.is_working.wait(TIMEOUT_S)
            return super().execute(sql, *values)

    monkeypatch.setattr(sqlite3, "connect", functools.partial(sqlite3.connect, factory=Connection))
    monkeypatch.setattr(handoff, "QUICK_S", TIMEOUT_S)
    return disk


@pytest.fixture
def blocks(monkeypatch):
    """Make every block end with its commit, and return the list of the groups that ended one."""
    groups, finish = [], handoff.Handoff.finish

    def observe(self, group, *seconds):
        groups.extend([group] * len(self._blocked))
        finish(self, group, *seconds)

    monkeypatch.setattr(handoff, "BLOCK_S", TIMEOUT_S)
    monkeypatch.setattr(handoff.Handoff, "finish", observe)
    return groups


async def test_tasks_that_are_ready_together_share_a_blocking_commit(path, disk, blocks):
    async def write(number):
        assert await store.submit([commit(number)], NOW).failure() is None

    async with open_store(path) as store:
        async with trio.open_nursery() as nursery:
            for number in range(5):
                nursery.start_soon(write, number)
        assert ([len(group) for group in blocks], store.commits) == ([5], 1)
    assert threading.current_thread() not in disk.threads


async def test_group_is_not_split_although_the_writer_preempts_the_trio_thread(path, monkeypatch):
    class PreemptingQueue(queue.SimpleQueue):
        def put(self, item):
            super().put(item)
            time.sleep(0.02)

    monkeypatch.setattr(queue, "SimpleQueue", PreemptingQueue)
    async with open_store(path) as store:
        for ticket in [store.submit([commit(number)], NOW) for number in range(5)]:
            await ticket.done()
        assert store.commits == 1


async def test_large_group_does_not_block(path, disk, blocks):
    async with open_store(path) as store:
        await store.submit([commit(number) for number in range(handoff.SMALL_GROUP + 1)], NOW).done()
    assert blocks == []


async def test_blocking_stops_after_a_slow_commit_and_resumes_after_a_quick_one(path, disk, blocks, monkeypatch):
    has_blocked = []
    async with open_store(path) as store:
        for number, quick_s in enumerate((0, 0, TIMEOUT_S, TIMEOUT_S)):
            monkeypatch.setattr(handoff, "QUICK_S", quick_s)
            await store.submit([commit(number)], NOW).done()
            has_blocked.append(bool(blocks and blocks.pop()))
    assert has_blocked == [True, False, False, True]


async def test_other_tasks_run_while_a_commit_hangs(path, disk):
    async with open_store(path) as store, trio.open_nursery() as nursery:
        disk.is_working.clear()
        ticket = store.submit([commit(1)], NOW)
        nursery.start_soon(ticket.done)
        await trio.testing.wait_all_tasks_blocked()
        assert not ticket.is_done
        assert await store.find("abcd") == ([], [])
        disk.is_working.set()
        assert await ticket.failure() is None


async def test_commit_that_hangs_past_the_limit_raises_even_if_cancelled(path, disk, monkeypatch):
    monkeypatch.setattr(handoff, "COMMIT_LIMIT_S", 0.05)
    async with open_store(path) as store:
        disk.is_working.clear()
        with trio.CancelScope() as scope, pytest.raises(StoreError):  # noqa: PT012
            scope.cancel()
            await store.submit([commit(1)], NOW).failure()
        disk.is_working.set()


@pytest.mark.parametrize("may_wait", [False, True])
async def test_transaction_is_committed_although_no_task_waits_for_it(store, may_wait):
    ticket = store.submit([commit(1)], NOW, may_wait=may_wait)
    with trio.fail_after(TIMEOUT_S):
        await ticket._event.wait()
    assert store.commits == 1


async def test_every_waiter_is_woken_when_blocks_end_as_their_commits_do(path, disk, monkeypatch):
    async with open_store(path) as store:
        for number in range(200):
            monkeypatch.setattr(handoff, "BLOCK_S", number * 5e-6)
            assert await store.submit([commit(number)], NOW).failure() is None
        assert store.commits == 200
