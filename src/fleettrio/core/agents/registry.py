"""Attach and detach local agents and track their status.

    (unknown) ──attach──► idle ◄──► working, blocked ──session ends──► away ──attach──► idle
                            └──────────── detach --forget ─────────────────────► gone

An `away` agent keeps its gid, name and inbox, and its messages stay queued. `gone` is permanent: queued messages fail
and the gid is never reused. A `stopping` agent cannot be attached or detached, because a STOP request is waiting for it
to end.
"""

from collections.abc import Callable

import msgspec

from fleettrio.core.fleet.presence import HeartbeatSender
from fleettrio.core.fleet.roster import Roster
from fleettrio.core.inbound.inbox import Inbox
from fleettrio.core.model.actions import (
    Action,
    CloseInbox,
    DropEntity,
    Fail,
    OpenInbox,
    RecordEntity,
    Resolve,
    WatchEntity,
)
from fleettrio.core.model.calls import AttachedAs
from fleettrio.core.model.depth import Depths
from fleettrio.core.model.events import AgentNotReady, AgentSeen, SessionSeen, TreeMoved
from fleettrio.core.model.handlers import CoreCallbacks, Handlers
from fleettrio.core.model.requests import AttachRequested, CallId, DetachRequested
from fleettrio.core.model.rows import Entity
from fleettrio.core.state.ledger import queue_owner
from fleettrio.errors import FAILED, ProtocolMisuse
from fleettrio.ids import Gid, Now


