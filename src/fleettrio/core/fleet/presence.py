"""Publish this host's heartbeats and announce its entities. `core.fleet.peers` is the receiving side.

An idle fleet costs one signed message per host and heartbeat interval. An entity is announced when it changes, at most
once a second unless a worker's room grows. A peer that misses an announcement notices from the next heartbeat's
`rosterRev` and requests the whole roster. At shutdown the final heartbeat sets `leaving`, so that peers need not wait
for three missed heartbeats.
"""

from collections.abc import Callable

import msgspec

from fleettrio.core.fleet.epochs import CLONE_GRACE_S, Epochs
from fleettrio.core.fleet.link import BrokerLink, ForControl, ForHeartbeat, LinkState
from fleettrio.core.fleet.roster import HEARTBEAT_INTERVAL_S, Roster
from fleettrio.core.model.actions import Action, AppendJournal, EndSession, Resolve
from fleettrio.core.model.envelopes import GatewayIdentity, control, presence
from fleettrio.core.model.events import ControlLocked, HeartbeatDue, ProcessStalled
from fleettrio.core.model.handlers import Handlers, TimerHandlers
from fleettrio.core.model.requests import CloneCleared
from fleettrio.core.model.rows import Entity, Waits
from fleettrio.core.model.timers import Timers
from fleettrio.errors import MalformedEnvelope
from fleettrio.ids import Gid, HostId, Now, Seconds, TraceId, WallMs
from fleettrio.wire.bodies import EntityPresence, GatewayPresence, OutageEntry, PauseEntry, RosterPart
from fleettrio.wire.envelope import Envelope, Kind
from fleettrio.wire.signing import VerifiedEnvelope

DEBOUNCE_S = 1.0
REANNOUNCE_INTERVAL_S = 60.0
ENTITIES_PER_PART = 64
ECHO_TIMEOUT_S = 3 * HEARTBEAT_INTERVAL_S
CONGESTED_ECHO_TIMEOUT_S = 60.0
"""A router's queue can delay both lanes, and ending the session would discard the data lane's backlog."""


