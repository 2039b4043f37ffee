"""Messages carry a worktree snapshot, which is checked for drift at each delivery attempt."""

import msgspec
import pytest

from fleettrio.core.model import actions as do
from fleettrio.core.model import events as ev
from fleettrio.core.model import requests as ask
from fleettrio.core.model.calls import Offered, WaitResult
from fleettrio.wire.causal import Causal, read_causal
from tests.support.core.builders import FULL, Host, World, summarise
from tests.support.core.drift import HEAD, INFORMATIONAL, MOVED, NOTE, REPO, SNAPSHOT, STALE, pair_with_worktrees
from tests.support.core.messages import send_task, signed_send


def causal_of(publish: do.Publish) -> Causal | None:
    return read_causal(publish.envelope.causal)


def send_to_lead(world: World, sender: Host, body: bytes = b"look", **fields: object) -> object:
    msg_id = sender.send("lead@alpha", sender="worker", body=body, **fields)
    world.settle()
    return msg_id


# --- the snapshot in the envelope


def test_message_carries_head_announced_by_recipient() -> None:
    _, alpha, _ = pair_with_worktrees()
    alpha.send("worker@beta", worktree=SNAPSHOT, on_stale="drop")
    (publish,) = alpha.pop_publishes()
    assert causal_of(publish) == Causal(repo=REPO, head=HEAD, paths=SNAPSHOT.paths, fingerprints=SNAPSHOT.fingerprints)
    assert publish.envelope.on_stale == "drop"


def test_shared_worktree_uses_senders_head() -> None:
    _, alpha, _ = pair_with_worktrees()
    alpha.send("worker@beta", worktree=SNAPSHOT, shared=frozenset({alpha.gateway.roster.by_name("lead").gid}))  # type: ignore[union-attr]
    (publish,) = alpha.pop_publishes()
    assert (causal_of(publish) or Causal(repo="")).head == HEAD  # the worker does not share the worktree
    msg_id = alpha.send("lead", worktree=SNAPSHOT, shared=frozenset({alpha.gid("lead")}))
    assert alpha.row(msg_id, "lead").has_causal


def test_no_snapshot_is_sent_to_agent_in_another_repository() -> None:
    _, alpha, _ = pair_with_worktrees()
    alpha.send("worker@beta", worktree=msgspec.structs.replace(SNAPSHOT, repo="e" * 40), on_stale="drop")
    (publish,) = alpha.pop_publishes()
    assert (publish.envelope.causal, publish.envelope.on_stale) == (None, None)


@pytest.mark.parametrize("announced", ["", "not a commit", "--upload-pack=x"])
def test_invalid_announced_head_is_not_echoed(announced: str) -> None:
    world, alpha, beta = pair_with_worktrees()
    beta.run(ev.TreeMoved(beta.gid("worker"), REPO, announced))
    beta.wait(1)
    world.settle()
    alpha.send("worker@beta", worktree=SNAPSHOT)
    (publish,) = alpha.pop_publishes()
    assert (causal_of(publish) or Causal(repo="", head="?")).head == ""


def test_head_is_announced_only_when_it_changes() -> None:
    world, alpha, beta = pair_with_worktrees()
    gid = beta.gid("worker")
    assert summarise(beta.run(ev.TreeMoved(gid, REPO, HEAD))) == []
    assert summarise(beta.run(ev.TreeMoved(gid, REPO, MOVED))) == ["agent worker idle"]
    assert summarise(beta.wait(1)) == ["publish PRESENCE agent"]
    world.settle()
    assert alpha.gateway.roster.repo_and_head(gid) == (REPO, MOVED)


# --- push


def test_drift_note_reaches_recipient_and_sender() -> None:
    world, alpha, beta = pair_with_worktrees()
    msg_id, _ = send_task(alpha, beta, worktree=SNAPSHOT)
    beta.ready(msg_id, "worker", STALE)
    assert beta.row(msg_id, "worker").stale == NOTE
    beta.finish_write(msg_id, "worker")
    world.settle()
    assert (alpha.sent_state(msg_id), alpha.sent(msg_id).stale) == ("injected", NOTE)


