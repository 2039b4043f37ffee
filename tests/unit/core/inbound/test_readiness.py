"""If an agent is already known to be ready, one commit both stores its message and marks it `injecting`."""

from fleettrio.core.model import events as ev
from fleettrio.core.model import requests as ask
from fleettrio.wire.signing import Parsed
from tests.support.core.builders import TRACE, Host, pair, summarise
from tests.support.core.drift import SNAPSHOT, pair_with_worktrees
from tests.support.core.messages import signed_send
from tests.support.core.pauses import set_paused

SINGLE_COMMIT = ["commit waiting", "record injecting", "ack", "inject"]


def receive_when_ready(beta: Host, *parsed: Parsed) -> list[str]:
    """Receive `parsed` in the same batch as a successful readiness check, and describe the resulting actions."""
    found = ev.AgentFoundReady(beta.gid("worker"))
    return summarise(beta.run(found, *(beta.arrival(one) for one in parsed)))


def message_for_worker(alpha: Host, beta: Host, body: bytes = b"by hand") -> Parsed:
    return signed_send(alpha, "lead", beta.gid("worker"), body)


def test_ready_agent_needs_one_commit_before_injection() -> None:
    world, alpha, beta = pair()
    message = message_for_worker(alpha, beta)
    assert receive_when_ready(beta, message) == SINGLE_COMMIT
    beta.finish_write(message.envelope.msg_id, "worker")
    world.settle()
    assert beta.state(message.envelope.msg_id, "worker") == "injected"


def test_crash_after_commit_never_repeats_injection() -> None:
    _, alpha, beta = pair()
    message = message_for_worker(alpha, beta)
    receive_when_ready(beta, message)
    assert "record unconfirmed(crashed) owed" in summarise(beta.start())
    beta.open()
    assert summarise(beta.receive(message)) == ["ack"]
    assert summarise(beta.run(ev.AgentSeen(beta.gid("worker"), "idle"))) == []


def test_unrecorded_message_is_not_injected_until_redelivered() -> None:
    _, alpha, beta = pair()
    message = message_for_worker(alpha, beta)
    beta.store_broken = True
    receive_when_ready(beta, message)
    assert (beta.injected, beta.ledger, beta.gateway.components.inbox.rows) == ([], {}, {})
    beta.store_broken = False
    beta.run(ev.StoreRecovered())
    beta.open()
    assert receive_when_ready(beta, message) == SINGLE_COMMIT


def test_readiness_applies_to_one_message_in_one_batch() -> None:
    _, alpha, beta = pair()
    first, second, third = (message_for_worker(alpha, beta, body) for body in (b"one", b"two", b"three"))
    assert receive_when_ready(beta, first, second) == [
        *["commit waiting"] * 2,
        "record injecting",
        "ack",
        "ack",
        "inject",
    ]
    assert "reserve" in summarise(beta.finish_write(first.envelope.msg_id, "worker"))
    beta.inject(second.envelope.msg_id, "worker")
    beta.run(ev.AgentFoundReady(beta.gid("worker")))
    assert summarise(beta.receive(third)) == ["commit waiting", "ack", "reserve"]


def test_readiness_does_not_skip_drift_check() -> None:
    _, alpha, beta = pair_with_worktrees()
    alpha.send("worker@beta", worktree=SNAPSHOT)
    (publish,) = alpha.pop_publishes()
    assert receive_when_ready(beta, alpha.signed(publish)) == ["commit waiting", "ack", "reserve"]


def test_pause_applies_to_ready_agent() -> None:
    _, alpha, beta = pair()
    set_paused(beta, beta.gid("worker"))
    receive_when_ready(beta, message_for_worker(alpha, beta))
    assert beta.injected == []


def test_away_agent_receives_nothing_despite_readiness() -> None:
    _, alpha, beta = pair()
    beta.run(ev.AgentSeen(beta.gid("worker"), "away"))
    assert receive_when_ready(beta, message_for_worker(alpha, beta)) == ["commit waiting", "ack"]


def test_local_message_uses_single_commit_and_updates_sender() -> None:
    _, _, beta = pair()
    msg_id, call = beta.new_id(), beta.call()
    sent = ask.SendRequested(
        call=call, sender=beta.gid("human"), to=("worker",), body=b"x", msg_ids=(msg_id,), trace_id=TRACE
    )
    actions = summarise(beta.run(ev.AgentFoundReady(beta.gid("worker")), sent))
    assert [action for action in actions if action.startswith(("commit", "record", "inject"))] == [
        "commit waiting",
        "record injecting",
        "inject",
    ]
    assert call in beta.results
    beta.finish_write(msg_id, "worker")
    assert (beta.state(msg_id, "worker"), beta.sent_state(msg_id)) == ("injected", "injected")
