"""Notify the operator of events that need attention, and track when the operator was last active."""

from collections.abc import Iterable, Iterator, Sequence

from fleettrio.core.asks.task_questions import task_of
from fleettrio.core.control.claims import CLAIMED_BY
from fleettrio.core.files.receiving import FileReceiver
from fleettrio.core.fleet.inactive import INACTIVE
from fleettrio.core.fleet.link import SETTLING_S, BrokerLink
from fleettrio.core.fleet.roster import OFFLINE_AFTER_MS, Roster
from fleettrio.core.fleet.ssh import SshRoutes
from fleettrio.core.inbound.loop_guard import LOOP
from fleettrio.core.model.actions import (
    Action,
    AppendJournal,
    Notify,
    RecordEntity,
    RecordInbox,
    RecordPeerEntities,
    RecordSent,
    RecordSetting,
    Resolve,
    StoreAction,
    StoreMessage,
)
from fleettrio.core.model.calls import NO_CALL, Accepted, Offered, WaitResult
from fleettrio.core.model.delegates import Delegations
from fleettrio.core.model.envelopes import GatewayIdentity
from fleettrio.core.model.events import Event, SshLink
from fleettrio.core.model.handlers import Handlers, TimerHandlers
from fleettrio.core.model.notices import request_of
from fleettrio.core.model.outcome import UNDELIVERED_STATES, has_failed, is_overdue
from fleettrio.core.model.rows import AgentStatus, Entity, InboxRow, InboxState, Key, Peer, PeerEntity, SentRow
from fleettrio.core.model.timers import Timers, at_wall
from fleettrio.core.notify.attention import AttentionListed, NotificationLimit
from fleettrio.core.notify.outages import OutageAlerts
from fleettrio.ids import Gid, HostId, Now, Seconds, WallMs, short_id
from fleettrio.states import inactive_text, link_advice, link_text
from fleettrio.wire.envelope import Kind

HOST = "host"
"""Notification kind and journal step (`AppendJournal.what`) for a peer that leaves, stops responding or returns."""
_WATCHED_ACTIONS = frozenset({RecordEntity, RecordPeerEntities, AppendJournal})
_VERBS = {
    Kind.REPLY: "replied",
    Kind.ASK: "asked a question",
    Kind.ANSWER: "answered",
    Kind.BROADCAST: "sent a broadcast",
}

SETTING = "person-seen"
RECORD_EVERY_MS = 60_000


def is_new_failure(action: RecordSent) -> bool:
    """Return whether this action newly marks a sent message as failed or expired."""
    return has_failed(action.row) and (action.before is None or not has_failed(action.before))


def reported_keys(actions: Iterable[Action]) -> set[Key]:
    """Return the keys of the sent messages whose status these actions return to a waiting call."""
    keys: set[Key] = set()
    for action in actions:
        match action:
            case Resolve(call, Accepted(rows) | WaitResult(rows)) if call != NO_CALL:
                keys.update(row.key for row in rows)
    return keys


def _delivered_keys(actions: Iterable[Action]) -> set[Key]:
    """Return the keys of the received messages that these actions deliver to a waiting call."""
    keys: set[Key] = set()
    for action in actions:
        match action:
            case Resolve(result=WaitResult() as result):
                keys.update((*result.answers, *result.questions))
            case Resolve(result=Offered(offered)):
                keys.update(offered)
    return keys


