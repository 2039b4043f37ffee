"""Handle the events of the bridge's spool, which takes the place of a broker session for bridged hosts.

Invariants:
1. A durable parcel counts as a publisher confirm. Its later stages (`BridgeStage`) are only displayed: nothing but the
   recipient's signed receipt decides an outcome.
2. What the gateway would resend in each broker session is spooled at start-up, and again only if spooling failed.
3. Open messages are queried, and recalls repeated, each time the courier connects.
"""

from collections import deque
from collections.abc import Callable, Mapping

from fleettrio.core.fleet.link import ForControl
from fleettrio.core.fleet.links import BridgeLink
from fleettrio.core.model.actions import Action, AppendJournal, Publish
from fleettrio.core.model.events import BridgeStatus, ParcelsSeen, Spooled
from fleettrio.core.model.handlers import Handlers, TimerHandlers
from fleettrio.core.model.rows import BridgeStage, SentState
from fleettrio.core.model.timers import Timers
from fleettrio.core.receipts.confirms import STORE, UNKNOWN, ConfirmHandler
from fleettrio.core.state.outbox import Outbox
from fleettrio.ids import HostId, Now, Seconds
from fleettrio.wire.kinds import RECEIPT_KINDS, Kind

RETRY_S = 30.0
MAX_UNSPOOLED = 1_024

HostHandler = Callable[[HostId, Now], list[Action]]


class Bridge:
    """Applies spool results and courier status. `resend` spools a host's outstanding messages of each kind."""

    def __init__(
        self,
        link: BridgeLink,
        confirms: ConfirmHandler,
        outbox: Outbox,
        timers: Timers,
        *,
        resend: Mapping[str, HostHandler],
        on_live: HostHandler,
    ) -> None:
        self._link = link
        self._confirms = confirms
        self._outbox = outbox
        self._timers = timers
        self._resend = resend
        self._on_live = on_live
        self._unspooled: deque[Publish] = deque(maxlen=MAX_UNSPOOLED)
        """Refusals and answers that could not be spooled. They have no row from which to rebuild them."""
        self.handlers: Handlers = {Spooled: self._spooled, ParcelsSeen: self._seen, BridgeStatus: self._status}
        self.timer_handlers: TimerHandlers = {
            "respool": lambda name, now: resend[name[0]](HostId(name[1]), now),
            "respool-receipts": self._respool_receipts,
        }

    def start(self, now: Now) -> list[Action]:
        """Spool whatever a restart or a store failure left outstanding."""
        hosts = sorted(self._link.hosts)
        return [action for host in hosts for resend in self._resend.values() for action in resend(host, now)]

    def _spooled(self, event: Spooled, now: Now) -> list[Action]:
        purpose, publish = self._link.complete(event.id)
        kind = publish.envelope.kind
        if event.leaf:
            self._outbox.written([row.key for row in publish.sent], event.leaf)
        if event.result == "confirmed":
            for row in publish.sent:
                self._outbox.set_bridge_stage(row.key, BridgeStage.SPOOLED)
        elif kind in RECEIPT_KINDS and isinstance(purpose, ForControl):
            if event.result != STORE:  # in that case the state was rolled back, and the request is delivered again
                self._unspooled.append(publish)
                self._timers.set_if_unset(("respool-receipts",), Seconds(now.mono + RETRY_S))
        elif kind == Kind.BROADCAST and not publish.sent and event.result != STORE:  # no row can show the failure
            subject = (publish.envelope.msg_id, None, publish.envelope.trace_id, publish.bridge_to)
            return [AppendJournal("broadcast", *subject, event.result, event.detail, alarm=True)]
        elif kind in self._resend:
            self._timers.set_if_unset(("respool", kind, publish.bridge_to), Seconds(now.mono + RETRY_S))
        if event.result in ("confirmed", UNKNOWN):
            return self._confirms.apply_result(purpose, event.result, event.detail, now)
        return self._confirms.not_written(purpose, event.result, event.detail, now)

    def _respool_receipts(self, _name: tuple[str, ...], _now: Now) -> list[Action]:
        publishes = list(self._unspooled)
        self._unspooled.clear()
        return [self._link.publish(p.bridge_to, ForControl(), p.envelope, p.body) for p in publishes]

    def _seen(self, event: ParcelsSeen, now: Now) -> list[Action]:
        actions: list[Action] = []
        for key, stage in event.stages:
            self._outbox.set_bridge_stage(key, stage)
            row = self._outbox.get(key)
            if stage and row and row.state is SentState.OUTCOME_UNKNOWN:  # a crash lost the record of the confirm
                actions += self._outbox.on_publish_result(key, "confirmed", "", now)
        return actions

    def _status(self, event: BridgeStatus, now: Now) -> list[Action]:
        hosts = sorted(self._link.hosts) if event.is_live and not self._link.status.is_live else []
        self._link.set_status(event)
        return [action for host in hosts for action in self._on_live(host, now)]
