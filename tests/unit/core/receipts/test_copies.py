"""A message fails only when no copy of it can arrive. Until then its outcome is unknown."""

import dataclasses

import pytest
from msgspec.structs import replace

from fleettrio.core.model import actions as do
from fleettrio.core.model import events as ev
from fleettrio.core.model.requests import RetryRequested
from fleettrio.errors import UNKNOWN
from fleettrio.ids import MsgId
from tests.support.core.builders import FULL, Clock, Host, World, pair
from tests.support.core.messages import failed, outcome

REFUSAL = "refused: key-generation at beta"


@dataclasses.dataclass
class Case:
    world: World
    alpha: Host
    beta: Host
    first: do.Publish

    @property
    def msg_id(self) -> MsgId:
        return self.first.envelope.msg_id

    @property
    def state(self) -> str:
        return self.alpha.sent_state(self.msg_id)

    def retry(self) -> list[do.Action]:
        return self.alpha.run(RetryRequested(self.alpha.call(), self.alpha.sent(self.msg_id), b"do it"))

    def resend(self, result: str = "confirmed") -> None:
        (publish,) = self.retry()
        self.alpha.write_publish(publish)
        self.alpha.settle_publish(publish, result)

    def report(self, reason: str):
        row = self.alpha.sent(self.msg_id)
        receipt = failed(self.beta, self.alpha, *row.key, row.leaf, reason)
        self.alpha.receive(receipt)
        return receipt

    def deliver_first(self) -> None:
        self.alpha.pop_publishes()
        self.beta.receive(self.alpha.signed(self.first))
        self.beta.inject(self.msg_id, "worker")
        self.world.settle()


def published(result: str) -> Case:
    world, alpha, beta = pair(reporters=("beta",))
    alpha.send("worker@beta", expires_in_ms=60_000)
    (first,) = alpha.pop_publishes()
    alpha.write_publish(first)
    alpha.settle_publish(first, result)
    return Case(world, alpha, beta, first)


@pytest.mark.parametrize("how", ["nacked", "unroutable", "queue-unavailable", "busy", "store", "session ends"])
def test_failed_retry_leaves_the_outcome_unknown(how: str) -> None:
    case = published("outcome-unknown")
    if how == "session ends":
        case.retry()
        case.alpha.run(ev.SessionClosed(1, "reset"))
    elif how in ("busy", "store"):
        (publish,) = case.retry()
        case.alpha.run(ev.PublishNotWritten(publish.id, how, FULL))
    else:
        case.resend(how)
    assert case.state == "outcome-unknown(other-copy)"
    if how == "session ends":
        case.alpha.open()
    case.deliver_first()
    assert case.state == "injected"


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("reason", [REFUSAL, "overflow", "expired"])
def test_failure_of_one_of_two_copies_leaves_the_outcome_unknown(reason: str, restarts: bool) -> None:
    case = published("outcome-unknown")
    case.resend()
    if restarts:
        case.alpha.start()
        case.alpha.open()
    case.report(reason)
    assert (case.state, case.alpha.sent(case.msg_id).detail) == ("unknown(other-copy)", reason)
    case.deliver_first()
    assert case.state == "injected"


@pytest.mark.parametrize("alteration", ["signature", "fleet", "CC"])
@pytest.mark.parametrize("then", ["receipt", "revocation", "expiry"])
def test_refusal_of_an_altered_copy_leaves_the_outcome_unknown(alteration: str, then: str) -> None:
    case = published("confirmed")
    original = case.alpha.signed(case.first)
    headers = replace(original.headers, has_cc=alteration == "CC", fleet_id="dev" if alteration == "fleet" else "")
    case.beta.receive(replace(original, headers=headers, sig=original.sig if alteration == "CC" else bytes(64)))
    case.world.settle()
    assert case.state == "unknown(other-copy)"
    if then == "receipt":
        case.report("overflow")  # of either copy
        assert case.state == "unknown(other-copy)"
        case.deliver_first()
        assert case.state == "injected"
    elif then == "revocation":
        fleet = case.alpha.gateway.settings.fleet
        case.alpha.run(ev.TrustChanged(replace(fleet, rev=fleet.rev + 1, revoked=frozenset({("beta", 1)}))))
        assert case.state == "unconfirmed(host-removed)"
    else:
        case.alpha.wait(92)
        case.world.settle()
        assert case.alpha.sent(case.msg_id).expired_in_transit