class AgentRegistry:
    """Applies attach and detach requests and status observations to the roster."""

    def __init__(
        self,
        roster: Roster,
        inbox: Inbox,
        presence: HeartbeatSender,
        depths: Depths,
        *,
        on_gone: Callable[[Gid, Now], list[Action]],
        on_attached: Callable[[Entity, Now], None],
        on_returned: Callable[[Entity, Now], None],
        callbacks: CoreCallbacks,
    ) -> None:
        self._on_attached = on_attached
        self._on_returned = on_returned
        self._roster = roster
        self._inbox = inbox
        self._presence = presence
        self._on_gone = on_gone
        self._callbacks = callbacks
        self._depths = depths
        self.handlers: Handlers = {
            AttachRequested: self.attach,
            DetachRequested: self.detach,
            AgentSeen: self.on_agent_seen,
            AgentNotReady: self.not_ready,
            SessionSeen: self.session_seen,
            TreeMoved: self.tree_moved,
        }

    def attach(self, event: AttachRequested, now: Now) -> list[Action]:
        """Register a new or returning agent and start delivering its queued messages."""
        entity = event.entity
        known = self._roster.entities.get(entity.gid)
        if known is not None and known.status == "stopping":
            return [_stopping_error(event.call, known)]
        entity = self._roster.put(_returning(entity, known) if known else entity)
        self._on_attached(entity, now)
        if known is not None and known.status == "away":
            self._on_returned(entity, now)
        self._presence.changed(entity.gid, now)
        actions: list[Action] = [RecordEntity(entity), WatchEntity(entity, present=True)]
        if known is None or queue_owner(known) != queue_owner(entity):
            actions.append(OpenInbox(queue_owner(entity)))
        actions += self._inbox.push_delivery.reattached(entity.gid, now)
        if known is not None and (known.takes, entity.takes) == ("push", "pull"):  # its messages now count as `held`
            queued = [row for rows in self._inbox.ledger.queue(entity.gid).queues() for row in rows]
            actions += [action for row in queued for action in self._inbox.ledger.change_and_notify(row, now)]
        if known is not None and (known.takes, entity.takes) == ("pull", "push"):
            actions += self._inbox.intake.end_possibly_injected(entity.gid, now)
        return [*actions, Resolve(event.call, AttachedAs(entity)), *self._inbox.push_delivery.pump(entity.gid, now)]

    def unbound(self, gid: Gid, keys: tuple[str, ...]) -> list[Action]:
        """Record that the broker has unbound the agent's inbox from these broadcast keys."""
        entity = self._roster.entities.get(gid)
        if entity is None or not keys:
            return []
        left = tuple(key for key in entity.left if key not in keys)
        self._roster.put_unannounced(msgspec.structs.replace(entity, left=left))
        return [RecordEntity(self._roster.entities[gid])]

    def detach(self, event: DetachRequested, now: Now) -> list[Action]:
        """Mark an agent `away`, or remove it permanently if `event.forget` is set."""
        call, gid = event.call, event.gid
        entity = self._roster.entities.get(gid)
        if entity is None:
            raise ProtocolMisuse(f"detach of {gid}, which is not on this host")
        if entity.status == "stopping":
            return [_stopping_error(call, entity)]
        if not event.forget:
            seen = AgentSeen(gid, "away", may_be_running=event.may_be_running)
            observed = self._callbacks.agent_seen(entity, seen, now)
            # `wakes=False`: a detached agent is not watched for its return, even after a restart.
            away = self._roster.put(msgspec.structs.replace(entity, status="away", since=now.wall, wakes=False))
            self._presence.changed(gid, now)
            return [*observed, RecordEntity(away), WatchEntity(away, present=False), Resolve(call, AttachedAs(away))]
        return [
            *self.remove(entity, now, may_be_running=event.may_be_running),
            WatchEntity(entity, present=False),
            CloseInbox(queue_owner(entity)),
            *self._presence.announce_removal(entity, now),
            Resolve(call, AttachedAs(msgspec.structs.replace(entity, status="gone"))),
        ]

    def remove(self, entity: Entity, now: Now, *, may_be_running: bool = False) -> list[Action]:
        """Drop an agent from the roster, end its tasks, asks and queued messages, and release its claims."""
        gid = entity.gid
        ended = self._callbacks.agent_seen(entity, AgentSeen(gid, "gone", may_be_running=may_be_running), now)
        ended += self._inbox.close(gid, "recipient-gone", now)
        self._roster.drop(gid)
        self._depths.forget(gid)
        return [*ended, *self._on_gone(gid, now), DropEntity(gid)]

    def on_agent_seen(self, event: AgentSeen, now: Now) -> list[Action]:
        """Apply a reported or observed status. If the agent is idle, try to deliver its next message."""
        gid, status = event.gid, event.status
        entity = self._roster.entities.get(gid)
        if gid in self._roster.starting:
            self._roster.mark_seen_starting(gid)
        # A write or hook that was in flight when the agent was detached must not revive it.
        if entity is None or entity.status in ("stopping", "gone") or entity.is_detached:
            return []
        actions = self._callbacks.agent_seen(entity, event, now)
        if entity.status != status:
            if entity.status == "away":
                self._on_returned(entity, now)
            self._depths.status_changed(gid, status)
            entity = self._roster.put(
                msgspec.structs.replace(entity, status=status, since=now.wall, shown=event.observed)
            )
            self._presence.changed(gid, now)
            actions.append(RecordEntity(entity))
        elif event.observed and not entity.shown:
            entity = self._roster.put_unannounced(msgspec.structs.replace(entity, shown=True))
            actions.append(RecordEntity(entity))
        actions += self._inbox.push_delivery.set_problem(gid, event.problem, now)
        return [*actions, *(self._inbox.push_delivery.pump(gid, now) if status == "idle" else [])]

    def tree_moved(self, event: TreeMoved, now: Now) -> list[Action]:
        """Announce the agent's new repository and commit, which peers use for drift detection."""
        entity = self._roster.entities.get(event.gid)
        if entity is None or (entity.repo, entity.head) == (event.repo, event.head):
            return []
        entity = self._roster.put(msgspec.structs.replace(entity, repo=event.repo, head=event.head))
        self._presence.changed(entity.gid, now)
        return [RecordEntity(entity)]

    def session_seen(self, event: SessionSeen, now: Now) -> list[Action]:
        """Record an agent's new harness session, for example after `/clear`.

        The agent keeps its identity, so the change is not announced to peers.
        """
        entity = self._roster.entities.get(event.gid)
        if entity is None:
            return []
        seen = msgspec.structs.replace(entity, session=event.session or entity.session)
        if seen == entity:
            return []
        self._roster.put_unannounced(seen)
        return [RecordEntity(seen), WatchEntity(seen, present=True)]  # another transport may be available now

    def not_ready(self, event: AgentNotReady, now: Now) -> list[Action]:
        """Handle a delivery that could not start, and apply the status observed during the attempt."""
        self._inbox.push_delivery.not_ready(event.gid, event.why, now)
        if self._roster.delivery_mode(event.gid) != "push":  # the attempt belongs to an earlier attachment
            return []
        receipts = self._inbox.push_delivery.report_screen(event.gid, event.why if event.unrecognised else "", now)
        if event.gone:
            away = AgentSeen(event.gid, "away", problem=self._inbox.push_delivery.problem(event.gid))
            return [*receipts, *self.on_agent_seen(away, now)]
        is_busy = event.status in ("working", "blocked")
        return [
            *receipts,
            *(self.on_agent_seen(AgentSeen(event.gid, event.status, observed=True), now) if is_busy else []),
        ]


def _stopping_error(call: CallId, entity: Entity) -> Fail:
    text = f"{entity.name} is being stopped"
    return Fail(call, FAILED, "stopping", text, "try again shortly, or use another name")


def _returning(entity: Entity, known: Entity) -> Entity:
    """Keep the state of an agent's tasks and model, and the broadcast keys that the broker has yet to unbind."""
    previous_keys = {*known.left, *queue_owner(known).broadcast_keys}
    left = tuple(sorted(previous_keys - {*queue_owner(entity).broadcast_keys}))
    kept = ("waits", "unavailable", "outage_tries", "outage_since", "withdrawn") if entity.is_model else ("waits",)
    return msgspec.structs.replace(entity, left=left, **{name: getattr(known, name) for name in kept})