class HeartbeatSender:
    """Publishes heartbeats and entity entries, and answers roster requests."""

    def __init__(
        self,
        me: GatewayIdentity,
        roster: Roster,
        link: BrokerLink,
        timers: Timers,
        epochs: Epochs,
        *,
        version: str,
        trace_id: TraceId,
        kinds: tuple[str, ...],
        profiles: Callable[[], tuple[str, ...]],
        pauses: Callable[[], tuple[PauseEntry, ...]],
        quotes_clients: bool,
    ) -> None:
        self._quotes_clients = quotes_clients
        self._me = me
        self._roster = roster
        self._link = link
        self._timers = timers
        self._epochs = epochs
        self._version = version
        self._trace_id = trace_id
        self._kinds = kinds
        self._profiles = profiles
        self._pauses = pauses
        self._last_echo_at = Seconds(0)
        self._reannounced_at = Seconds(-REANNOUNCE_INTERVAL_S)
        self._is_leaving = False
        self.handlers: Handlers = {
            HeartbeatDue: lambda _, now: self.send_heartbeat(now),
            ControlLocked: lambda _, now: self._probe_for_clone(now),
            ProcessStalled: self._stalled,
            CloneCleared: self._clone_cleared,
        }
        self.timer_handlers: TimerHandlers = {
            "announce": lambda name, now: self.announce(Gid(name[0]), now),
            "heartbeat": lambda _, now: self.send_heartbeat(now),
            "goodbye": lambda _, __: self.disconnect_if_cloned(),
        }

    def session_opened(self, now: Now) -> list[Action]:
        """Send the first heartbeat of a session."""
        self._last_echo_at = now.mono
        self._is_leaving = False
        return self.send_heartbeat(now)

    def on_own_presence(self, heartbeat: GatewayPresence | None, sent_at: WallMs, now: Now) -> list[Action]:
        """Handle a heartbeat or entity entry signed with this host's key.

        A heartbeat from a clone schedules the end of the session.
        """
        self._last_echo_at = now.mono
        if heartbeat is None or not (alarms := self._epochs.detect_clone(heartbeat.epoch, heartbeat.seq, sent_at)):
            return []
        self._timers.set(("goodbye",), Seconds(now.mono + CLONE_GRACE_S))
        return [*alarms, *self._publish_heartbeat(now)]

    def disconnect_if_cloned(self) -> list[Action]:
        """End the session if there is a clone, which by now has had time to receive our heartbeat."""
        return [EndSession(self._epochs.clone_error)] if self._epochs.clone_error else []

    def unblocked(self, now: Now) -> None:
        """Restart the wait for our own heartbeat, which could not come back while the broker blocked publishes."""
        self._last_echo_at = now.mono

    def refused(self, host: HostId, known: str, now: Now) -> list[Action]:
        """Handle a `stale-epoch` refusal by sending a heartbeat numbered above the one that `host` knows."""
        recorded = self._epochs.refused(host, known, now)
        return [*recorded, *self.send_heartbeat(now)] if recorded else []

    def _clone_cleared(self, event: CloneCleared, now: Now) -> list[Action]:
        return [*self._epochs.clear_clone(now), Resolve(event.call, None)]

    def _stalled(self, event: ProcessStalled, _: Now) -> list[Action]:
        """Bring timers forward by the time the machine was suspended, and end the session.

        The broker may have given our queues to another consumer during the stall. In-flight deliveries are therefore
        not committed (`fleet.consume`); the next session redelivers those that are still ours.
        """
        self._timers.bring_forward(event.slept)
        self._link.woke()
        return [EndSession(f"this process stalled for {event.seconds:.0f} s")]

    # --- publishing

    def send_heartbeat(self, now: Now) -> list[Action]:
        """Send a heartbeat, or end the session if our own heartbeats have not come back for three intervals."""
        if not self._link.is_open or self._is_leaving or self._epochs.clone_error:
            return []
        limit_s = CONGESTED_ECHO_TIMEOUT_S if self._link.is_congested(now) else ECHO_TIMEOUT_S
        if self._link.state is LinkState.UP and now.mono - self._last_echo_at > limit_s:
            return [EndSession(f"own heartbeat not heard for {limit_s:.0f} s")]
        return self._publish_heartbeat(now)

    def schedule_heartbeat(self, now: Now) -> None:
        """Send a heartbeat next. Among actions that wait for a commit, a later heartbeat could overtake it."""
        self._timers.set_if_unset(("heartbeat",), now.mono)

    def _probe_for_clone(self, now: Now) -> list[Action]:
        """Send a heartbeat without a session, because another connection holds our control queue.

        If that connection belongs to a clone, the clone detects this heartbeat and stops, as we do on receiving its
        own.
        """
        if self._epochs.clone_error:
            return []
        self._link.locked()
        return self._publish_heartbeat(now)

    def leave(self, now: Now) -> list[Action]:
        """Send this process's final heartbeat."""
        if not self._link.is_open:
            return []
        self._is_leaving = True
        return self._publish_heartbeat(now)

    def _publish_heartbeat(self, now: Now) -> list[Action]:
        recorded = self._epochs.next_heartbeat(now)
        body = GatewayPresence(
            epoch=self._epochs.epoch,
            seq=self._epochs.seq,
            roster_rev=self._roster.rev,
            trust_rev=self._roster.trust_rev,
            trust_digest=self._roster.trust_digest,
            entities=len(self._roster.entities),
            profiles=self._profiles(),
            kinds=self._kinds,
            version=self._version,
            clock=now.wall,
            leaving=self._is_leaving,
            pauses=self._pauses(),
        )
        envelope = presence(self._me, None, trace_id=self._trace_id, now=now)
        return [*recorded, *self._publish(envelope, body, now)]

    def changed(self, gid: Gid, now: Now) -> None:
        """Schedule the announcement of a changed local entity within one second."""
        self._timers.set_if_unset(("announce", gid), Seconds(now.mono + DEBOUNCE_S))

    def reannounce(self, now: Now) -> None:
        """Announce the local entities again for an untrusted host that asked for the roster, at most once a minute."""
        if now.mono < self._reannounced_at + REANNOUNCE_INTERVAL_S:
            return
        self._reannounced_at = now.mono
        for gid in list(self._roster.entities)[:ENTITIES_PER_PART]:
            self.changed(gid, now)

    def announce(self, gid: Gid, now: Now) -> list[Action]:
        entity = self._roster.entities.get(gid)
        if not self._link.is_open or entity is None:
            return []
        envelope = presence(self._me, gid, trace_id=self._trace_id, now=now)
        return self._publish(envelope, self._entry(entity), now)

    def announce_removal(self, entity: Entity, now: Now) -> list[Action]:
        if not self._link.is_open:
            return []
        envelope = presence(self._me, entity.gid, trace_id=self._trace_id, now=now)
        return self._publish(
            envelope, self._entry(msgspec.structs.replace(entity, status="gone", rev=self._roster.rev)), now
        )

    def _entry(self, entity: Entity) -> EntityPresence:
        """Presence is never encrypted, so a host that requires encryption leaves out a client's error text."""
        if entity.unavailable and not self._quotes_clients:
            entity = msgspec.structs.replace(entity, unavailable=msgspec.structs.replace(entity.unavailable, text=""))
        return entry_of(entity, self._roster.inactive.since.get(entity.gid, 0))

    def _publish(self, envelope: Envelope, body: GatewayPresence | EntityPresence, now: Now) -> list[Action]:
        """Publish a presence message. An unencodable one is journalled and skipped, so it cannot block the others."""
        try:
            data = body.to_bytes()
        except MalformedEnvelope as error:
            gid = Gid(body.gid) if isinstance(body, EntityPresence) else None
            detail = str(error)[:200]
            return [AppendJournal("unsaid", None, gid, self._trace_id, self._me.host, "malformed", detail, alarm=True)]
        return [self._link.publish(ForHeartbeat(), envelope, data)]

    def on_roster_ask(self, message: VerifiedEnvelope, now: Now) -> list[Action]:
        entities = [entry for e in self._roster.entities.values() if is_encodable(entry := self._entry(e))]
        parts = max(1, -(-len(entities) // ENTITIES_PER_PART))
        actions: list[Action] = []
        for part in range(parts):
            body = RosterPart(
                roster_rev=self._roster.rev,
                part=part,
                parts=parts,
                entities=tuple(entities[part * ENTITIES_PER_PART : (part + 1) * ENTITIES_PER_PART]),
            )
            envelope = control(
                self._me, Kind.ROSTER, message.envelope.host, trace_id=message.envelope.trace_id, now=now
            )
            actions.append(self._link.publish(ForControl(), envelope, body.to_bytes()))
        return actions


def entry_of(entity: Entity, inactive_since: int = 0) -> EntityPresence:
    """Build an entity's public presence entry, which omits its token, pane and working directory."""
    outage = entity.unavailable
    return EntityPresence(
        gid=entity.gid,
        salt=entity.salt,
        name=entity.name,
        role=entity.role,
        takes=entity.takes,
        groups=entity.groups,
        status=entity.listed_status,
        since=entity.since,
        harness=entity.harness,
        wakes=entity.wakes,
        full=entity.full,
        repo=entity.repo,
        head=entity.head,
        rev=entity.rev,
        waits=(Waits.WORK if entity.waits and entity.status != "idle" else entity.waits).value,
        unavailable=OutageEntry(reason=outage.reason, text=outage.text, until=outage.until) if outage else None,
        fresh=entity.fresh,
        renewal=entity.renewal.value,
        disconnected=entity.disconnected,
        room=entity.room,
        inactive_since=inactive_since,
    )


def is_encodable(entry: EntityPresence) -> bool:
    """Return whether the wire format can encode the entry. `announce` journals those that it cannot."""
    try:
        entry.to_bytes()
    except MalformedEnvelope:
        return False
    return True
