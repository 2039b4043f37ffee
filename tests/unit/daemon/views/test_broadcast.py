"""The one-line summary of a broadcast's outcomes."""

import msgspec

from fleettrio.core.model.rows import SentRow, SentState
from fleettrio.daemon.views.broadcast import in_order, tally
from fleettrio.ids import Gid, HostId, Leaf, MsgId, TraceId, WallMs

HEAD = SentRow(
    msg_id=MsgId("m"),
    gid=Gid("gateway"),
    to_host=HostId(""),
    sender=Gid("lead"),
    kind="BROADCAST",
    leaf=Leaf(b""),
    header=b"",
    trace_id=TraceId("t"),
    ts=WallMs(0),
    expires_at=WallMs(1),
    state=SentState.DONE,
    to="broadcast.all",
)


def members(*states: str, late: bool = False, answered: bool = False) -> list[SentRow]:
    by = MsgId("r") if answered else None
    return [
        msgspec.structs.replace(
            HEAD, gid=Gid(f"{number}"), to_host=HostId("beta"), state=SentState(state), late=late, answered_by=by
        )
        for number, state in enumerate(states)
    ]


def test_successful_outcomes_come_first_with_the_total() -> None:
    assert tally(HEAD, members("expired", *["injected"] * 7)) == "7 of 8 delivered, 1 expired"


def test_answered_takes_precedence_over_the_delivery_state() -> None:
    rows = [*members("injected", "injected", answered=True), *members("confirmed", "failed")]
    assert tally(HEAD, rows) == "2 of 4 answered, 1 queued, 1 failed"


def test_recipients_unknown_at_send_time_are_counted_separately() -> None:
    rows = [*members("injected"), *members("injected", "injected", late=True)]
    known, additional = tally(HEAD, rows).split("; ")
    assert known == "1 of 1 delivered"
    assert additional.endswith(": 2 delivered")


def test_summary_without_recipients(snapshot) -> None:
    ui = msgspec.structs.replace(HEAD, to="broadcast.ui")
    snapshot("broadcast_empty", f"{tally(HEAD, [])}\n{tally(ui, [])}\n")


def test_failed_publish_is_reported_with_its_reason() -> None:
    failed = msgspec.structs.replace(HEAD, state=SentState.FAILED, reason="broker-unreachable")
    summary = tally(failed, members("injected", "failed"))
    assert summary.startswith("1 of 2 delivered, 1 failed; ")
    assert summary.endswith("broker-unreachable")


def test_parent_precedes_its_members_and_messages_keep_their_order() -> None:
    other = msgspec.structs.replace(HEAD, msg_id=MsgId("n"), to_host=HostId("beta"))
    one, two = members("injected", "expired")
    assert in_order([one, two, HEAD, other]) == [HEAD, one, two, other]