def test_message_of_which_no_copy_arrives_is_recalled_once_it_expires() -> None:
    case = published("outcome-unknown")
    case.resend("broker-rejected")
    case.alpha.pop_publishes()
    case.alpha.wait(92)
    case.world.settle()
    assert case.alpha.sent(case.msg_id).expired_in_transit


@pytest.mark.parametrize(("reason", "state"), [("revoked", "failed"), ("expired", "expired")])
def test_refusal_that_holds_for_every_copy_is_final(reason: str, state: str) -> None:
    case = published("outcome-unknown")
    case.resend()
    case.report(f"refused: {reason} at beta")
    assert case.alpha.sent(case.msg_id).state == state


def test_retry_of_a_failed_message_can_fail_again_but_not_by_the_old_report() -> None:
    case = published("nacked")
    case.resend("nacked")
    assert case.state == "failed(nacked)"
    case.resend()
    refusal = case.report(REFUSAL)
    case.world.clock.advance(1)
    case.resend()
    case.alpha.receive(refusal)
    assert case.state == "confirmed"
    case.report(REFUSAL)
    assert case.state == f"failed({REFUSAL})"


def test_refusal_of_another_copy_does_not_fail_a_message_that_its_host_holds() -> None:
    case = published("confirmed")
    row = case.alpha.sent(case.msg_id)
    case.alpha.receive(outcome(case.beta, case.alpha, (*row.key, row.leaf, "held")))
    case.report("refused: signature at beta")
    assert case.state == "held"


@pytest.mark.parametrize("reason", ["broker-unreachable", "expired"])
def test_retry_that_cannot_be_sent_reports_that_the_outcome_is_unknown(reason: str) -> None:
    case = published("outcome-unknown")
    _ = case.alpha.wait(61) if reason == "expired" else case.alpha.run(ev.SessionClosed(1, "reset"))
    (error,) = [action for action in case.retry() if isinstance(action, do.Fail)]
    assert (error.code, error.reason) == (UNKNOWN, reason)


@pytest.mark.parametrize(
    ("shift_s", "outcome"), [(0, "injected"), (-100, "failed(refused: future at beta)"), (None, "recalled")]
)
def test_retry_of_a_message_that_a_wrong_clock_refused_as_expired_gets_its_own_outcome(shift_s, outcome) -> None:
    """`shift_s` is the error of the recipient's clock when the retry arrives, or None if the broker loses it."""
    world, alpha, beta = pair()
    msg_id = alpha.send("worker@beta", expires_in_ms=15_000)

    def deliver(shift_s):
        (publish,) = alpha.pop_publishes()
        alpha.write_publish(publish)
        alpha.settle_publish(publish)
        if shift_s is not None:
            beta.clock = Clock()
            beta.clock.wall, beta.clock.mono = world.clock.wall + shift_s * 1000, world.clock.mono
            beta.receive(alpha.signed(publish))
            beta.clock = world.clock
        world.settle()

    deliver(100)
    assert alpha.sent_state(msg_id) == "expired(refused: expired at beta)"
    beta.run(ev.ClockAccepted())
    alpha.run(RetryRequested(alpha.call(), alpha.sent(msg_id), b"do it"))
    deliver(shift_s)
    if beta.deliveries:
        beta.inject(msg_id, "worker")
        world.settle()
    alpha.wait(60)
    world.settle()
    assert alpha.sent_state(msg_id) == outcome
    assert [entry for entry in alpha.journal if entry.what == "contradiction"] == []
