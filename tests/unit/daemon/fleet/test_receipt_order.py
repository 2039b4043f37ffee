"""A receipt leaves only after the outcome that it reports is on disk."""

import threading

import trio
import trio.testing

from fleettrio.core.model.actions import Publish, RecordInbox
from fleettrio.core.model.events import PublishSettled
from fleettrio.daemon.store.statements import Statements
from fleettrio.wire.bodies import Outcome
from tests.support.runtime_host import LIMIT_S, two_hosts, until, until_stored


async def test_confirm_of_an_earlier_receipt_does_not_release_an_uncommitted_outcome(tmp_path, memory, monkeypatch):
    """After a crash the message would be queued again, although its sender was told that it had ended."""
    may_confirm, may_commit, is_committing = trio.Event(), threading.Event(), threading.Event()
    async with two_hosts(tmp_path, memory) as (alpha, beta):
        handle, add, dispatch, receipts = alpha.executor.handle, Statements.add, alpha.executor.dispatch, []

        async def confirm_late(*events):
            if any(isinstance(event, PublishSettled) for event in events):
                await may_confirm.wait()
            await handle(*events)

        def commit_late(self, transaction):
            if any(isinstance(action, RecordInbox) and action.row.state == "expired" for action in transaction.actions):
                is_committing.set()
                assert may_commit.wait(LIMIT_S)
            add(self, transaction)

        def observe(action):
            if isinstance(action, Publish) and action.envelope.kind == "OUTCOME":
                receipts.append(action)
            return dispatch(action)

        monkeypatch.setattr(alpha.executor, "handle", confirm_late)
        monkeypatch.setattr(alpha.executor, "dispatch", observe)
        monkeypatch.setattr(Statements, "add", commit_late)
        try:
            msg_id, _ = await beta.send("lead@alpha", expires_in_ms=2000)
            await until(is_committing.is_set, "the commit of the expiry")
            may_confirm.set()
            await trio.testing.wait_all_tasks_blocked()
            assert {fate.state for receipt in receipts for fate in Outcome.from_bytes(receipt.body).fates} <= {"held"}
        finally:
            may_confirm.set()
            may_commit.set()
        await until_stored(lambda: beta.is_sent_state(msg_id, alpha.gid("lead"), "expired"), "the outcome")
