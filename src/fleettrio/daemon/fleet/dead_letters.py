"""Report dead letters to their senders, then move them to the queue of reported letters.

The consumer is exclusive, so each fleet (and the coordinator's virtual host) has one reporter at a time. It must be a
gateway with the `report` grant; the other gateways retry periodically. `core.receipts.dead_letters` decides what is
reported.
"""

import contextlib
from collections.abc import Mapping

import msgspec
import trio

from fleettrio._util.answers import MAX_BODY_BYTES
from fleettrio._util.observe import COUNTERS, failpoint, get_logger
from fleettrio.core.model.kinds import REPORTED_KINDS
from fleettrio.core.model.requests import ReportRequested, RepublishRequested
from fleettrio.core.model.rows import Report
from fleettrio.core.model.topology import DEAD_LETTERS, OPS, REPORTED_KEY
from fleettrio.core.receipts.dead_letters import REPORTED, build_report
from fleettrio.core.receipts.incoming import REPORT
from fleettrio.daemon.broker.port import BrokerSession, ConsumerLocked, PublishStatus, RawDelivery
from fleettrio.daemon.fleet.realm import Realm
from fleettrio.daemon.runtime.calls import NEW_CALL
from fleettrio.daemon.runtime.outcomes import OTHER
from fleettrio.errors import MalformedEnvelope, QueueUnavailable
from fleettrio.ids import WallMs
from fleettrio.wire.deaths import Death, read_deaths
from fleettrio.wire.headers import table_for
from fleettrio.wire.signing import Parsed, Refusal, Verifier, parse_delivery

STANDBY_RETRY_S = 10.0
"""The retry interval while another gateway is the reporter or this host lacks permission."""
RETRY_S = 2.0
PREFETCH = 32
CONFIRMED, UNROUTABLE, NACKED = "confirmed", "unroutable", "nacked"
CAUSES = ("expired", "maxlen", "delivery_limit", "rejected")
"""The reasons for which a broker dead-letters a message."""

log = get_logger("deadletters")


