"""The writes that share a commit, such as a pull agent's reply and the acknowledgement that it implies."""

import sqlite3
from collections import defaultdict

import pytest
import trio
import trio.testing

from fleettrio.core.model import actions as do
from fleettrio.core.model import requests as ask
from fleettrio.daemon.runtime.calls import NEW_CALL, CallFailed
from fleettrio.daemon.store.statements import Statements
from tests.support.core.builders import agent
from tests.support.runtime_host import running, two_hosts, until, until_stored

LEAD = agent("lead", "alpha", takes="pull", transport="pull")


@pytest.fixture
def no_timed_commits(monkeypatch):
    """Keep a heartbeat or an earlier write's timer from committing the acknowledgement before the reply joins it."""
    monkeypatch.setattr("fleettrio.daemon.store.handoff.HOLD_S", 3600)
    monkeypatch.setattr("tests.support.runtime_host.BEAT_S", 3600)


async def offered_request(alpha, beta):
    msg_id, _ = await beta.send("lead@alpha", wants_reply=True)
    call = alpha.executor.calls.new()
    await alpha.executor.handle(ask.PullRequested(call, "s", alpha.gid("lead"), 1, True, None))
    await alpha.executor.calls.result(call)
    await until(lambda: not alpha.gateway.link.pending_count, "the end of alpha's publishes")
    (row,) = await alpha.store.lookup_inbox([(msg_id, alpha.gid("lead"))])
    return row


async def reply(host, original):
    call = host.executor.calls.new()
    request = ask.ReplyRequested(call=call, sender=original.gid, original=original, body=b"done", msg_id=host.new_id())
    await host.executor.handle(request)
    return await host.executor.calls.result(call)


def watch_commits(monkeypatch, on_commit):
    """Call `on_commit` with the new states of the messages in each commit."""
    add, run, states = Statements.add, Statements.run, defaultdict(list)

    def collect(self, transaction):
        rows = [action.row for action in transaction.actions if isinstance(action, do.RecordInbox | do.RecordSent)]
        states[self].extend((str(row.kind), str(row.state)) for row in rows)
        add(self, transaction)

    monkeypatch.setattr(Statements, "add", collect)
    monkeypatch.setattr(Statements, "run", lambda self, connection: on_commit(states[self]) or run(self, connection))


@pytest.mark.usefixtures("no_timed_commits")
async def test_reply_follows_the_acknowledgement_in_one_commit(tmp_path, memory, monkeypatch):
    async with two_hosts(tmp_path, memory) as (alpha, beta):
        original, commits = await offered_request(alpha, beta), []
        watch_commits(monkeypatch, commits.append)
        await reply(alpha, original)
        (shared,) = [states for states in commits if ("REPLY", "accepted") in states]
        assert shared[-2:] == [("SEND", "drained"), ("REPLY", "accepted")]


@pytest.mark.usefixtures("no_timed_commits")
async def test_failed_commit_sends_no_reply_and_keeps_the_request(tmp_path, memory, monkeypatch):
    def fail(states):
        if ("SEND", "drained") in states:
            error = sqlite3.OperationalError("database or disk is full")
            error.sqlite_errorcode = sqlite3.SQLITE_FULL
            raise error

    monkeypatch.setattr("fleettrio.core.store_failure.PROBE_S", 0.2)
    async with two_hosts(tmp_path, memory) as (alpha, beta):
        original, published = await offered_request(alpha, beta), len(memory.published)
        with monkeypatch.context() as patch:
            watch_commits(patch, fail)
            with pytest.raises(CallFailed) as failed:
                await reply(alpha, original)
        assert failed.value.reason == "store"
        assert [each for each in memory.published[published:] if each.exchange == "fleet.msg"] == []
        assert alpha.gateway.ledger.get(original.key).state == "offered"
        await until(lambda: not alpha.gateway.store_error and alpha.link == "up", "the recovery")
        await reply(alpha, original)
        await until_stored(lambda: beta.is_sent_state(original.msg_id, original.gid, "drained"), "the receipt")


async def send_task(alpha, beta):
    members, clock = beta.gateway.pools.members, beta.executor.clock
    await until(lambda: members.free(["lead@alpha"], beta.gid("human"), clock.now()), "a free member")
    msg_id, _ = await beta.send("lead@alpha", any=True, wants_reply=True)
    return beta, (msg_id, alpha.gid("lead"))


async def report_result(alpha, beta):
    task = await offered_request(alpha, beta)
    result = ask.WorkResult(task, alpha.new_id(), b"do it", "")
    await alpha.executor.request(ask.WorkReported(NEW_CALL, "s", task.gid, 1, (result,), ()))
    return alpha, (result.msg_id, task.sender)


@pytest.mark.parametrize(("send", "kind"), [(send_task, "SEND"), (report_result, "REPLY")])
async def test_task_or_result_is_stored_once_with_the_hash_that_is_published(tmp_path, memory, monkeypatch, send, kind):
    async with two_hosts(tmp_path, memory) as (alpha, beta):
        commits = []
        watch_commits(monkeypatch, commits.append)
        host, key = await send(alpha, beta)
        await until(lambda: host.gateway.outbox.get(key).state == "held", "the receipt")
        stored = await host.store.sent(*key)
        assert sum((kind, "accepted") in states for states in commits) == 1
        assert stored.wire_leaf == host.gateway.outbox.get(key).wire_leaf
        assert (stored.is_encrypted, stored.owes, await host.store.sent_body(stored)) == (True, "", b"do it")


@pytest.mark.usefixtures("no_timed_commits")
async def test_background_acknowledgement_is_confirmed_by_the_next_commit(tmp_path, memory, monkeypatch):
    monkeypatch.setattr("fleettrio.daemon.store.handoff.LINGER_S", 60)
    async with running("alpha", tmp_path, memory, [LEAD], connected=False) as host, trio.open_nursery() as nursery:
        row, commits = await offered_request(host, host), []
        watch_commits(monkeypatch, commits.append)
        nursery.start_soon(host.executor.request, ask.Acknowledged(NEW_CALL, row.gid, (row.msg_id,), is_urgent=False))
        await trio.testing.wait_all_tasks_blocked()
        assert nursery.child_tasks
        await host.send("lead@alpha")
        assert {("SEND", "drained"), ("SEND", "confirmed")} <= set(commits[0])


async def test_background_acknowledgement_is_committed_although_nothing_follows(tmp_path, memory):
    async with running("alpha", tmp_path, memory, [LEAD], connected=False) as host:
        row = await offered_request(host, host)
        await host.executor.request(ask.Acknowledged(NEW_CALL, row.gid, (row.msg_id,), is_urgent=False))
        assert await host.is_state(row.msg_id, "lead", "drained")
