"""Report dead-lettered messages to their senders.

The broker moves a message to `fleet.dlq` if it expires in its queue, overflows the queue or is redelivered too often.
One gateway with the `report` grant consumes it, notifies the host that signed it and moves it to `fleet.dlq.reported`.
The coordinator's virtual host works the same way, using the coordinator's fleet file (`core.coordinator`).

Invariants:
1. Signature and host are verified, but expiry is not, since expired messages are expected here. An untrusted message is
   moved without a report.
2. The signing host gets one FAILED receipt with the leaf hash and one of `DEAD_LETTER_REASONS`.
   A rejected message was already reported by the host that refused it. A report leaves the outcome unknown until the
   recipient's host has been asked (`core.state.outcomes`).
3. Only kinds whose sender awaits an outcome are reported and kept. Other kinds are acknowledged and counted.
4. The order is report, move, acknowledge. Reports are journaled, so a crash between these steps does not repeat one. A
   message that is resent and dead-lettered again is reported again.
5. One host cannot block the reports for others: if its control queue is full, the message is moved unreported. That
   host queries its open messages when it reconnects.
"""

from fleettrio.core.fleet.link import BrokerLink, ForCall
from fleettrio.core.model import envelopes
from fleettrio.core.model.actions import Action, AppendJournal, Republish, Resolve
from fleettrio.core.model.envelopes import GatewayIdentity, gateway_of
from fleettrio.core.model.handlers import Handlers
from fleettrio.core.model.kinds import REPORTED_KINDS
from fleettrio.core.model.requests import ReportRequested, RepublishRequested
from fleettrio.core.model.rows import Report
from fleettrio.core.model.topology import lead_key
from fleettrio.ids import Gid, HostId, Now
from fleettrio.wire.bodies import Failed
from fleettrio.wire.deaths import Death
from fleettrio.wire.envelope import Kind
from fleettrio.wire.fleet import Fleet
from fleettrio.wire.gids import is_gid
from fleettrio.wire.signing import Parsed

REPORTED = "dead-letter"
"""Name of the journal entry for a report."""
_REASONS = {"expired": "expired", "maxlen": "overflow", "delivery_limit": "delivery-limit"}
"""Maps the broker's `x-death` reason to the FAILED reason. `rejected` is reported by the refusing host instead."""
DEAD_LETTER_REASONS = frozenset(_REASONS.values())
"""FAILED reasons that only a dead-letter reporter uses. A host that received the message never does."""


def build_report(item: Parsed, death: Death | None, fleet: Fleet) -> Report | None:
    """Build the report for a verified dead letter, or return None if it needs no report."""
    envelope = item.envelope
    if death is None or envelope.kind not in REPORTED_KINDS or death.reason not in _REASONS:
        return None
    gid = _recipient(death.queue, envelope.to, fleet)
    if gid is None:
        return None
    return Report(
        host=envelope.host,
        msg_id=envelope.msg_id,
        gid=gid,
        leaf=item.leaf,
        trace_id=envelope.trace_id,
        reason=_REASONS[death.reason],
        detail=f"in {death.queue[:120]}",
    )


def _recipient(queue: str, to: str, fleet: Fleet) -> Gid | None:
    """Return the owner of the queue that dead-lettered a message, or None if the message was not addressed there.

    A copy in another queue says nothing about the original. The queue name is untrusted, because anyone who publishes a
    copy to the dead-letter queue can forge it.
    """
    kind, _, rest = queue.partition(".")
    name = rest.partition(".")[0]
    match kind:
        case "control" if rest == to:
            return gateway_of(fleet.fleet_id, HostId(rest))
        case "lead" if lead_key(name) == to and (host := fleet.host_of_lead(name)):
            return gateway_of(fleet.fleet_id, host)
        case "agent" if is_gid(name) and (name == to or to.startswith("broadcast.")):
            return Gid(name)
    return None


class DeadLetterReporter:
    """Publishes dead-letter reports and republishes dead letters."""

    def __init__(self, me: GatewayIdentity, link: BrokerLink) -> None:
        self._me = me
        self._link = link
        self.handlers: Handlers = {ReportRequested: self._report, RepublishRequested: self._republish}

    def _report(self, event: ReportRequested, now: Now) -> list[Action]:
        """Publish a report and resolve the call with the result. The report is journaled once the broker has it."""
        report = event.report
        journal_entry = AppendJournal(
            REPORTED, report.msg_id, report.gid, report.trace_id, report.host, report.reason, report.detail
        )
        body = Failed(gid=report.gid, leaf=report.leaf, reason=report.reason, detail=report.detail, at=now.wall)
        envelope = envelopes.report(
            self._me, Kind.FAILED, report.host, trace_id=report.trace_id, now=now, re=report.msg_id
        )
        return [self._link.publish(ForCall(event.call, journal_entry), envelope, body.to_bytes())]

    def _republish(self, event: RepublishRequested, now: Now) -> list[Action]:
        """Publish a message that another host signed, unchanged."""
        if not self._link.is_open:
            return [Resolve(event.call, "outcome-unknown")]
        action = Republish(
            id=self._link.register(ForCall(event.call), event.lane),
            exchange=event.exchange,
            routing_key=event.routing_key,
            persistent=event.persistent,
            expiration_ms=event.expiration_ms,
            headers=event.headers,
            body=event.body,
            lane=event.lane,
        )
        return [self._link.route(action)]