async def run_dead_letters(
    broker: BrokerSession,
    realm: Realm,
    verifier: Verifier,
    *,
    task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Report dead letters until cancelled. The broker redelivers an unfinished one to the next reporter."""
    task_status.started()
    send, letters = trio.open_memory_channel[list[RawDelivery]](2 * PREFETCH)
    while not await _try_consume(broker, realm, send):  # noqa: ASYNC110 - no event signals a free queue
        await trio.sleep(STANDBY_RETRY_S)
    log.info("reporting dead letters", fleet=realm.fleet.fleet_id)
    async for batch in letters:
        for letter in batch:
            while not await _process(letter, broker, realm, verifier):  # noqa: ASYNC110 - retry loop
                await trio.sleep(RETRY_S)


async def _try_consume(broker: BrokerSession, realm: Realm, send: trio.MemorySendChannel[list[RawDelivery]]) -> bool:
    is_denied, error = False, ""
    try:
        if REPORT not in realm.fleet.grants(realm.gateway.settings.me.host):
            return False
        await broker.consume(DEAD_LETTERS, prefetch=PREFETCH, deliveries=send)
    except ConsumerLocked as locked:
        is_denied = not locked.in_use  # otherwise another gateway is the reporter
        log.debug("not the reporter", reason=str(locked))
        return False
    except QueueUnavailable as unavailable:
        error = str(unavailable)
        return False
    finally:
        if realm.session is not None:
            realm.set_session(
                msgspec.structs.replace(realm.session, dead_letters_denied=is_denied, dead_letters_error=error)
            )
    return True


async def _process(letter: RawDelivery, broker: BrokerSession, realm: Realm, verifier: Verifier) -> bool:
    """Report, move and acknowledge one dead letter, in that order. Return False if a step was not confirmed."""
    parsed = parse_delivery(letter.headers, letter.body, body_limit=MAX_BODY_BYTES)
    death = _death_of(letter)
    unverified = _verification_error(parsed, verifier)
    if not unverified and isinstance(parsed, Parsed) and parsed.envelope.kind not in REPORTED_KINDS:
        COUNTERS.count("dead-discarded")
        broker.ack(letter.tag)
        return True
    report = None
    if not unverified and isinstance(parsed, Parsed):
        report = build_report(parsed, death, realm.fleet)
    if report is not None and death is not None and not await _is_known(report, death, realm):
        result = await realm.request(ReportRequested(NEW_CALL, report), object)
        ids = {"trace_id": report.trace_id, "msg_id": report.msg_id}
        if result in (CONFIRMED, UNROUTABLE):
            log.info("dead letter reported", **ids, host=report.host, reason=report.reason)
        else:
            log.warning("dead letter not reported", **ids, host=report.host, reason=result)
            if result not in (NACKED, PublishStatus.REJECTED):
                return False
    failpoint("D1-reported")
    why = f"{unverified or (death.reason if death else 'unknown')} {death.queue if death else '-'}"
    headers = forwarding_headers(letter, {"dead": f"{why} {realm.clock.now().wall} {realm.gateway.settings.me.host}"})
    event = RepublishRequested(NEW_CALL, OPS, REPORTED_KEY, True, 0, headers, letter.body)  # the queue has a TTL
    result = await realm.request(event, object)
    if realm.session is not None:
        realm.session.survey.note_move(is_unroutable=result == UNROUTABLE)
    if result == PublishStatus.REJECTED:  # keeping it would block the letters behind it
        log.warning("dead letter discarded", reason=result, letter=why)
    elif result != CONFIRMED:
        return False
    broker.ack(letter.tag)
    COUNTERS.count("dead", "unverified" if unverified else _cause(death))  # only now: the steps above may be repeated
    return True


def _death_of(letter: RawDelivery) -> Death | None:
    """Return why a message was dead-lettered: by the broker, or as a bundle's member (`daemon.broker.bundles`)."""
    death = next(iter(read_deaths(letter.headers.x_death)), None)
    if death is None and letter.headers.dead.startswith("rejected "):
        return Death("rejected", letter.headers.dead.split(" ")[1], "", 1, WallMs(0))
    return death


def _cause(death: Death | None) -> str:
    """Return the broker's reason as one of `CAUSES`. A publisher can forge any text in its place."""
    return death.reason if death and death.reason in CAUSES else OTHER


def _verification_error(parsed: Parsed | Refusal, verifier: Verifier) -> str:
    """Return why the sender cannot be verified, or an empty string if a fleet member signed the message."""
    if isinstance(parsed, Refusal):
        return parsed.reason
    return verifier.distrust(parsed)


async def _is_known(report: Report, death: Death, realm: Realm) -> bool:
    """Return whether this dead letter needs no report.

    That is the case if the recipient is on this host and has the message: the local record overrides whatever was put
    in the dead-letter queue. It is also the case if the journal shows that the letter was reported but not moved,
    because the reporter crashed or the broker rejected the move. A dead-lettering later than that entry, by the
    broker's clock, comes from a resend and is reported again.
    """
    (row,) = await realm.store.lookup_inbox([(report.msg_id, realm.storage_gid(report.gid))])
    if row is not None:
        return True
    lines = await realm.store.journal([report.msg_id])
    return any(line.what == REPORTED and line.gid == report.gid and line.at >= death.at for line in lines)


def forwarding_headers(letter: RawDelivery, hints: Mapping[str, str]) -> Mapping[str, bytes | str]:
    """Return the headers for republishing a dead letter: the signed ones verbatim, plus unsigned hints.

    The hints are dropped if they do not fit beside the signed headers. If the signed headers alone exceed the limit,
    the letter was never a valid message, and only the hints are kept with the body.
    """
    for attempt in (hints, None):
        with contextlib.suppress(MalformedEnvelope):
            return _table_of(letter, attempt)
    return hints


def _table_of(letter: RawDelivery, hints: Mapping[str, str] | None) -> dict[str, bytes | str]:
    """Return the signed headers with `hints`. Raise `MalformedEnvelope` if they exceed the size limit."""
    headers = letter.headers
    table = table_for(
        headers.fleet or b"", headers.sig or b"", headers.proof or b"", hop=headers.hop or b"", hints=hints
    )
    return {name: value for name, value in table.items() if value}
