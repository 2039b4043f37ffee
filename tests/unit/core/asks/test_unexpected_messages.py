"""ASK and ANSWER traffic that is out of order, duplicated or sent by a third party."""

import pytest

from fleettrio.core.model import actions as do
from fleettrio.core.model import events as ev
from fleettrio.core.model import requests as ask
from fleettrio.core.model.requests import DetachRequested
from fleettrio.ids import TurnId
from fleettrio.wire.envelope import Kind
from tests.support.core.asks import (
    TURN,
    answer_ids,
    pulled_ids,
    send_answer,
    send_question,
    signed_answer,
    signed_ask_receipt,
    start_listening,
    wait_for_answer,
)
from tests.support.core.builders import Host, World, summarise
from tests.support.core.messages import failed, outcome


def three_hosts() -> tuple[World, Host, Host, Host]:
    world = World("alpha", "beta", "gamma")
    world.open()
    for host in world.hosts:
        host.pop_publishes()
    alpha, beta, gamma = world.hosts
    return world, alpha, beta, gamma


def test_answer_to_unknown_question_is_refused() -> None:
    _world, alpha, beta, _ = three_hosts()
    parsed = signed_answer(alpha, "lead", beta.gid("worker"), alpha.new_id())
    actions = summarise(beta.receive(parsed))
    assert actions == ["load", "note refused not-party", "setting refused-copy", "publish FAILED alpha", "reject"]


def test_answer_from_third_host_is_refused() -> None:
    world, alpha, beta, gamma = three_hosts()
    start_listening(alpha)
    question = send_question(beta)
    world.settle()
    call = wait_for_answer(beta, question)
    parsed = signed_answer(gamma, "human", beta.gid("worker"), question)
    assert "note refused not-party" in summarise(beta.receive(parsed))
    assert call not in beta.results


def test_refused_question_stays_failed_when_valid_copy_is_accepted() -> None:
    """The refusal of a corrupt copy ends the asker's call, so a receipt for the valid copy is too late."""
    world, alpha, beta, _ = three_hosts()
    pull = start_listening(alpha)
    question = send_question(beta)
    for publish in beta.pop_publishes():
        world.route(beta, publish)
    call = wait_for_answer(beta, question)
    row = beta.sent(question)
    beta.receive(failed(alpha, beta, question, row.gid, row.leaf, "refused: signature at alpha"))
    assert call in beta.results
    beta.receive(outcome(alpha, beta, (question, row.gid, row.leaf, "held")))
    assert beta.sent_state(question) == "failed(refused: signature at alpha)"
    assert pulled_ids(alpha, pull) == [question]
    reply, _ = send_answer(alpha, question)
    world.settle()
    assert alpha.sent_state(reply) == "failed(too-late)"


def test_answer_from_other_entity_on_recipients_host_is_refused() -> None:
    world, alpha, beta, _ = three_hosts()
    start_listening(alpha)
    question = send_question(beta)
    world.settle()
    assert "note refused not-party" in summarise(
        beta.receive(signed_answer(alpha, "human", beta.gid("worker"), question))
    )


def test_answer_with_wrong_turn_id_is_refused() -> None:
    world, alpha, beta, _ = three_hosts()
    start_listening(alpha)
    question = send_question(beta)
    world.settle()
    parsed = signed_answer(alpha, "lead", beta.gid("worker"), question, TurnId("another"))
    assert "note refused not-party" in summarise(beta.receive(parsed))


def test_incoming_answer_to_ordinary_message_is_refused() -> None:
    world, alpha, beta, _ = three_hosts()
    sent = beta.send("lead@alpha", sender="worker")
    world.settle()
    assert "note refused not-party" in summarise(beta.receive(signed_answer(alpha, "lead", beta.gid("worker"), sent)))


def test_answer_arriving_before_publish_confirm_is_accepted() -> None:
    _world, alpha, beta, _ = three_hosts()
    start_listening(alpha)
    question = send_question(beta)
    (publish,) = beta.pop_publishes()
    beta.write_publish(publish)
    alpha.receive(beta.signed(publish))  # not confirmed yet
    alpha.pop_publishes()
    call = wait_for_answer(beta, question)
    reply, _ = send_answer(alpha, question)
    (answer,) = alpha.pop_publishes()
    beta.receive(alpha.signed(answer))
    assert answer_ids(beta, call) == [reply]
    beta.settle_publish(publish)
    assert beta.sent(question).answered_by == reply


def test_duplicate_answer_is_acknowledged_and_delivered_once() -> None:
    world, alpha, beta, _ = three_hosts()
    start_listening(alpha)
    question = send_question(beta)
    world.settle()
    call = wait_for_answer(beta, question)
    send_answer(alpha, question)
    (publish,) = alpha.pop_publishes()
    parsed = alpha.signed(publish)
    one, two = beta.arrival(parsed), beta.arrival(parsed)
    assert summarise(beta.run(one, two)).count("ack") == 2
    assert beta.resolved[call] == 1


def test_abandoned_before_question_leaves_tombstone() -> None:
    world, alpha, beta, _ = three_hosts()
    pull = start_listening(alpha)
    question = send_question(beta)
    (publish,) = beta.pop_publishes()
    beta.write_publish(publish)
    beta.settle_publish(publish)
    beta.cancel(question)
    world.settle()
    assert summarise(alpha.receive(beta.signed(publish))) == ["record recalled(abandoned)", "ack"]
    assert pull not in alpha.results
    assert beta.sent_state(question) == "failed(abandoned)"