class OperatorAlerts:
    """Notifies the operator of blocked agents, message loops, failed sends and tasks, new messages and offline hosts.

    Rules:
    1. Notifications are derived from the core's actions and never alter them.
    2. `core.notify.attention` limits their rate. Each names its cause, to be sent later if that still holds.
    3. There is no notification for a message or failure that a waiting call returns directly, nor for a message whose
       claim another agent has won.
    4. A host is offline after 3 missed heartbeats while the broker is connected. If the broker is unreachable, that is
       reported instead of the individual hosts. Changes in a host's availability are also journalled.
    5. A message is announced only once its files are complete.
    6. An unavailable agent counts as blocked (`core.notify.outages`). The interval does not apply if it needs a person.
    7. `core.fleet.ssh` limits the notifications about ssh links and the hosts behind them.
    8. The agents and tasks of a delegate are left to it.
    """

    def __init__(
        self,
        me: GatewayIdentity,
        roster: Roster,
        link: BrokerLink,
        ssh: SshRoutes,
        files: FileReceiver,
        timers: Timers,
        outages: OutageAlerts,
        limit: NotificationLimit,
        delegations: Delegations,
    ) -> None:
        self._delegations = delegations
        self._outages = outages
        self._me = me
        self._roster = roster
        self._link = link
        self._ssh = ssh
        self._is_cut_off = False
        """Whether a member behind an ssh link has missed another host since it last heard one."""
        self._files = files
        self._incomplete: set[Key] = set()
        """The messages for the operator whose files are still arriving."""
        self._timers = timers
        self.limit = limit
        self._listed_hosts = frozenset[HostId]()
        """The managed hosts whose items are notified from their own list."""
        self.handlers: Handlers = {AttentionListed: self._on_listed}
        self._blocked = {e.gid for e in roster.entities.values() if e.status == AgentStatus.BLOCKED}
        self._offline = {p.host for p in roster.peers.values() if p.has_left}
        self.timer_handlers: TimerHandlers = {"silent": lambda name, now: self._on_timeout(HostId(name[0]), now)}

    def start(self, now: Now) -> list[Action]:
        """Start the heartbeat timeout of each host that was online when the previous process ended."""
        for peer in self._roster.peers.values():
            if peer.heard_at and not peer.has_left:
                self._expect_heartbeat(peer.host, now.wall, now)
        return []

    def observe(self, records: Sequence[StoreAction], effects: Sequence[Action], now: Now) -> list[Action]:
        """Return the notifications and journal entries caused by a batch of actions."""
        relevant = [*self._relevant(records)]
        if not relevant:
            return []
        reported, delivered = reported_keys(effects), _delivered_keys(effects)
        return [found for action in relevant for found in self._alerts_for(action, reported, delivered, now)]

    def _relevant(self, records: Sequence[StoreAction]) -> Iterator[StoreAction]:
        for action in records:  # the first test of each type is only quicker
            if type(action) is RecordSent:
                if action.row.state in UNDELIVERED_STATES and is_new_failure(action):
                    yield action
                elif is_overdue(action.row) and not action.row.wants_reply:  # `on_no_answer` reports a request
                    yield from () if action.before and is_overdue(action.before) else (action,)
            elif type(action) is RecordInbox:
                if self._incomplete and action.row.key in self._incomplete:
                    yield action
            elif type(action) is StoreMessage:
                if action.row.gid == self._me.human and not request_of(action.row, self._me.gid):
                    yield action
            elif type(action) in _WATCHED_ACTIONS:
                yield action

    def _alerts_for(self, action: Action, reported: set[Key], delivered: set[Key], now: Now) -> Iterator[Action]:
        match action:
            case RecordEntity(entity):
                yield from self._agent_changed(entity, now)
            case RecordPeerEntities(entities=agents):
                for agent in filter(self._outages.concerns, agents):
                    yield from self._outage_changed(agent, now)
            case AppendJournal(what="loop", reason="held") as note:
                trace = note.trace_id or ""
                yield from self._notify(LOOP, trace, trace, f"{note.detail}; held until you resume delivery", now)
            case RecordSent(row=row) if self._is_delegated(row):
                pass
            case RecordSent(row=row) if row.key not in reported and row.reason != CLAIMED_BY:
                cause = row.msg_id if row.wants_reply and row.kind == Kind.SEND else ""
                yield from self._notify("failed", row.gid, cause, self._failure_text(row), now)
            case StoreMessage(row=message) if message.key not in delivered:
                yield from self._announce(message, now)
            case RecordInbox(row=message) if message.key in self._incomplete:
                self._incomplete.remove(message.key)
                if message.state is InboxState.WAITING and message.key not in delivered:
                    yield from self._announce(message, now)

    # --- agents and messages

    def _agent_changed(self, entity: Entity, now: Now) -> Iterator[Action]:
        if self._outages.concerns(entity):
            yield from self._outage_changed(entity, now)
        if entity.status != AgentStatus.BLOCKED:
            self._blocked.discard(entity.gid)
        elif entity.gid not in self._blocked and not self._delegations.over(entity.gid):
            self._blocked.add(entity.gid)
            address = f"{entity.name}@{self._me.host}"
            text = f"{entity.name} is blocked at a dialog: fleettrio peek {address}"
            yield from self._notify("blocked", entity.gid, f"blocked {address}", text, now)

    def _outage_changed(self, agent: Entity | PeerEntity, now: Now) -> Iterator[Action]:
        yield from self._outages.journal(agent)
        is_listed = isinstance(agent, PeerEntity) and agent.host in self._listed_hosts
        if (news := self._outages.news(agent, now)) and not is_listed and not self._delegations.over(agent.gid):
            (text, needs_person), subject = news, f"outage {agent.gid}"
            if needs_person:
                self.limit.lift("blocked", subject)
            cause = f"unavailable {self._roster.address(agent.gid, HostId(''))}"
            yield from self._notify("blocked", subject, cause, text, now)

    def on_stall(self, subject: str, text: str, now: Now) -> Iterator[Action]:
        """Report tasks that wait for a person (`core.notify.stalls`)."""
        return self._notify("blocked", subject, f"stalled {subject.partition(' ')[2]}", text, now)

    def on_inactive(self, gid: Gid, now: Now) -> Iterator[Action]:
        """Report an agent whose task shows no activity (`core.notify.activity`), unless its host's list does."""
        remote = self._roster.remote_entities.get(gid)
        if remote is None or remote.host not in self._listed_hosts:
            address = self._roster.address(gid, HostId(""))
            subject = f"{INACTIVE} {address}"
            yield from self._notify(
                "blocked", subject, subject, f"{inactive_text(address)}: fleettrio peek {address}", now
            )

    def _announce(self, row: InboxRow, now: Now) -> Iterator[Action]:
        if not self._files.hold_reason(row):
            subject = row.turn_id if row.kind == Kind.ASK and task_of(row) else row.sender  # its task waits for it
            yield from self._notify("reply", subject, row.msg_id, self._message_text(row), now, about=row.key)
        elif row.state is InboxState.WAITING:
            self._incomplete.add(row.key)

    def on_no_answer(self, row: SentRow, notice: Key | None, now: Now) -> Iterator[Action]:
        """Report a request that may have been delivered, but gets no answer."""
        if self._is_delegated(row):
            return iter(())
        sender, to = self._roster.address(row.sender, self._me.host), self._roster.address(row.gid, row.to_host)
        short, cause = short_id(row.msg_id), row.reason or row.detail.partition(":")[0]  # the rest may quote the agent
        text = f"{short} from {sender} to {to} got no answer{f' ({cause})' if cause else ''}: fleettrio show {short}"
        return self._notify("failed", row.gid, row.msg_id, text, now, about=notice)

    def _is_delegated(self, row: SentRow) -> bool:
        return row.sender in self._delegations.by_gid or self._delegations.over(row.sender, row.gid) is not None

    def _failure_text(self, row: SentRow) -> str:
        sender, to = self._roster.address(row.sender, self._me.host), self._roster.address(row.gid, row.to_host)
        cause = ": ".join(part for part in (row.reason, row.detail) if part)
        state = "expired and never arrived" if row.expired_in_transit else row.state
        return f"{short_id(row.msg_id)} from {sender} to {to} {state}" + (f": {cause}" if cause else "")

    def _message_text(self, row: InboxRow) -> str:
        sender = self._roster.address(row.sender, row.from_host)
        command = "answer" if row.kind == Kind.ASK else "show"
        return (
            f"{sender} {_VERBS.get(Kind(row.kind), 'sent you a message')}: fleettrio {command} {short_id(row.msg_id)}"
        )

    # --- hosts

    def on_heartbeat(self, peer: Peer, now: Now) -> Iterator[Action]:
        """Report a host that has left or returned, and restart its heartbeat timeout."""
        self._is_cut_off = False
        if peer.has_left:
            self._timers.cancel(("silent", peer.host))
            if peer.host not in self._offline:
                yield from self._host_offline(peer.host, "left", f"{peer.host} is offline: its daemon was stopped", now)
            return
        if peer.host in self._offline:
            self._offline.discard(peer.host)
            yield AppendJournal(HOST, None, None, None, peer.host, "back")
        self._expect_heartbeat(peer.host, peer.heard_at, now)

    def _expect_heartbeat(self, host: HostId, heard_at: WallMs, now: Now) -> None:
        if host not in self._roster.bridged:
            self._timers.set(("silent", host), at_wall(WallMs(heard_at + OFFLINE_AFTER_MS + 1), now))

    def _on_timeout(self, host: HostId, now: Now) -> list[Action]:
        peer = self._roster.peers.get(host)
        if peer is None or not self._roster.is_offline(host, now.wall):
            if peer is not None and not peer.has_left:
                self._expect_heartbeat(host, peer.heard_at, now)
            return []
        if not self._link.is_open or self._link.is_settling(now):
            self._timers.set(("silent", host), Seconds(now.mono + SETTLING_S + OFFLINE_AFTER_MS / 1000))
            text = f"cannot reach other hosts: {self._link.detail or 'the broker is unreachable'}"
            if self._link.is_open or self._is_cut_off or self._ssh.is_quiet(host):
                return []
            self._is_cut_off = self._me.host in self._ssh.members
            return list(self._notify(HOST, "", None, text, now))
        text = f"{host} stopped responding; it may be asleep, powered off or disconnected"
        return list(self._host_offline(host, "silent", "" if self._ssh.is_quiet(host) else text, now))

    def on_links_stopped(self, links: Iterable[SshLink], now: Now) -> list[Action]:
        """Report ssh links that need the operator. What ssh printed is left out: a notification leaves the host."""
        actions: list[Action] = []
        for link in links:
            text = f"{link_text(link.host, link.state)}; {link_advice(link.ssh, link.state)}"
            self.limit.lift(HOST, f"link {link.host}")
            actions += self._notify(HOST, f"link {link.host}", None, text, now)
        return actions

    def _host_offline(self, host: HostId, reason: str, text: str, now: Now) -> Iterator[Action]:
        self._offline.add(host)
        yield AppendJournal(HOST, None, None, None, host, reason)
        if text:
            yield from self._notify(HOST, host, host, text, now)

    # --- rate limiting

    def _notify(
        self, what: str, subject: str, cause: str | None, text: str, now: Now, about: Key | None = None
    ) -> Iterator[Action]:
        return self.limit.notify(Notify(what=what, text=text, about=about), subject, cause, now)

    def _on_listed(self, event: AttentionListed, now: Now) -> list[Action]:
        self._listed_hosts = event.hosts
        return [*self.limit.on_listed(event, self._offline, now)]


class OperatorActed(Event, frozen=True):
    """The operator ran a command from a terminal on this host."""


class OperatorActivity:
    """Tracks when the operator last ran a command from a terminal.

    After more than 15 minutes away, the operator's first view of the fleet includes a summary of what happened. Scripts
    that use the operator's token and prompts typed into an agent do not count as activity.
    """

    def __init__(self, seen_at: WallMs) -> None:
        self.seen_at = seen_at
        """Time of the operator's last command, or 0 if none is known."""
        self._recorded = seen_at
        self.handlers: Handlers = {OperatorActed: self._acted}

    def _acted(self, _: OperatorActed, now: Now) -> list[Action]:
        """Update the time of the last command. It is stored at most once a minute, which is precise enough."""
        self.seen_at = now.wall
        if abs(now.wall - self._recorded) < RECORD_EVERY_MS:
            return []
        self._recorded = now.wall
        return [RecordSetting(SETTING, str(now.wall))]