def test_batched_receipt_includes_drift_note() -> None:
    world, alpha, beta = pair_with_worktrees()
    first, _ = send_task(alpha, beta, worktree=SNAPSHOT)
    second, _ = send_task(alpha, beta)
    beta.run(ev.SessionClosed(1, "lost"))
    beta.ready(first, "worker", STALE)
    beta.finish_write(first, "worker")
    beta.inject(second, "worker")
    beta.open()
    assert [p.envelope.kind for p in beta.out if p.envelope.kind == "OUTCOME"] == ["OUTCOME"]
    world.settle()
    assert (alpha.sent(first).stale, alpha.sent(second).stale) == (NOTE, "")


def test_drift_note_is_kept_when_reply_overtakes_receipt() -> None:
    world, alpha, beta = pair_with_worktrees()
    msg_id, _ = send_task(alpha, beta, worktree=SNAPSHOT, sender="lead")
    beta.ready(msg_id, "worker", STALE)
    beta.finish_write(msg_id, "worker")
    (injected,) = [p for p in beta.pop_publishes() if p.envelope.kind == "INJECTED"]
    beta.reply(msg_id, "worker")
    world.settle()
    assert alpha.sent(msg_id).answered_by
    world.route(beta, injected)
    assert alpha.sent(msg_id).stale == NOTE


def test_on_stale_drop_fails_message_and_delivers_the_next() -> None:
    world, alpha, beta = pair_with_worktrees()
    msg_id, _ = send_task(alpha, beta, worktree=SNAPSHOT, on_stale="drop")
    after, _ = send_task(alpha, beta)
    assert summarise(beta.ready(msg_id, "worker", STALE)) == [
        "record failed(stale-dropped) owed",
        "reserve",
        "publish FAILED alpha",
    ]
    world.settle()
    assert (alpha.sent_state(msg_id), alpha.sent(msg_id).detail) == ("failed(stale-dropped)", NOTE)
    beta.inject(after, "worker")
    assert beta.injected == [(after, beta.gid("worker"))]


def test_informational_drift_does_not_drop_message() -> None:
    _, alpha, beta = pair_with_worktrees()
    msg_id, _ = send_task(alpha, beta, worktree=SNAPSHOT, on_stale="drop")
    beta.ready(msg_id, "worker", INFORMATIONAL)
    assert (beta.state(msg_id, "worker"), beta.row(msg_id, "worker").stale) == ("injecting", INFORMATIONAL.note)


def test_each_delivery_attempt_has_its_own_drift_check() -> None:
    _, alpha, beta = pair_with_worktrees()
    msg_id, _ = send_task(alpha, beta, worktree=SNAPSHOT)
    beta.ready(msg_id, "worker", STALE)
    beta.finish_write(msg_id, "worker", "nothing-written")
    beta.wait(5)
    beta.inject(msg_id, "worker")
    assert (beta.state(msg_id, "worker"), beta.row(msg_id, "worker").stale) == ("injected", "")


def test_malformed_snapshot_is_journaled_and_message_is_delivered() -> None:
    _, alpha, beta = pair_with_worktrees()
    parsed = signed_send(alpha, "human", beta.gid("worker"))
    hostile = alpha.sign(msgspec.structs.replace(parsed.envelope, causal=b"\xff\x00 no CBOR"), b"hello")
    beta.receive(hostile)
    msg_id = hostile.envelope.msg_id
    assert not beta.row(msg_id, "worker").has_causal
    assert [(note.what, note.reason) for note in beta.journal] == [("causal", "malformed")]
    beta.inject(msg_id, "worker")
    assert beta.state(msg_id, "worker") == "injected"


# --- pull


def test_drift_is_checked_before_message_is_offered() -> None:
    world, alpha, beta = pair_with_worktrees()
    msg_id = beta.send("lead@alpha", sender="worker", worktree=SNAPSHOT)
    world.settle()
    assert alpha.drift_checks == []  # no client is pulling yet
    assert alpha.pull("lead") is None
    assert [row.msg_id for check in alpha.drift_checks for row in check.rows] == [msg_id]
    assert summarise(alpha.finish_drift_check(STALE)) == ["record offered", "resolve offered 1"]
    assert alpha.row(msg_id, "lead").stale == NOTE
    alpha.confirm(1)
    world.settle()
    assert (beta.sent_state(msg_id), beta.sent(msg_id).stale) == ("drained", NOTE)


