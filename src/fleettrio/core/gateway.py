"""The entry point of the core: a synchronous state machine that lives as long as the daemon.

`handle(event, now)` processes an event and `expire(now)` processes due timers. Both return a list of actions: store
actions first, then side effects, each group in the order in which it was decided. The caller must keep that order and
commit the preceding store actions before it performs a side effect. To process a batch, call `decide` for each event
and then `settle` once.

Invariants:
1. The core never reads a clock, a socket or a file. Ids and the time are passed in.
2. An event that a peer can cause is legal in every state. An event that only the local I/O layer can cause raises
   `ProtocolMisuse`, and changes nothing, if the current state does not allow it.
3. Message state outlives broker sessions.
"""

from collections import Counter
from collections.abc import Sequence

from fleettrio.core.fleet.bundling import Bundler
from fleettrio.core.inbound.gate import NeedsNewConversation
from fleettrio.core.model import events as ev
from fleettrio.core.model import requests
from fleettrio.core.model.actions import Action, OpenInbox, WatchEntity, split_actions
from fleettrio.core.model.events import PromptTyped
from fleettrio.core.model.handlers import Handler, Handlers, TimerHandlers, merge_tables
from fleettrio.core.model.kinds import LIVE_KINDS
from fleettrio.core.model.rows import InboxRow, InboxState, SentRow, SentState
from fleettrio.core.model.settings import RestoredState, Settings
from fleettrio.core.model.topology import InboxQueue
from fleettrio.core.state.ledger import queue_owner
from fleettrio.core.tasks.open_tasks import Task, was_received
from fleettrio.core.wiring import Components
from fleettrio.errors import ProtocolMisuse
from fleettrio.ids import BRIDGE_EPOCH, Gid, HostId, MsgId, Now, Seconds, WallMs
from fleettrio.wire.envelope import Envelope, Kind
from fleettrio.wire.files import Content, contents_of
from fleettrio.wire.fleet import Fleet


