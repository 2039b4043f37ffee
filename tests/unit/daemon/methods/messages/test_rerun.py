"""`rerun_failed` moves a key from failed messages to new ones, once. `attempts` and `fresh` reach the core."""

import msgspec
import pytest

from fleettrio import schema
from fleettrio.core.model.events import SshLink, SshLinksChanged
from fleettrio.core.model.requests import AttachRequested
from fleettrio.core.model.rows import Answer, SentState
from fleettrio.core.outbound.stored_send import load_request, restore_send
from fleettrio.daemon.methods.messages.inspect import InspectMethods
from fleettrio.daemon.socket.auth.callers import Caller
from fleettrio.daemon.socket.service import Connection
from fleettrio.daemon.views.reruns import may_rerun
from fleettrio.daemon.views.status_text import sent_status_text
from tests.support.broker_model.session import MemoryBroker
from tests.support.core.builders import World, agent
from tests.support.runtime_host import running, two_hosts

AGENTS = [agent("worker", "alpha", takes="pull", transport="pull")]
ENDED = {"state": SentState.INJECTED, "answer": Answer.ENDED}


@pytest.fixture
def alpha():
    (alpha,) = World("alpha").hosts
    alpha.run(AttachRequested(alpha.call(), agent("worker", "alpha")))
    return alpha


async def send_many(shell, *sends):
    caller, sending = Caller(shell.gid("human"), "human", True), InspectMethods(shell.executor).sending
    return (await sending.send_many(schema.SendMany(list(sends)), caller, Connection(pid=1, uid=0))).results


def row_of(host, msg_id):
    (row,) = [row for row in host.outbox.values() if row.msg_id == msg_id]
    return row


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({"state": SentState.FAILED, "reason": "inbox-full"}, True),
        ({"state": SentState.EXPIRED}, True),
        *(({**ENDED, "reason": why}, True) for why in ("error", "session-ended", "login", "recipient-gone")),
        ({**ENDED, "state": SentState.DRAINED, "reason": "worker-failed"}, True),
        *(({**ENDED, "reason": why}, False) for why in ("", "interrupted", "still-running", "reply-failed")),
        *(({**ENDED, "reason": why}, False) for why in ("ledger-lost", "host-revoked")),
        ({**ENDED, "reason": "error", "answered_by": "a late reply"}, False),
        ({"state": SentState.UNCONFIRMED, "answer": Answer.ENDED, "reason": "session-ended"}, False),
        ({"state": SentState.FAILED, "reason": "ledger-lost"}, False),
        *(({"state": state}, False) for state in (SentState.RECALLED, SentState.UNKNOWN, SentState.INJECTED)),
    ],
)
def test_only_a_message_without_live_work_is_sent_again(alpha, fields, expected):
    assert may_rerun(msgspec.structs.replace(row_of(alpha, alpha.send("worker")), **fields)) is expected


@pytest.mark.parametrize("fields", [{}, {"any": True}])
def test_of_two_reruns_that_read_the_same_rows_only_the_first_sends(alpha, fields):
    known = (row_of(alpha, alpha.send("worker", key="k", **fields)),)
    known = (alpha.gateway.outbox.latest(known[0]),)
    first, second = (alpha.send("worker", key="k", known=known, replaces=known, **fields) for _ in range(2))
    assert {row.msg_id for row in alpha.outbox.values()} & {first, second} == {first}
    assert alpha.keys[alpha.gid("human"), "k"] == (first,)


def test_message_that_has_changed_since_it_was_read_is_not_replaced(alpha):
    row = row_of(alpha, alpha.send("worker", key="k"))
    failed = (msgspec.structs.replace(row, state=SentState.FAILED),)
    alpha.send("worker", key="k", known=failed, replaces=failed)
    assert alpha.keys[alpha.gid("human"), "k"] == (row.msg_id,)


def test_rerun_has_its_own_reminder(alpha):
    known = (alpha.gateway.outbox.latest(row_of(alpha, alpha.send("worker", key="k"))),)
    again = alpha.send("worker", key="k", known=known, replaces=known, remind_ms=1_000)
    assert [job.id for job in alpha.gateway.scheduler] == [again]


@pytest.mark.parametrize(
    "fields",
    [
        {"attempts": 2},
        {"attempts": 2, "any": True, "wants_reply": False},
        {"fresh": True, "when": "now"},
        {"rerun_failed": True},
    ],
)
async def test_option_that_could_have_no_effect_is_refused(tmp_path, fields):
    async with running("alpha", tmp_path, MemoryBroker(), AGENTS, connected=False) as shell:
        (sent,) = await send_many(shell, schema.Send(to=["worker"], body=b"x", **fields))
    assert (sent.error.reason, sent.error.exit_code) == ("usage", 2)


async def test_scheduled_task_keeps_its_attempts(tmp_path):
    async with running("alpha", tmp_path, MemoryBroker(), AGENTS, connected=False) as shell:
        await send_many(shell, schema.Send(to=["worker"], body=b"x", any=True, attempts=3, after_s=60))
        (job,) = shell.gateway.scheduler
        assert restore_send(job, load_request(job.request), shell.executor.clock.now()).attempts == 3


@pytest.mark.parametrize("reason", ["broker-rebuilt", "refused: undecryptable"])
@pytest.mark.parametrize("pool", ["", "role:worker"])
def test_status_advises_a_retry_only_where_that_is_accepted(alpha, pool, reason):
    row = msgspec.structs.replace(row_of(alpha, alpha.send("worker")), state=SentState.FAILED, reason=reason, pool=pool)
    text = sent_status_text(row, "worker", alpha.gateway, row.ts)
    assert ("--retry" in text, "--rerun-failed" in text) == (not pool, bool(pool))


async def test_batch_for_a_pool_behind_this_hosts_link_warns_once(tmp_path):
    async def warned(to, **fields):
        results = await send_many(alpha, *[schema.Send(to=[to], body=b"x", **fields)] * 2)
        return [any("fleettrio run" in warning for warning in result.warnings) for result in results]

    async with two_hosts(tmp_path, MemoryBroker()) as (alpha, _):
        assert await warned("worker", any=True) == [False, False]
        alpha.gateway.ssh.members.add("alpha")
        await alpha.executor.handle(SshLinksChanged((SshLink("beta", "beta", "up"),)))
        assert await warned("worker", any=True) == [False, True]
        assert await warned("worker") == await warned("lead", any=True) == [False, False]