def test_blocking_pull_receives_message_after_drift_check() -> None:
    world, alpha, beta = pair_with_worktrees()
    assert alpha.pull("lead", wait=True) is None
    send_to_lead(world, beta, worktree=SNAPSHOT)
    assert len(alpha.drift_checks) == 1
    alpha.finish_drift_check()
    assert [type(result) for result in alpha.results.values()].count(Offered) == 1


def test_message_arriving_during_drift_check_waits_for_the_next() -> None:
    world, alpha, beta = pair_with_worktrees()
    first = send_to_lead(world, beta, worktree=SNAPSHOT)
    alpha.pull("lead", wait=True)
    second = send_to_lead(world, beta, body=b"more", worktree=SNAPSHOT)
    alpha.pull("lead", "other", wait=True)
    assert len(alpha.drift_checks) == 1
    alpha.finish_drift_check()
    offers = [result for result in alpha.results.values() if isinstance(result, Offered)]
    assert [key[0] for offer in offers for key in offer.keys] == [first]
    alpha.finish_drift_check()
    offers = [result for result in alpha.results.values() if isinstance(result, Offered)]
    assert [key[0] for offer in offers for key in offer.keys] == [first, second]


def test_pull_returns_empty_when_stale_message_is_dropped() -> None:
    world, alpha, beta = pair_with_worktrees()
    msg_id = beta.send("lead@alpha", sender="worker", worktree=SNAPSHOT, on_stale="drop")
    world.settle()
    assert alpha.pull("lead") is None
    alpha.finish_drift_check(STALE)
    assert list(alpha.results.values())[-1] == Offered((), 0)
    world.settle()
    assert (beta.sent_state(msg_id), beta.sent(msg_id).detail) == ("failed(stale-dropped)", NOTE)


def test_message_without_snapshot_skips_drift_check() -> None:
    world, alpha, beta = pair_with_worktrees()
    msg_id = send_to_lead(world, beta)
    assert alpha.drain("lead") == [msg_id]
    assert alpha.drift_checks == []


def test_disconnect_during_drift_check_loses_no_message() -> None:
    world, alpha, beta = pair_with_worktrees()
    msg_id = send_to_lead(world, beta, worktree=SNAPSHOT)
    alpha.pull("lead", "gone")
    alpha.run(ask.CallEnded(None, "gone", True))
    alpha.finish_drift_check(STALE)
    assert alpha.pull("lead") is None
    alpha.finish_drift_check()
    assert list(alpha.results.values())[-1] == Offered(((msg_id, alpha.gid("lead")),), 1)  # type: ignore[arg-type]


def test_awaited_reply_skips_drift_check() -> None:
    _, alpha, beta = pair_with_worktrees()
    msg_id, _ = send_task(alpha, beta, sender="lead")
    beta.inject(msg_id, "worker")
    call = alpha.await_answer(msg_id, "lead")
    beta.reply(msg_id, "worker")
    (publish,) = [p for p in beta.pop_publishes() if p.envelope.kind == "REPLY"]
    envelope = msgspec.structs.replace(publish.envelope, causal=SNAPSHOT.causal(HEAD).to_bytes())
    alpha.receive(beta.sign(envelope, publish.body))
    result = alpha.results[call]
    assert isinstance(result, WaitResult)
    assert len(result.answers) == 1


def test_full_disk_does_not_repeat_drift_check_endlessly() -> None:
    world, alpha, beta = pair_with_worktrees()
    send_to_lead(world, beta, worktree=SNAPSHOT)
    alpha.pull("lead")
    alpha.store_broken = True
    alpha.finish_drift_check(STALE)
    (failed,) = [result for result in alpha.results.values() if isinstance(result, do.Fail)]
    assert FULL in failed.message
    assert alpha.drift_checks == []