class Gateway:
    """Turns events into actions for one host, and answers queries about its state."""

    def __init__(self, settings: Settings, restored: RestoredState) -> None:
        self.settings = settings
        self.components = components = Components(settings, restored)
        """Internal to the core. Other layers read the attributes below and call the query methods."""
        self.roster = components.roster
        self.link = components.link
        self.links = components.links
        self.bundler = Bundler(self.roster, components.outbox.get)
        self.ssh = components.ssh
        self.encryption = components.encryption
        self.coordinator_encryption = components.coordinator_encryption
        self.ledger = components.ledger
        self.outbox = components.outbox
        self.leads = components.leads
        self.coordination = components.coordination
        self.trust = components.trust
        self.pauses = components.pauses
        self.turns = components.turns
        self.tasks = components.tasks
        self.spawns = components.spawns
        self.delegations = components.delegations
        self.scheduler = components.scheduler
        self.pools = components.pools
        self.files = components.files
        self.erasures = components.erasures
        self.clock_guard = components.clock_guard
        self.activity = components.activity
        self.path_tests = components.path_tests
        self._restored = restored
        self.safe_mode_reason = ""
        self.handlers, self.timer_handlers = self._handlers(), self._timer_handlers()
        self.inbox_state: dict[Gid, str] = {}
        """`open` or an error code for each inbox in this session. An inbox that is still opening has no entry."""
        self.undeclared_inboxes: set[Gid] = set()
        """The inboxes that this session has yet to declare. After a loss of broker data, sends to them would fail."""

    # --- driving the state machine

    def start(self, now: Now) -> list[Action]:
        """Recover the previous process's unfinished work and resume watching agents. Call once, before any event."""
        actions = [*self.components.epochs.start(now), *self.clock_guard.observe(now)]
        actions += self.components.peer_tracker.start(now)
        actions += [*self.outbox.start(now), *self.components.spawn_client.start(now)]
        entities = self.roster.entities.values()
        actions += [WatchEntity(e, present=True) for e in entities if not self.spawns.needs_adoption(e.gid)]
        restored, gateway_gid = self._restored, self.settings.me.gid
        self.components.depths.start(restored.delivered)
        self.components.loop_guard.start(restored.inbox)
        self.components.outcome_notices.start(restored.inbox, restored.sent)
        actions += self.components.pending_asks.start(restored.sent, now)
        actions += self.components.responder.start((row for row in restored.inbox if row.kind in LIVE_KINDS), now)
        self.components.backlog.start(restored.sent, restored.resend_bodies)
        messages = [row for row in restored.inbox if row.gid != gateway_gid and row.kind not in LIVE_KINDS]
        actions += [*self.components.inbox.start(messages, was_received, now), *self.components.trust.start(now)]
        actions += self.coordination.start(now)
        self.components.task_tracker.start(messages, restored.delivered, now)
        actions += self.components.waiting_tasks.start(now)
        self.components.availability.start(now)
        actions += self.components.control_server.start([row for row in restored.inbox if row.gid == gateway_gid], now)
        actions += [*self.spawns.start(now), *self.components.stops.start(now), *self.scheduler.start(now)]
        actions += [*self.pools.start(now, restored.sent), *self.files.start(now), *self.components.cascade.start(now)]
        self.components.listeners.start(now)
        self.components.connections.start(now)
        self.components.workers.start(now)
        self.components.alerts.start(now)
        actions += [*self.components.nudges.start(now), *self.components.bridge.start(now)]
        actions += self.components.inbox.intake.mark_stored(restored.unmarked_replies, now)
        actions += [*self.components.follower.all_changed(now), *self.components.rights_notices.update(now)]
        actions += [*self.erasures.start(now), *self.components.resender.start(now)]
        self._restored = RestoredState()
        return self.settle(actions, now)

    def handle(self, event: ev.Event, now: Now) -> list[Action]:
        """Process one event and return the resulting actions."""
        return self.settle(self.decide(event, now), now)

    def decide(self, event: ev.Event, now: Now) -> list[Action]:
        """Process one event of a batch. Pass the actions of the whole batch to `settle` afterwards."""
        handler = self.handlers.get(type(event))
        if handler is None:
            raise ProtocolMisuse(f"no handler for {event!r}")
        if self.components.store_failure.error and isinstance(event, requests.Request) and event.needs_store:
            return [self.components.store_failure.refuse(event.call)]
        return handler(event, now)

    def settle(self, decided: Sequence[Action], now: Now) -> list[Action]:
        """Finish a batch: add deliveries, call results, receipts and notifications, and put store actions first."""
        directories = self.components.directories.flush(now) if self.roster.bridged else ()
        actions = [*self.clock_guard.observe(now), *directories, *decided]
        if self.components.backlog.due:
            actions += self.components.backlog.flush(now)
        if self.pools.queues:
            self.components.waiting_tasks.announce(now)  # a member may have begun to wait in this batch
            actions += self.pools.hand_out(now)
        actions += [
            *self.components.inbox.intake.end_batch(now),
            *self.components.calls.settle(),
            *self.coordination.mailbox.sync(),
        ]
        actions += self.components.outcome_notices.settle(actions, now)
        if self.tasks or self.tasks.changed:
            actions += self.components.waiting_tasks.settle(actions, now)
        if self.components.withdrawals.agents:
            actions += self.components.withdrawals.settle(actions)
        actions += [*self.components.receipts.flush(now), *self.coordination.receipts.flush(now)]
        records, effects = split_actions(actions)
        notifications = self.components.failures.observe(records, effects)
        if records:
            notifications += self.components.alerts.observe(records, effects, now)
            notifications += self.components.nudges.observe(records, now)
            if self.components.cascade.requests:
                self.components.cascade.observe(records, now)
        notifications += self.files.observe(records, now)
        if not notifications:
            return [*records, *effects]
        notification_records, notification_effects = split_actions(notifications)
        return [*records, *notification_records, *effects, *notification_effects]

    def next_deadline(self) -> Seconds | None:
        """Return the monotonic time at which to call `expire`, or None if no timer is set."""
        return self.components.timers.next()

    def expire(self, now: Now) -> list[Action]:
        """Fire the timers that are due and return the resulting actions."""
        actions: list[Action] = []
        for name in self.components.timers.due(now):
            if name[0] not in self.timer_handlers:
                raise ProtocolMisuse(f"no handler for the timer {name!r}")
            actions += self.timer_handlers[name[0]](name[1:], now)
        self.activity.note_reminders(actions, now)
        return self.settle(actions, now)

    # --- queries

    @property
    def fleet(self) -> Fleet:
        """The fleet file that is in force."""
        return self.components.trust.fleet

    @property
    def awaits_fleet_file(self) -> bool:
        """Whether messages from other hosts are still held for the first `FleetFileChecked`."""
        return self.components.trust.awaits_fleet_file

    @property
    def store_error(self) -> str:
        """The reason why the store cannot be written; empty if it can."""
        return self.components.store_failure.error

    @property
    def clone_error(self) -> str:
        """The evidence that another machine uses this host's key; empty if there is none."""
        return self.components.epochs.clone_error

    @property
    def operator_seen_at(self) -> WallMs:
        """The time at which the operator was last active."""
        return self.components.operator_activity.seen_at

    @property
    def refusal_counts(self) -> Counter[str]:
        """The number of refused messages for each reason."""
        return self.components.refusals.by_reason

    @property
    def push_suspended(self) -> str:
        """The reason why push delivery is suspended; empty if it is not."""
        return self.components.inbox.push_delivery.suspend_reason

    def is_control_request(self, kind: str) -> bool:
        """Return whether messages of this kind are stored and deduplicated as control requests."""
        return self.components.control_server.handles(kind)

    def unreported_failures(self, sender: Gid) -> list[SentRow]:
        """Return the failed messages that have not been reported to their sender yet."""
        return self.components.failures.unreported(sender)

    def is_awaited_reply(self, envelope: Envelope) -> bool:
        """Return whether a message is the reply to an open request, which passes a full inbox."""
        return self.components.inbox.intake.requester_of(envelope) == envelope.to

    def awaits_next_session(self, row: SentRow) -> bool:
        """Return whether the end of a broker session has interrupted a message that the next one will resend."""
        confirms = self.coordination.confirms if row.kind == Kind.COORD else self.components.confirms
        return row.state is SentState.OUTCOME_UNKNOWN and confirms.interrupted.will_resend(row.key)

    def has_inbox(self, gid: Gid) -> bool:
        """Return whether this host consumes an inbox queue for `gid`."""
        return gid in self.roster.entities or gid == self.settings.me.gid

    def paused_inboxes(self) -> list[InboxQueue]:
        """Return the inboxes that are too full to be opened."""
        return [queue_owner(entity) for entity in self.roster.entities.values() if self.ledger.is_paused(entity.gid)]

    def files_in_use(self) -> set[tuple[HostId, Content]]:
        """Return the files that open messages list, each with the host that it came from."""
        me = self.settings.me.host
        fields = {(row.from_host, row.files) for row in self.ledger.rows.values()}
        fields |= {(me, row.files) for row in self.outbox.rows.values()}
        fields |= {(me, files) for files in self.pools.files_in_use()}
        return {(host, content) for host, field in fields for content in contents_of(field)}

    def being_injected(self, gid: Gid) -> InboxRow | None:
        """Return the message that is being injected into the agent."""
        return self.components.inbox.push_delivery.current_injection(gid)

    def needs_new_conversation(self, row: InboxRow, now: Now) -> bool:
        """Return whether a message is still queued, and nothing but the need for a new conversation holds it."""
        current = self.ledger.rows.get(row.key)
        if current is None or current.state is not InboxState.WAITING or self.push_suspended:
            return False
        return isinstance(self.components.inbox.gate.check(current, now), NeedsNewConversation)

    def injected_with(self, row: InboxRow) -> list[InboxRow]:
        """Return the other results that are being injected together with `row`."""
        return self.components.inbox.push_delivery.companions(row)

    def open_request_count(self, gid: Gid) -> int:
        """Return the number of a model's requests that have no outcome yet."""
        return self.components.outcome_notices.open_requests.count(gid)

    def last_injected(self, gid: Gid) -> InboxRow | None:
        """Return the message most recently injected into the agent."""
        return self.components.inbox.push_delivery.last_injected(gid)

    def take_crashed_write(self, gid: Gid) -> InboxRow | None:
        """Return, once, the message that was being written to the agent when a daemon died, if it is still in doubt."""
        return self.components.inbox.take_crashed_write(gid)

    def why_queued(self, gid: Gid) -> tuple[str, WallMs]:
        """Return why the agent's messages are still queued, and since when."""
        return self.components.inbox.push_delivery.wait_reason(gid)

    def open_task_count(self, gid: Gid) -> int:
        """Return the number of delivered tasks that await a reply from the agent."""
        return len(self.tasks.of(gid))

    def answer_files(self, gid: Gid, turn: str, output: bytes) -> set[bytes]:
        """Return the files that the replies may need if the agent's turn ends now with this final message."""
        answers = self.components.task_tracker.possible_answers(gid, turn, output)
        return {self.components.auto_replier.attachment(task, answer) for task, answer in answers} - {b""}

    def is_turn_ending(self, gid: Gid) -> bool:
        """Return whether a task is in the grace period after the end of the agent's turn."""
        return self.components.task_tracker.is_ending(gid)

    def current_turn(self, gid: Gid) -> str:
        """Return the id of the agent's current turn."""
        return self.turns[gid].name

    def has_queued_prompt(self, gid: Gid) -> bool:
        """Return whether the operator has typed a prompt that the model has yet to receive."""
        return self.turns[gid].owner.has_queued_prompt

    def unreported_messages(self, gid: Gid) -> list[MsgId]:
        """Return the messages that start or continue a task, and that no turn has reported receiving."""
        return self.components.task_tracker.unreported(gid)

    def tasks_without_turn(self, gid: Gid) -> list[InboxRow]:
        """Return those of `unreported_messages` that were delivered for certain."""
        return self.components.task_tracker.unbound(gid)

    def tasks_of_workers(self, gid: Gid) -> list[InboxRow]:
        """Return the messages that the agent's workers have fetched and not finished."""
        return [*self.components.inbox.pull_delivery.held_by_workers(gid)]

    def background_work(self, gid: Gid) -> list[str]:
        """Return the ids of the agent's subagents and background commands whose end has not been reported."""
        return [*self.turns[gid].work]

    def tasks_continued_by(self, row: InboxRow) -> list[Task]:
        """Return the open tasks that a message is for: as the result of a request, or as this gateway's notice."""
        return self.components.waiting_tasks.continued_by(row)

    def may_fetch(self, gid: Gid, host: HostId, by: Gid) -> bool:
        """Return whether the entity `by` of `host` may read a local agent's work."""
        return self.components.call_rights.may_fetch(gid, host, by)

    def why_skipped(self, gid: Gid, host: HostId, by: Gid, project: str) -> tuple[str, str] | None:
        """Return the reason code and text if stopping a group must leave this local member alone."""
        return self.components.stops.why_skipped(gid, host, by, project)

    def may_stop(self, host: HostId, gid: Gid) -> bool:
        """Return whether `host` may stop a local agent."""
        return self.components.stops.is_authorised(host, gid)

    # --- handler tables

    def _handlers(self) -> Handlers:
        return merge_tables(
            {
                ev.Arrived: self._with_link_activity(self.components.dispatcher.dispatch),
                ev.DuplicateArrived: self._with_link_activity(self.components.dispatcher.on_duplicate),
                ev.RefusedArrival: self._with_link_activity(self.components.refusals.refused),
                ev.PublishWritten: self.components.confirms.on_written,
                ev.PublishNotWritten: self.components.confirms.on_not_written,
                ev.PublishSettled: self.components.confirms.on_settled,
                ev.AgentFoundReady: self.components.inbox.push_delivery.found_ready,
                ev.AgentReserved: self.components.inbox.push_delivery.reserved,
                ev.DriftChecked: self.components.inbox.on_drift_checked,
                ev.MessagesUnreadable: self.components.inbox.on_unreadable,
                ev.Injected: self._injected,
                ev.SessionOpened: self._session_opened,
                ev.Leaving: self._leaving,
                ev.SessionClosed: self._session_closed,
                ev.SshLinksChanged: self._ssh_links_changed,
                ev.LinkActive: self.link.on_activity,
                ev.LinkBlocked: self.link.blocked,
                ev.LinkUnblocked: self._unblocked,
                ev.InboxBound: self._inbox_bound,
                ev.InboxFailed: self._inbox_failed,
                ev.ClockAccepted: self._clock_accepted,
                PromptTyped: self._prompt_typed,
                requests.SendRequested: self.scheduler.send,
                requests.AskRequested: self.components.asker.ask,
                requests.AnswerRequested: self.components.responder.answer,
                requests.PullRequested: self._pull,
                requests.ReplyRequested: self.components.reply,
                requests.RetryRequested: self.components.outbound.retry,
                requests.CancelRequested: self._cancel,
            },
            *(part.handlers for part in self.components if hasattr(part, "handlers")),
        )

    def _timer_handlers(self) -> TimerHandlers:
        return merge_tables(
            {
                "link": lambda _, now: self.components.confirms.on_timeout(now),
                "expiry": lambda name, now: self.components.inbox.expire(Gid(name[0]), now),
                "gate": lambda name, now: self.components.inbox.push_delivery.pump(Gid(name[0]), now),
                "offer": lambda name, now: self.components.inbox.intake.release([Gid(name[0])], now),
                "held": lambda name, now: self.components.inbox.intake.report_held(Gid(name[0]), now),
                "lease": lambda name, now: self.components.inbox.end_lease(int(name[0]), now),
                "turn": self.components.pending_asks.on_timer,
                "question": self.components.responder.on_timer,
                "notice": lambda name, now: self.components.receipts.retry(HostId(name[0]), now),
            },
            *(part.timer_handlers for part in self.components if hasattr(part, "timer_handlers")),
        )

    def _with_link_activity(self, handler: Handler) -> Handler:
        """Wrap a delivery handler so that each delivery also counts as activity of the broker or the bridged host."""

        def wrapper(event: ev.Arrived | ev.DuplicateArrived | ev.RefusedArrival, now: Now) -> list[Action]:
            if event.tag.epoch != BRIDGE_EPOCH:
                self.link.record_activity(now.mono)
            elif isinstance(event, ev.Arrived):
                return [*handler(event, now), *self.components.directories.on_message(event.message.envelope, now)]
            return handler(event, now)

        return wrapper

    # --- publishes and sessions

    def _session_opened(self, event: ev.SessionOpened, now: Now) -> list[Action]:
        if self.components.epochs.clone_error:
            return self.components.presence.disconnect_if_cloned()
        self.link.opened(now)
        self.outbox.session_opened(WallMs(event.broker_created_at))
        self.components.backlog.session_opened()
        self.inbox_state.clear()
        inboxes = [OpenInbox(queue_owner(e)) for e in self.roster.entities.values() if not self.ledger.is_paused(e.gid)]
        inboxes.append(OpenInbox(InboxQueue(self.settings.me.gid)))  # for chunks, which a full inbox must not block
        self.undeclared_inboxes = {inbox.owner.gid for inbox in inboxes}
        presence = [*self.components.presence.session_opened(now), *self.components.peer_tracker.session_opened(now)]
        resends = [
            *self.components.confirms.interrupted.session_opened(now),
            *self.components.abandon_notifier.session_opened(now),
            *self.scheduler.session_opened(now),
            *self.files.receiver.session_opened(now),
        ]
        return [*inboxes, *presence, *self.components.receipts.session_opened(now), *resends]

    def _leaving(self, _: ev.Leaving, now: Now) -> list[Action]:
        self.components.confirms.interrupted.leaving()
        self.components.receipts.send_all()
        reports = [*self.components.receipts.flush(now), *self.components.refusals.flush(now)]
        return [*self.components.peer_tracker.records.flush(), *reports, *self.components.presence.leave(now)]

    def _session_closed(self, event: ev.SessionClosed, now: Now) -> list[Action]:
        self.components.pending_asks.session_closed()
        self.components.peer_tracker.session_closed(now)
        return self.components.confirms.session_closed(event if self.offline_reason else self.ssh.explain(event), now)

    def _ssh_links_changed(self, event: ev.SshLinksChanged, now: Now) -> list[Action]:
        return self.components.alerts.on_links_stopped(self.ssh.update(event.links, now), now)

    def _unblocked(self, _: ev.LinkUnblocked, now: Now) -> list[Action]:
        self.link.unblocked()
        self.components.presence.unblocked(now)
        return []

    def _inbox_bound(self, event: ev.InboxBound, now: Now) -> list[Action]:
        self.inbox_state[event.gid] = "open"
        self.undeclared_inboxes.discard(event.gid)
        return [*self.components.agents.unbound(event.gid, event.unbound), *self.spawns.inbox_open(event.gid, now)]

    def _inbox_failed(self, event: ev.InboxFailed, now: Now) -> list[Action]:
        self.inbox_state[event.gid] = event.error
        self.undeclared_inboxes.discard(event.gid)
        return []

    def _injected(self, event: ev.Injected, now: Now) -> list[Action]:
        self.turns[event.gid].on_write(now)
        actions = [
            *self.components.inbox.push_delivery.injected(event, now),
            *self.components.stops.on_write_finished(event.gid, now),
        ]
        after = self.ledger.get((event.msg_id, event.gid))
        return [*actions, *(self.components.task_tracker.on_delivered(after, now) if after else [])]

    def _prompt_typed(self, event: PromptTyped, now: Now) -> list[Action]:
        if event.gid not in self.roster.entities:
            return []
        self.components.depths.prompt_typed(event.gid)
        self.components.loop_guard.on_prompt_typed(event.gid)
        kept = self.components.conversations.on_prompt_typed(event.gid, now)
        return [*kept, *self.components.task_tracker.on_prompt_typed(event, now)]

    def set_safe_mode(self, reason: str) -> None:
        """Enter safe mode, or leave it if `reason` is empty.

        After repeated crashes, safe mode keeps the daemon disconnected from the broker until the operator clears it.
        """
        self.safe_mode_reason = reason
        self.link.explain(f"this host runs in safe mode: {reason}" if reason else "")

    @property
    def offline_reason(self) -> str:
        """The reason why no broker session may be opened; empty if one may."""
        return self.components.store_failure.error or self.components.epochs.clone_error or self.safe_mode_reason

    # --- client requests

    def _pull(self, event: requests.PullRequested, now: Now) -> list[Action]:
        withdrawn = [] if event.msg_id else self.components.outcome_notices.before_pull(event.gid, now)
        if event.session not in self.components.connections.sessions:
            withdrawn += self.components.connections.on_first_pull(event.session, event.gid, now)
        return withdrawn + self.components.long_polls.pull(event, now)

    def _cancel(self, event: requests.CancelRequested, now: Now) -> list[Action]:
        if event.row.kind == Kind.COORD:
            return [self.coordination.reject_cancel(event)]
        if event.row.kind == Kind.ASK:
            return self.components.pending_asks.cancel(event, now)
        released = [*self.scheduler.cancel(event.row, now), *self.pools.release(event.row.msg_id)]
        return [*released, *self.components.outbound.cancel(event, now)]

    # --- time

    def _clock_accepted(self, _: ev.ClockAccepted, now: Now) -> list[Action]:
        return [*self.clock_guard.accept(now), *self.components.inbox.pump_all(list(self.roster.entities), now)]
