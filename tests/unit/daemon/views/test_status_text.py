"""Every state and reason code has usable status text, for both the sender and the recipient."""

import re

import msgspec
import pytest

from fleettrio.core.model.rows import InboxState, SentState, Source
from fleettrio.core.state.outcomes import REFUSED
from fleettrio.daemon.views import reasons
from fleettrio.daemon.views.status_text import inbox_status_text, sent_status_text
from fleettrio.ids import WallMs, short_id
from tests.support.core.pauses import set_paused
from tests.support.core.views import rows

TABLES = {
    "failed": reasons.FAILED,
    "unconfirmed": reasons.UNCONFIRMED,
    "unknown": reasons.UNKNOWN,
    "outcome-unknown": reasons.UNKNOWN,
}


def is_sentence(text: str) -> bool:
    return len(text) > 3 and not re.search(r"[{}]|None", text)


@pytest.mark.parametrize("state", SentState)
def test_every_outbox_state_has_status_text(state: SentState) -> None:
    alpha, _, row, _ = rows()
    text = sent_status_text(
        msgspec.structs.replace(row, state=state), "worker@beta", alpha.gateway, alpha.clock.now.wall
    )
    assert is_sentence(text)


@pytest.mark.parametrize("state", InboxState)
def test_every_inbox_state_has_status_text(state: InboxState) -> None:
    _, beta, _, row = rows()
    text = inbox_status_text(
        msgspec.structs.replace(row, state=state), "worker@beta", beta.gateway, beta.clock.now.wall
    )
    assert is_sentence(text)


@pytest.mark.parametrize(("state", "reason"), [(s, r) for s, table in TABLES.items() for r in table])
def test_every_reason_is_explained_with_its_detail(state: str, reason: str) -> None:
    alpha, _, row, _ = rows()
    row = msgspec.structs.replace(row, state=SentState(state), reason=reason, detail="more of it", said_by=Source.PEER)
    text = sent_status_text(row, "worker@beta", alpha.gateway, alpha.clock.now.wall)
    assert is_sentence(text)
    assert "more of it" in text
    assert text != f"{state}: {reason}"


@pytest.mark.parametrize("reason", reasons.REFUSALS)
def test_refusal_names_the_host_and_the_reason(reason: str) -> None:
    alpha, _, row, _ = rows()
    row = msgspec.structs.replace(row, state=SentState.FAILED, reason=f"{REFUSED}{reason} at beta", said_by=Source.PEER)
    text = sent_status_text(row, "worker@beta", alpha.gateway, alpha.clock.now.wall)
    assert text.startswith("beta ")
    assert (
        reasons.reason_text(reasons.REFUSALS, reason, "", who="worker@beta", host="beta", short=short_id(row.msg_id))
        in text
    )
    assert is_sentence(text)


@pytest.mark.parametrize(
    ("kind", "detail", "grant"),
    [
        ("PAUSE", "alpha was not granted pause", "pause"),
        ("STOP", "", "stop"),
        ("SPAWN", "alpha was not granted spawn:coder", "spawn:coder"),
    ],
)
def test_a_missing_grant_is_named_with_the_command_that_adds_it(kind: str, detail: str, grant: str) -> None:
    alpha, _, row, _ = rows()
    refused = f"{REFUSED}not-authorised at beta"
    row = msgspec.structs.replace(
        row, kind=kind, state=SentState.FAILED, reason=refused, detail=detail, said_by=Source.PEER
    )
    text = sent_status_text(row, "worker@beta", alpha.gateway, alpha.clock.now.wall)
    assert re.match(rf"beta .* alpha .* {grant}; .*`fleettrio host grant alpha {grant}`", text)


def test_a_spawn_that_needs_the_manage_grant_is_advised_to_get_that_one():
    alpha, _, row, _ = rows()
    refused, detail = f"{REFUSED}not-authorised at beta", "alpha does not have the `manage:beta` grant"
    row = msgspec.structs.replace(
        row, kind="SPAWN", state=SentState.FAILED, reason=refused, detail=detail, said_by=Source.PEER
    )
    text = sent_status_text(row, "worker@beta", alpha.gateway, alpha.clock.now.wall)
    assert f"{detail}; on the owner's host: `fleettrio host grant alpha manage:beta`" in text


@pytest.mark.parametrize("held", reasons.HELD)
def test_held_message_shows_the_reason(held: str) -> None:
    _, beta, _, row = rows()
    row = msgspec.structs.replace(row, held=held)
    text = inbox_status_text(row, "worker@beta", beta.gateway, beta.clock.now.wall)
    assert reasons.HELD[held].format(id=short_id(row.msg_id), host="beta") in text


def test_sender_sees_a_loop_hold_and_how_to_resume() -> None:
    alpha, _, row, _ = rows()
    row = msgspec.structs.replace(row, state=SentState.HELD, reason="loop", detail="8 replies in a row")
    text = sent_status_text(row, "worker@beta", alpha.gateway, alpha.clock.now.wall)
    assert reasons.HELD["loop"].format(id=short_id(row.msg_id), host="beta") in text
    assert f"`fleettrio resume {short_id(row.msg_id)}`" in text
    assert row.detail in text


def test_time_on_another_day_includes_the_date() -> None:
    alpha, _, row, _ = rows()
    wall = WallMs(alpha.clock.now.wall + 600_000)  # beta counts as unresponsive by now
    in_two_weeks = msgspec.structs.replace(row, expires_at=WallMs(wall + 14 * 24 * 3_600_000))
    text = sent_status_text(in_two_weeks, "worker@beta", alpha.gateway, wall)
    assert re.search(r"expires \d{4}-\d\d-\d\d \d\d:\d\d\)", text), text
    text = sent_status_text(msgspec.structs.replace(row, expires_at=wall), "worker@beta", alpha.gateway, wall)
    assert re.search(r"expires \d\d:\d\d:\d\d\)", text), text


@pytest.mark.parametrize(("target", "argument"), [("all", "--all"), ("beta", "beta"), ("worker", "worker@beta")])
def test_paused_message_shows_the_resume_command(target: str, argument: str) -> None:
    _, beta, _, row = rows()
    set_paused(beta, beta.gid("worker") if target == "worker" else target)
    text = inbox_status_text(row, "worker@beta", beta.gateway, beta.clock.now.wall)
    assert f"`fleettrio resume {argument}`" in text


def test_unknown_reason_is_shown_verbatim() -> None:
    alpha, _, row, _ = rows()
    row = msgspec.structs.replace(
        row, state=SentState.FAILED, reason="spawn: limit", detail="3 of 3", said_by=Source.PEER
    )
    text = sent_status_text(row, "worker@beta", alpha.gateway, alpha.clock.now.wall)
    assert text == "failed: spawn: limit: 3 of 3"
