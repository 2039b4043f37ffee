"""Construct the gateway's components and connect them.

A component is complete when its constructor returns: it receives its dependencies as arguments, and nothing assigns to
its attributes afterwards. The few calls to a component that is constructed later go through `CoreCallbacks` and
`DeliveryPolicies`. `Components` implements both, so this module shows every connection.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import Any

from fleettrio.core.agents.call_rights import CallRights
from fleettrio.core.agents.cascade import CASCADE, Cascade
from fleettrio.core.agents.connections import Connections
from fleettrio.core.agents.listeners import Listeners
from fleettrio.core.agents.registry import AgentRegistry
from fleettrio.core.agents.spawn import Spawns
from fleettrio.core.agents.spawn_client import PROMPT, SpawnClient
from fleettrio.core.agents.steering import Steering
from fleettrio.core.agents.stop import Stops
from fleettrio.core.asks.asker import Asker, PendingAsks
from fleettrio.core.asks.long_poll import LongPolls
from fleettrio.core.asks.responder import Responder
from fleettrio.core.asks.task_questions import TaskQuestions
from fleettrio.core.bridge import Bridge
from fleettrio.core.control.cancels import CANCEL, Cancels
from fleettrio.core.control.claims import ClaimGate, Claims
from fleettrio.core.control.client import ControlClient, ImmediateSender
from fleettrio.core.control.pause import Pauses
from fleettrio.core.control.rpc import Rpc
from fleettrio.core.control.server import ControlServer
from fleettrio.core.control.trace import Traces
from fleettrio.core.coordinator import Coordination, CoordinatorReceiptQueue, LeadDirectory
from fleettrio.core.dispatch import Dispatcher
from fleettrio.core.erasure import Erasures
from fleettrio.core.files.receiving import FileReceiver
from fleettrio.core.files.sending import FileSender
from fleettrio.core.files.transfers import Transfers
from fleettrio.core.fleet.directory import Directories
from fleettrio.core.fleet.encryption import Encryption
from fleettrio.core.fleet.epochs import Epochs
from fleettrio.core.fleet.link import BrokerLink
from fleettrio.core.fleet.links import Links
from fleettrio.core.fleet.offsets import ClockOffsets
from fleettrio.core.fleet.path_test import PathTests
from fleettrio.core.fleet.peers import PeerTracker
from fleettrio.core.fleet.ping import Pings
from fleettrio.core.fleet.presence import HeartbeatSender
from fleettrio.core.fleet.roster import Roster, announced_limit
from fleettrio.core.fleet.ssh import SshRoutes, announced_words
from fleettrio.core.inbound.fleet_files import FleetFileCarrier
from fleettrio.core.inbound.gate import Decision, Gate, Policy
from fleettrio.core.inbound.inbox import Inbox
from fleettrio.core.inbound.loop_guard import LoopGuard
from fleettrio.core.inbound.supervision import Supervision
from fleettrio.core.inbound.trust import Trust
from fleettrio.core.model.actions import (
    Action,
    ChunkId,
    DropBody,
    DropJob,
    KeepBody,
    RecordClaim,
    RecordErasure,
    RecordJob,
    RecordSpawn,
)
from fleettrio.core.model.calls import CallRegistry, SendCall
from fleettrio.core.model.delegates import Delegations
from fleettrio.core.model.depth import Depths, HopContext
from fleettrio.core.model.events import AgentSeen
from fleettrio.core.model.kinds import SUPPORTED_KINDS
from fleettrio.core.model.notices import PROBE, WAKE_UP
from fleettrio.core.model.requests import ReplyRequested
from fleettrio.core.model.rows import Entity, InboxRow, Key, Peer, SentRow, SentState
from fleettrio.core.model.settings import RestoredState, Settings
from fleettrio.core.model.timers import HostRetries, Timers
from fleettrio.core.notify.activity import Activity
from fleettrio.core.notify.attention import NotificationLimit
from fleettrio.core.notify.failures import Failures
from fleettrio.core.notify.nudges import NUDGE, Nudges
from fleettrio.core.notify.operator import OperatorActivity, OperatorAlerts
from fleettrio.core.notify.outages import OutageAlerts
from fleettrio.core.notify.outcomes import OutcomeNotices
from fleettrio.core.notify.rights import RightsNotices
from fleettrio.core.notify.stalls import Stalls
from fleettrio.core.outbound.backlog import Backlog
from fleettrio.core.outbound.broadcast import Broadcasts
from fleettrio.core.outbound.pool import TASK, Pools
from fleettrio.core.outbound.pool_members import Members
from fleettrio.core.outbound.resend import Resender
from fleettrio.core.outbound.resting import Rests
from fleettrio.core.outbound.scheduler import REMIND, SEND, Scheduler
from fleettrio.core.outbound.send import Sender
from fleettrio.core.receipts.abandoned import AbandonNotifier
from fleettrio.core.receipts.confirms import ConfirmHandler
from fleettrio.core.receipts.dead_letters import DeadLetterReporter
from fleettrio.core.receipts.follow import Follower
from fleettrio.core.receipts.hold_reports import HoldReports
from fleettrio.core.receipts.incoming import LocalReceipts, ReceiptHandler
from fleettrio.core.receipts.interrupted import InterruptedSends
from fleettrio.core.receipts.reconcile import Reconciler
from fleettrio.core.receipts.refusals import Refusals
from fleettrio.core.receipts.refused_copies import RefusedCopies
from fleettrio.core.state.clock_guard import ClockGuard
from fleettrio.core.state.ledger import Ledger
from fleettrio.core.state.loader import RowLoader
from fleettrio.core.state.outbox import Outbox
from fleettrio.core.state.receipt_queue import ReceiptQueue
from fleettrio.core.store_failure import JobOwner, StoreFailureHandler
from fleettrio.core.tasks.auto_reply import AutoReplier
from fleettrio.core.tasks.availability import Availability
from fleettrio.core.tasks.conversations import Conversations
from fleettrio.core.tasks.open_tasks import OpenTasks, Task
from fleettrio.core.tasks.requests import Requests
from fleettrio.core.tasks.tracker import TaskTracker
from fleettrio.core.tasks.turns import Turns
from fleettrio.core.tasks.waiting import WaitingTasks
from fleettrio.core.tasks.withdrawals import Withdrawals
from fleettrio.core.tasks.workers import Workers
from fleettrio.ids import Gid, HostId, MsgId, Now, Tag
from fleettrio.wire.envelope import Envelope, Kind
from fleettrio.wire.signing import VerifiedEnvelope


def _announced_kinds(settings: Settings) -> tuple[str, ...]:
    return *SUPPORTED_KINDS, announced_limit(settings.body_limit), *announced_words(settings)


class Components:
    """The components of one gateway, constructed in dependency order.

    The gateway merges the `handlers` and `timer_handlers` tables of every attribute that has them.
    """

    def __init__(self, settings: Settings, restored: RestoredState) -> None:
        self._gateway_gid, self._trace_id = settings.me.gid, settings.trace_id
        self._build_state(settings, restored)
        self._build_inbound(settings, restored)
        self._build_fleet(settings)
        self._build_control(settings, restored)
        self._build_agents(settings)
        self._build_files(settings)
        self._build_outbound(settings, restored)
        self._build_asks(settings)
        self._build_receipts(settings)
        self._build_bridge(settings)
        self._build_coordinator()
        self._build_notify(settings, restored)
        self.store_failure = self._store_failure_handler()
        self.dispatcher = self._dispatcher(settings)
        # The first policy that holds or ends a message decides, so a paused message is never checked for drift.
        self.policies: Sequence[Policy] = (
            self.inbox.check_expiry,
            self.trust.check,
            self.late_replies.check,
            self.pauses.check,
            self.steering.check,
            self.cascade.check,
            self.loop_guard.check,
            self.outcome_notices.check,
            self.file_receiver.check,
            self.inbox.drift_checks.check,
            self.claim_gate.check,
            self.pending_asks.check,
            self.availability.check,  # late, because its holds do not withhold a reply
            self.conversations.check,
        )
        for_results = (self.late_replies.check, self.cascade.check, self.pending_asks.check)
        special = (*for_results, self.file_receiver.check, self.inbox.drift_checks.check, self.claim_gate.check)
        self.plain_policies: Sequence[Policy] = tuple(policy for policy in self.policies if policy not in special)
        self._check_senders()
        if self.erasures.records:
            self._check_erasures()

    def _check_senders(self) -> None:
        """Add the policy for delegates' agents with the first delegate, so that other hosts do not pay for it."""
        if self.delegations.by_gid and self.supervision.check not in self.policies:
            self.policies = (self.supervision.check, *self.policies)
            self.plain_policies = (self.supervision.check, *self.plain_policies)

    def _check_erasures(self) -> None:
        self.policies = (self.erasures.check, *self.policies)
        self.plain_policies = (self.erasures.check, *self.plain_policies)

    def __iter__(self) -> Iterator[Any]:
        return iter(vars(self).values())

    def _build_state(self, settings: Settings, restored: RestoredState) -> None:
        me = settings.me
        self.timers = Timers()
        self.retries = HostRetries(self.timers)
        self.calls = CallRegistry(self._send_began)
        self.clock_guard = ClockGuard(settings.highest_wall, settings.store_created_at, settings.received_until)
        self.roster = Roster(
            me,
            restored.entities,
            restored.peers,
            restored.remote_entities,
            settings.epoch,
            settings.fleet.hosts,
            settings.bridged,
        )
        self._spawn_rows = {row.spawn_id: row for row in restored.spawns}
        self.delegations = Delegations(me, settings.delegates, self._spawn_rows, self._check_senders)
        self.leads = LeadDirectory(settings, self.roster)
        self.link = BrokerLink(self.timers, standalone=settings.standalone, is_behind_link=settings.is_behind_link)
        self.ssh = SshRoutes(settings, self.roster, self.link)
        self.coordinator_link = BrokerLink(self.timers, standalone=not self.leads.is_configured, is_coordinator=True)
        self.encryption = Encryption(lambda: self.trust.fleet)
        self.coordinator_encryption = Encryption(lambda: self.leads.fleet)
        self.links = Links(self.link, self.coordinator_link, settings.bridged)
        self.outbox = Outbox(restored.sent, self.roster, self.calls, self.timers, callbacks=self)
        self.coordinator_receipts = CoordinatorReceiptQueue(
            self.leads.me, Links(self.coordinator_link), self.timers, self.roster, by_kind={}, callbacks=self
        )
        self.receipts = ReceiptQueue(
            me,
            self.links,
            self.timers,
            self.roster,
            by_kind={Kind.COORD: self.coordinator_receipts},
            callbacks=self,
            delay_s=settings.receipt_delay_s,
        )
        self.ledger = Ledger(
            me.human, self.roster, self.receipts, self.timers, settings.limits, self._delivery_unconfirmed
        )
        self.loader = RowLoader(self.ledger, self.outbox)

    def _build_inbound(self, settings: Settings, restored: RestoredState) -> None:
        self.depths = Depths(settings.me, self._count_injection, self.delegations.by_gid)
        self.loop_guard = LoopGuard(settings, self.depths, self.ledger, self.roster, self.outbox.get)
        self.inbox = Inbox(
            self.ledger,
            self.roster,
            self.receipts,
            self.calls,
            self.timers,
            self.clock_guard,
            self.loop_guard,
            self.loader,
            self.outbox,
            seq=restored.seq,
            gate=Gate(policies=self),
            callbacks=self,
        )
        self.hook_delivery = self.inbox.hook_delivery
        self.trust = Trust(settings, self.roster, self.inbox, self.outbox, self.links, self.timers, callbacks=self)
        self.supervision = Supervision(settings.me, self.delegations, self.trust)
        self.fleet_files = FleetFileCarrier(settings.me, self.link, self.trust, settings.trace_id)

    def _build_fleet(self, settings: Settings) -> None:
        me = settings.me
        self.offsets = ClockOffsets(me, self.link, self.roster)
        self.path_tests = PathTests(me, self.link)
        self.pings = Pings(me, self.links, self.roster, self.offsets, version=settings.version)
        self.epochs = Epochs(settings, self.roster)
        self.presence = HeartbeatSender(
            me,
            self.roster,
            self.link,
            self.timers,
            self.epochs,
            version=settings.version,
            trace_id=settings.trace_id,
            kinds=_announced_kinds(settings),
            profiles=self._profile_names,
            pauses=lambda: self.pauses.announced(),  # noqa: PLW0108 (built later)
            quotes_clients=not settings.requires_encryption,
        )

    def _build_control(self, settings: Settings, restored: RestoredState) -> None:
        me = settings.me
        self.control_server = ControlServer(me, self.inbox, self.receipts, self.loader)
        self.immediate = ImmediateSender(me, self.roster, self.links, self.ssh, self.outbox, self.calls)
        self.control_client = ControlClient(me, self.immediate, self.control_server)
        self.cancels = Cancels(me, self.links, self.timers, self.retries, restored.jobs_of(CANCEL))
        self.rpc = Rpc(me, self.links, self.immediate, self.timers, self.control_server, self.loader, self.cancels)
        self.claims = Claims(me, self.roster, self.rpc, restored.claims)
        self.claim_gate = ClaimGate(me, self.roster, self.inbox, self.claims, self.rpc, self.timers)
        self.rests = Rests(self.roster, settings.pool_standings)
        self.pauses = Pauses(
            me,
            self.roster,
            self.presence,
            self.inbox,
            self.loop_guard,
            self.control_server,
            self.control_client,
            settings.paused,
            self.supervision,
            grants=lambda host: self.trust.grants(host),  # noqa: PLW0108 (built later)
            on_resume=self._agent_resumed,
            on_resume_sent=self.rests.clear,
            release_scheduled=lambda now: self.scheduler.release(now),  # noqa: PLW0108 (built later)
        )
        self.erasures = Erasures(
            me,
            self.roster,
            self.inbox,
            self.outbox,
            self.rpc,
            self.timers,
            self.retries,
            settings.trace_id,
            restored.erasures,
            on_first=self._check_erasures,
        )
        self.traces = Traces(me, self.roster, self.links, self.timers)

    def _profile_names(self) -> tuple[str, ...]:
        return tuple(self.spawns.profiles)

    def _profiles_changed(self, now: Now) -> list[Action]:
        self.presence.schedule_heartbeat(now)
        return [action for host in sorted(self.roster.bridged) for action in self.directories.resend(host, now)]

    def _build_agents(self, settings: Settings) -> None:
        me = settings.me
        self.connections = Connections(me.human, self.roster, self.presence, self.ledger, self.timers)
        self.agents = AgentRegistry(
            self.roster,
            self.inbox,
            self.presence,
            self.depths,
            on_gone=self.claims.release_all,
            on_attached=self.connections.on_attached,
            on_returned=self._agent_returned,
            callbacks=self,
        )
        self.spawns = Spawns(
            me,
            self.roster,
            self.ledger,
            self.presence,
            self.control_server,
            self.trust,
            standalone=settings.standalone,
            on_profiles=self._profiles_changed,
            set_depth=self.depths.spawned,
            seen=self.agents.on_agent_seen,
            profiles=settings.profiles,
            rows=self._spawn_rows,
            delegations=self.delegations,
        )
        self.call_rights = CallRights(me, self.trust, self.spawns)
        self.stops = Stops(
            me,
            self.roster,
            self.inbox,
            self.presence,
            self.control_server,
            self.spawns,
            self.agents,
            self.trust,
            self.call_rights,
            self.supervision,
            has_tasks=lambda gid: bool(self.tasks.of(gid)),
        )
        self.listeners = Listeners(self.roster, self.presence, self.calls, self.timers)
        self.backlog = Backlog(me, self.roster, self.links, self.outbox, self.timers)
        self._build_tasks(settings)
        self.steering: Steering = Steering(
            me,
            self.roster,
            self.links,
            self.immediate,
            self.inbox,
            self.turns,
            self.task_tracker,
            self.tasks,
            self.timers,
            self.trust,
            self.call_rights,
            self.delegations,
            self.supervision,
            on_interrupted=self._task_interrupted,
        )

    def _build_tasks(self, settings: Settings) -> None:
        me = settings.me
        self.auto_replier = AutoReplier(me, self.roster, self._send_answer, self.depths, settings.body_limit)
        self.turns = Turns(self.roster, settings.epoch, self.inbox.push_delivery.current_injection)
        self.withdrawals = Withdrawals(self.roster)
        self.tasks = OpenTasks(self.ledger, self.receipts, self.timers, self.auto_replier.send, self.withdrawals.add)
        self.task_requests = Requests(self.roster, self.ledger, self.outbox, self.tasks, self._working_on)
        self.waiting_tasks = WaitingTasks(
            self.roster, self.presence, self.ledger, self.timers, self.tasks, self.task_requests, notify=self._notify
        )
        self.availability = Availability(
            self.roster, self.presence, self.inbox, self.timers, self.tasks, self.waiting_tasks, probe=self._probe
        )
        self.conversations = Conversations(self.roster, self.presence, self.outbox, self.tasks)
        self.task_tracker = TaskTracker(
            self.roster,
            self.inbox,
            self.timers,
            self.depths,
            self.turns,
            self.tasks,
            self.waiting_tasks,
            self.availability,
            reply_mode=self.spawns.reply_mode,
            may_peek=lambda host: self.trust.may_steer(host, "peek"),
        )

    def _build_files(self, settings: Settings) -> None:
        self.file_sender = FileSender(settings.me, self.links, self.outbox, self.timers, self._is_withdrawal)
        self.file_receiver = FileReceiver(settings.me, self.roster, self.links, self.inbox, self.timers)
        self.files = Transfers(self.file_sender, self.file_receiver)

    def _build_outbound(self, settings: Settings, restored: RestoredState) -> None:
        me = settings.me
        self.hold_reports = HoldReports(
            self.roster, self.inbox, self.receipts, self.timers, hold_reason=self.pauses.hold_reason
        )
        self.refusals = Refusals(
            me,
            self.links,
            self.timers,
            self.roster,
            self.presence.reannounce,
            self.offsets,
            predates_store=self.inbox.intake.predates_store,
            on_refused_response=self._response_refused,
            copies=RefusedCopies(settings.refused_copies),
        )
        self.resender = Resender(
            me, self.links, self.outbox, self.backlog, self.loader, self.timers, lambda: self.trust.fleet
        )
        self.reconciler = Reconciler(
            me,
            self.links,
            self.roster,
            self.inbox,
            self.outbox,
            self.loader,
            self.timers,
            self.retries,
            self.hold_reports,
            is_restored=settings.is_restored,
            is_withdrawal=self._is_withdrawal,
            may_be_lost=lambda key: key in self.pending_asks.maybe_lost,
            refusals=self.refusals,
            resend=self.resender.resend,
        )
        self.follower = Follower(
            me.host, self.roster, self.inbox, self.outbox, self.loader, self.timers, self.retries, self.reconciler
        )
        self.retries.on_return(self.file_receiver.peer_online)
        self.peer_tracker = PeerTracker(
            me,
            self.roster,
            self.link,
            self.timers,
            self.presence,
            self.offsets,
            trace_id=settings.trace_id,
            on_heartbeat=self._heartbeat_arrived,
            on_peer_online=self.retries.peer_online,
        )
        self.outbound = Sender(
            me,
            self.roster,
            self.links,
            self.ssh,
            self.inbox,
            self.outbox,
            self.reconciler,
            self.calls,
            self.depths,
            self.loop_guard,
            self.backlog,
            settings.body_limit,
            on_reply=self.tasks.replied,
        )
        self.broadcasts = Broadcasts(me, self.roster, self.links, self.inbox, self.outbox, self.outbound, self.calls)
        self.spawn_client = SpawnClient(
            me, self.roster, self.control_client, self.outbox, self.outbound, self.timers, restored.jobs_of(PROMPT)
        )
        self.pools = Pools(
            me,
            self.roster,
            Members(self.roster, self.links, self.rests),
            self.outbound,
            self.outbox,
            self.ledger,
            self.calls,
            self.timers,
            restored.jobs_of(TASK),
            is_for_task=self.task_requests.is_for_task,
            withdraw=self.steering.withdraw_request,
        )
        self.late_replies = self.pools.late_replies
        self.scheduler = Scheduler(
            me,
            self.roster,
            self.outbound,
            self.pools,
            self.link,
            self.inbox,
            self.outbox,
            self.calls,
            self.loader,
            self.timers,
            self.clock_guard,
            restored.jobs_of(SEND, REMIND),
        )
        self.cascade = Cascade(
            me,
            self.roster,
            self.inbox,
            self.outbox,
            self.loader,
            self.timers,
            self.retries,
            self.tasks,
            self.steering,
            self.outbound,
            self.pools,
            restored.jobs_of(CASCADE),
            warn=self.scheduler.warn,
        )

    def _build_asks(self, settings: Settings) -> None:
        me = settings.me
        self.abandon_notifier = AbandonNotifier(me, self.links, self.outbox, callbacks=self)
        self.pending_asks = PendingAsks(
            me, self.roster, self.outbox, self.inbox, self.calls, self.timers, self.abandon_notifier
        )
        self.responder = Responder(
            me,
            self.roster,
            self.immediate,
            self.inbox,
            self.receipts,
            self.loader,
            self.calls,
            self.timers,
            self.pending_asks,
            TaskQuestions(me.human, self.roster, self.ledger, self.loader, notify=self._notify),
            self.outbound.keys,
            settings.body_limit,
        )
        self.asker = Asker(
            me,
            self.roster,
            self.immediate,
            self.ledger,
            self.pending_asks,
            self.tasks.sent_by,
            self.outbound.next_hop,
            self.outbound.keys,
            settings.body_limit,
            deliver_locally=self.responder.arrive,
        )
        self.workers = Workers(self.roster, self.presence, self.inbox, self.timers, self.tasks, reply=self.reply)
        self.long_polls = LongPolls(
            self.calls,
            self.outbox,
            self.inbox,
            self.pings,
            self.pending_asks,
            self.responder,
            on_waiting_pull=self.listeners.on_pull,
            on_answer_wait=self.task_requests.on_wait,
            on_call_ended=[part.call_ended for part in (self.rpc, self.traces, self.connections, self.workers)],
        )

    def reply(self, event: ReplyRequested, now: Now) -> list[Action]:
        if event.original.kind == Kind.COORD:
            return [self.coordination.reject_reply(event)]
        if event.original.files and (error := self.files.receiver.check_reply(event.call, event.original)):
            return [error]
        return self.outbound.reply(event, now)

    def _build_receipts(self, settings: Settings) -> None:
        me = settings.me
        self.receipt_handler = ReceiptHandler(
            me,
            self.outbox,
            self.loader,
            self.pings,
            self.offsets,
            self.roster,
            self.trust.grants,
            self.presence.refused,
            on_ask_lost=self.pending_asks.on_absent,
        )
        self.local_receipts = LocalReceipts(self.outbox, self.loader)
        self.confirms = self._confirm_handler(self.link)
        self.dead_letters = DeadLetterReporter(me, self.link)

    def _build_bridge(self, settings: Settings) -> None:
        self.directories = Directories(
            settings,
            self.roster,
            self.links,
            self.timers,
            self.epochs,
            kinds=_announced_kinds(settings),
            profiles=self._profile_names,
        )
        self.bridge = Bridge(
            self.links.bridge,
            self.confirms,
            self.outbox,
            self.timers,
            resend={
                Kind.DIRECTORY: self.directories.resend,
                Kind.OUTCOME: self.receipts.retry,
                Kind.REPLY: self.backlog.respool,
                Kind.ABANDONED: self.abandon_notifier.resend,
                Kind.RECALL: self.reconciler.recall_again,
            },
            on_live=self.retries.peer_online,
        )

    def _build_coordinator(self) -> None:
        self.coordination = Coordination(
            self.leads,
            self.coordinator_link,
            self.links,
            self.coordinator_receipts,
            self._confirm_handler(self.coordinator_link),
            Refusals(
                self.leads.me,
                Links(self.coordinator_link),
                self.timers,
                None,
                None,
                timer="coordinator-refusals",
                copies=self.refusals.copies,
            ),
            self.roster,
            self.inbox,
            self.outbox,
            self.loader,
            self.outbound,
            self.calls,
        )

    def _build_notify(self, settings: Settings, restored: RestoredState) -> None:
        outages = OutageAlerts(self.roster, self.outbox, self.tasks)
        limit = NotificationLimit(settings.me.host, settings.notify_on, settings.notify_interval_s)
        self.alerts = OperatorAlerts(
            settings.me,
            self.roster,
            self.link,
            self.ssh,
            self.file_receiver,
            self.timers,
            outages,
            limit,
            self.delegations,
        )
        self.stalls = Stalls(
            self.roster,
            self.pools,
            self.outbox,
            self.inbox.ledger,
            self.hold_reports,
            self.timers,
            self.delegations,
            notify=self.alerts.on_stall,
        )
        self.activity = Activity(
            settings,
            self.roster,
            self.presence,
            self.inbox,
            self.outbox,
            self.tasks,
            self.pauses,
            self.delegations,
            notify=self.alerts.on_inactive,
        )
        self.failures = Failures(settings.me.gid, self.outbox, restored.unreported)
        self.outcome_notices = OutcomeNotices(
            settings.me,
            self.roster,
            self.inbox,
            self.calls,
            self.tasks,
            self.scheduler,
            self.failures,
            self.alerts,
            is_own_interrupt=self.steering.is_own_interrupt,
        )
        self.rights_notices = RightsNotices(settings, self.trust, warn=self.scheduler.warn)
        self.operator_activity = OperatorActivity(settings.operator_seen_at)
        self.nudges = Nudges(
            self.roster, self.ledger, self.inbox.gate, self.leads, self.timers, restored.jobs_of(NUDGE)
        )

    def _confirm_handler(self, link: BrokerLink) -> ConfirmHandler:
        return ConfirmHandler(
            link,
            self.outbox,
            self.ledger,
            self.abandon_notifier,
            InterruptedSends(link, self.links, self.outbox, is_in_backlog=self.backlog.looks_after),
            before_result=self.backlog.on_result,
            callbacks=self,
        )

    def _store_failure_handler(self) -> StoreFailureHandler:
        owners: dict[str, JobOwner] = {
            SEND: self.scheduler,
            REMIND: self.scheduler,
            TASK: self.pools,
            PROMPT: self.spawn_client,
            NUDGE: self.nudges,
            CANCEL: self.rpc,
            CASCADE: self.cascade,
        }
        return StoreFailureHandler(
            self.inbox,
            self.task_tracker,
            self.task_requests,
            self.outbox,
            self.outbound,
            self.loader,
            self.roster,
            self.timers,
            self.calls,
            undo={
                RecordSpawn: self.spawns.undo,
                RecordClaim: self.claims.undo,
                RecordErasure: self.erasures.undo,
                RecordJob: lambda action, now: owners[action.row.what].undo_record(action, now),
                DropJob: lambda action, now: owners[action.row.what].undo_drop(action, now),
                KeepBody: self.backlog.undo_keep,
                DropBody: self.backlog.undo_drop,
            },
            on_failed=self._store_failed,
            on_recovered=(
                self.outbox.on_store_recovered,
                self.backlog.on_store_recovered,
                self.trust.start,
                self.coordination.start,
                self.follower.all_changed,
                self.resender.start,
                self.pending_asks.on_store_recovered,
                self.delegations.recovered,
                self.spawns.recovered,
                self.stops.recovered,
                self.bridge.start,
                self.pools.start,
                self.cascade.start,
                self.files.start,
                self.erasures.start,
                self.peer_tracker.records.on_store_recovered,
            ),
        )

    def _count_injection(self, gid: Gid) -> None:
        self.inbox.push_delivery.count_injection(gid)
        self.task_tracker.on_sending(gid)

    def _delivery_unconfirmed(self, row: InboxRow, now: Now) -> None:
        self.task_tracker.on_unconfirmed(row, now)

    def _send_began(self, send: SendCall) -> None:
        if self.tasks and send.rows:
            self.task_requests.on_sending(send.call, next(iter(send.rows.values())))

    def _send_answer(self, envelope: Envelope, host: HostId, body: bytes, now: Now) -> list[Action]:
        return self.outbound.router.send_answer(envelope, host, body, now)

    def _working_on(self, gid: Gid) -> tuple[list[Task], list[Task]]:
        owners = self.task_tracker.working_on(gid)
        return owners, self.task_tracker.may_work_on(gid, owners)

    def _notify(self, to: Gid, cause: str, text: str, step: HopContext, now: Now) -> list[Action]:
        return self.scheduler.warn(to, cause, text, step, now, subject=WAKE_UP)

    def _probe(self, to: Gid, text: str, now: Now) -> list[Action]:
        return self.scheduler.warn(to, f"{PROBE} {to}", text, HopContext(1, self._trace_id), now, subject=PROBE)

    def _store_failed(self) -> None:
        self.pools.suspend()
        self.cascade.suspend()

    def _agent_returned(self, entity: Entity, now: Now) -> None:
        self.availability.on_returned(entity, now)

    def _agent_resumed(self, gid: Gid, now: Now) -> list[Action]:
        return self.availability.restore(gid, now)

    def _task_interrupted(self, task: Task, now: Now) -> list[Action]:
        return self.cascade.on_interrupted(task, now)

    def _response_refused(self, host: HostId, now: Now) -> None:
        self.reconciler.receipt_refused(host, now)
        self.follower.refused(host, now)

    def _is_withdrawal(self, row: SentRow) -> bool:
        return self.pools.may_hand_out(row)

    def _heartbeat_arrived(self, peer: Peer, now: Now) -> Iterable[Action]:
        self.follower.check_recipients(peer.host, now)
        self.ssh.on_heartbeat(peer)
        return self.alerts.on_heartbeat(peer, now)

    def _directory_arrived(self, message: VerifiedEnvelope, now: Now) -> list[Action]:
        actions = self.directories.on_directory(message, now)
        self.follower.host_changed(message.envelope.host, now)  # a bridged host has no heartbeats to show a restart
        return actions

    def _dispatcher(self, settings: Settings) -> Dispatcher:
        receipts = (Kind.INJECTED, Kind.FAILED, Kind.OUTCOME, Kind.NO_WAITER, Kind.TOO_LATE)
        return Dispatcher(
            settings.me.gid,
            self.roster,
            self.inbox,
            self.loader,
            self.control_server,
            self.refusals,
            messages={Kind.ASK: self.responder.arrive},
            responses={Kind.ANSWER: self.pending_asks.receive_answer},
            control={
                Kind.QUERY: self.reconciler.on_query,
                Kind.RECALL: self.reconciler.on_recall,
                Kind.PING: self.pings.on_ping,
                Kind.PONG: self.pings.on_pong,
                Kind.ROSTER_ASK: self.presence.on_roster_ask,
                Kind.ROSTER: self.peer_tracker.on_roster,
                Kind.DIRECTORY: self._directory_arrived,
                Kind.FLEET_FILE: self.fleet_files.arrive,
                Kind.RPC: self.rpc.arrive,
                Kind.TRACE: self.traces.on_trace,
                Kind.TRACED: self.traces.on_traced,
                Kind.STEER: self.steering.on_request,
                Kind.STEERED: self.steering.on_response,
                Kind.WANT: self.file_sender.on_want,
                Kind.NO_FILES: self.file_receiver.on_no_files,
            },
            tagged={
                Kind.PRESENCE: self.peer_tracker.arrive,
                Kind.CHUNK: self._on_chunk,
                Kind.ABANDONED: self.responder.abandoned,
                **dict.fromkeys(receipts, self.receipt_handler.receive),
            },
        )

    # --- DeliveryPolicies

    def acquire_claim(self, row: InboxRow, now: Now) -> tuple[Decision | None, list[Action]]:
        return self.claim_gate.acquire(row, now)

    def tasks_of(self, row: InboxRow) -> frozenset[MsgId]:
        return frozenset(task.row.msg_id for task in self.waiting_tasks.continued_by(row))

    # --- CoreCallbacks

    def local_receipt(self, row: InboxRow, now: Now) -> list[Action]:
        # In the coordinator's realm, a sender with this host's name is not a local agent.
        has_sent_row = row.kind != Kind.COORD and row.sender != self._gateway_gid
        return self.local_receipts.report(row, now) if has_sent_row else []

    def local_abandon(self, row: SentRow, now: Now) -> list[Action]:
        return self.responder.abandoned_locally(row, now)

    def agent_seen(self, before: Entity, event: AgentSeen, now: Now) -> list[Action]:
        if event.status == "gone":
            self.follower.agent_removed(event.gid, now)
        return [*self.pending_asks.on_agent_seen(before, event, now), *self.task_tracker.on_agent_seen(event, now)]

    def current_turn(self, gid: Gid) -> str:
        return self.turns[gid].name

    def unseen_hosts(self, gid: Gid) -> set[HostId]:
        return {row.from_host for row in self.turns[gid].unseen.values()}

    def hook_returned(self, row: InboxRow) -> None:
        self.turns[row.gid].on_handed(row)

    def message_injected(self, row: InboxRow, now: Now, turn: str) -> list[Action]:
        return self.task_tracker.on_delivered(row, now, turn)

    def injection_finished(self, gid: Gid, now: Now) -> list[Action]:
        return self.stops.on_write_finished(gid, now)

    def fleet_changed(self, now: Now) -> list[Action]:
        self.reconciler.fleet_changed(now)
        return [*self.follower.all_changed(now), *self.rights_notices.update(now)]

    def hosts_revoked(self, now: Now) -> list[Action]:
        tasks = [task for task in self.tasks if self.roster.is_cut_off(task.row.from_host)]
        reviewed = [action for task in tasks for action in self.waiting_tasks.review(task, now)]
        return [*reviewed, *self.long_polls.hosts_revoked(now)]

    def _on_chunk(self, tag: Tag, message: VerifiedEnvelope, now: Now) -> list[Action]:
        if self.roster.is_local(message.envelope.host):
            return self.path_tests.on_arrival(tag, message)
        return self.file_receiver.on_chunk(tag, message, now)

    def outcome_recorded(self, row: SentRow, now: Now) -> list[Action]:
        if row.pool:
            return self.pools.on_changed(row, now)
        if row.re and row.state is SentState.FAILED and row.kind == Kind.REPLY:
            return [*self.backlog.on_state_changed(row, now), *self.auto_replier.on_failed(row, now)]
        if row.has_other_copy:
            self.resender.on_state_changed(row, now)
        if row.owes:
            return self.backlog.on_state_changed(row, now)
        return self.spawn_client.on_receipt(row, now) if row.kind == Kind.SPAWN else []

    def progress_noted(self, row: SentRow) -> None:
        self.task_requests.on_noted(row)

    def reclaim_task(self, before: SentRow, row: SentRow, now: Now) -> list[Action] | None:
        return self.pools.reclaim(before, row, now)

    def chunk_settled(self, chunk: ChunkId, result: str, now: Now) -> list[Action]:
        return self.file_sender.on_result(chunk, result, now)

    def publish_not_recorded(self, keys: Iterable[Key], reason: str, now: Now) -> list[Action]:
        return self.store_failure.publish_not_recorded(keys, reason, now)