def test_tombstone_survives_restart() -> None:
    world, alpha, beta, _ = three_hosts()
    question = send_question(beta)
    (publish,) = beta.pop_publishes()
    beta.write_publish(publish)
    beta.settle_publish(publish)
    beta.cancel(question)
    world.settle()
    alpha.start()
    alpha.open()
    start_listening(alpha)
    assert "record recalled(abandoned)" in summarise(alpha.receive(beta.signed(publish)))


def test_tombstone_from_third_host_does_not_block_question() -> None:
    world, alpha, beta, gamma = three_hosts()
    pull = start_listening(alpha)
    question = send_question(beta)
    alpha.receive(signed_ask_receipt(Kind.ABANDONED, gamma, alpha, question, alpha.gid("lead")))
    world.settle()
    assert pull in alpha.results
    assert beta.sent_state(question) == "held"


@pytest.mark.parametrize("by", ["beta", "gamma"])
def test_abandoned_with_wrong_host_or_turn_id_is_rejected(by: str) -> None:
    world, alpha, beta, gamma = three_hosts()
    start_listening(alpha)
    question = send_question(beta)
    world.settle()
    host, turn = (gamma, TURN) if by == "gamma" else (beta, TurnId("another"))
    parsed = signed_ask_receipt(Kind.ABANDONED, host, alpha, question, alpha.gid("lead"), turn)
    assert summarise(alpha.receive(parsed)) == ["note not-party abandoned", "reject"]
    assert alpha.state(question, "lead") == "offered"


def test_abandoned_for_finished_question_is_ignored() -> None:
    world, alpha, beta, _ = three_hosts()
    question = send_question(beta)
    world.settle()
    assert summarise(alpha.receive(signed_ask_receipt(Kind.ABANDONED, beta, alpha, question, alpha.gid("lead")))) == [
        "ack"
    ]
    assert alpha.state(question, "lead") == "failed(no-waiter)"


def test_abandoned_for_non_local_entity_is_rejected() -> None:
    _world, alpha, beta, gamma = three_hosts()
    parsed = signed_ask_receipt(Kind.ABANDONED, beta, alpha, beta.new_id(), gamma.gid("human"))
    assert summarise(alpha.receive(parsed)) == ["load", "note not-party abandoned", "reject"]


@pytest.mark.parametrize("kind", [Kind.NO_WAITER, Kind.TOO_LATE])
def test_receipt_must_match_host_turn_id_and_message_kind(
    kind: Kind,
) -> None:
    world, alpha, beta, gamma = three_hosts()
    start_listening(alpha)
    question, sent = send_question(beta), beta.send("lead@alpha", sender="worker")
    world.settle()
    lead = alpha.gid("lead")
    for parsed in (
        signed_ask_receipt(kind, gamma, beta, question, lead),
        signed_ask_receipt(kind, alpha, beta, question, lead, TurnId("another")),
        signed_ask_receipt(kind, alpha, beta, sent, lead),
        signed_ask_receipt(kind, alpha, beta, alpha.new_id(), lead),
    ):
        assert [line for line in summarise(beta.receive(parsed)) if line.startswith(("note not-party", "reject"))]
    assert beta.sent_state(question) == "held"


def test_too_late_for_a_question_is_rejected() -> None:
    world, alpha, beta, _ = three_hosts()
    start_listening(alpha)
    question = send_question(beta)
    world.settle()
    assert "reject" in summarise(
        beta.receive(signed_ask_receipt(Kind.TOO_LATE, alpha, beta, question, alpha.gid("lead")))
    )
    assert beta.sent_state(question) == "held"


def test_only_recipient_can_answer() -> None:
    world, alpha, beta, _ = three_hosts()
    start_listening(alpha)
    question = send_question(beta)
    world.settle()
    call = alpha.call()
    row = alpha.row(question, "lead")
    alpha.run(ask.AnswerRequested(call=call, sender=alpha.gid("human"), question=row, body=b"I", msg_id=alpha.new_id()))
    failed = alpha.results[call]
    assert isinstance(failed, do.Fail)
    assert failed.reason == "not-yours"


def test_answering_ordinary_message_is_usage_error() -> None:
    world, alpha, beta, _ = three_hosts()
    sent = beta.send("lead@alpha", sender="worker")
    world.settle()
    _, call = send_answer(alpha, sent)
    failed = alpha.results[call]
    assert isinstance(failed, do.Fail)
    assert (failed.code, failed.reason) == (2, "not-a-question")


def test_answer_without_broker_fails_and_question_stays_open() -> None:
    world, alpha, beta, _ = three_hosts()
    start_listening(alpha)
    question = send_question(beta)
    world.settle()
    alpha.run(ev.SessionClosed(1, "gone"))
    send_answer(alpha, question)
    assert summarise(alpha.last) == ["fail 8 broker-unreachable"]
    assert alpha.state(question, "lead") == "offered"


def test_open_questions_per_entity_are_limited() -> None:
    world, alpha, beta, _ = three_hosts()
    for number in range(101):
        start_listening(alpha, session=f"ear-{number}")
        question = send_question(beta)
        world.settle()
    assert (beta.sent_state(question), beta.sent(question).detail) == ("failed(no-waiter)", "backlog")


def test_question_cannot_be_retried() -> None:
    world, _alpha, beta, _ = three_hosts()
    question = send_question(beta)
    world.settle()
    summary = summarise(beta.run(ask.RetryRequested(beta.call(), beta.sent(question), b"which port?")))
    assert summary == ["fail 2 not-retryable"]


def test_removing_agent_fails_its_open_questions() -> None:
    world, alpha, beta, _ = three_hosts()
    start_listening(alpha)
    question = send_question(beta)
    world.settle()
    alpha.run(DetachRequested(alpha.call(), alpha.gid("lead"), forget=True))
    world.settle()
    assert beta.sent_state(question) == "failed(offered)"
