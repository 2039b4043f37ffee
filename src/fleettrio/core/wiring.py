"""The parts that a gateway is made of, and who knows whom.

Each part decides about one thing and brings its own tables of rules (`core.model.handlers`). They are made in this order, since
most need some that are made before them. What a part needs of one that is made after it is a table, a list or a hook of
its own, empty at first; all of them are filled in one place, at the end (`_join`).

What wants an answer, put together: what is asked from here (`questions`) and the turns that wait for it (`turns`),
the entities that are asked here (`asked`), the calls in which both wait (`waiting`), and the briefs that agents here
took (`briefs`).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence

from fleettrio.core.agents.registry import AgentRegistry
from fleettrio.core.agents.replies import AutoReplier, ReplyTracker
from fleettrio.core.agents.spawn import Spawns
from fleettrio.core.agents.spawn_client import SpawnClient
from fleettrio.core.agents.stop import Stops
from fleettrio.core.asks.asker import Asker, Questions
from fleettrio.core.asks.long_poll import LongPolls
from fleettrio.core.asks.responder import Responder
from fleettrio.core.control.claims import ClaimGate, Claims
from fleettrio.core.control.client import ControlClient, ImmediateSender
from fleettrio.core.control.pause import Pauses
from fleettrio.core.control.rpc import Rpc
from fleettrio.core.control.server import ControlServer
from fleettrio.core.control.trace import Traces
from fleettrio.core.coordinator import Coordination
from fleettrio.core.dispatch import Dispatcher
from fleettrio.core.fleet.epochs import Epochs
from fleettrio.core.fleet.link import BrokerLink
from fleettrio.core.fleet.peers import PeerTracker
from fleettrio.core.fleet.ping import Pings
from fleettrio.core.fleet.presence import HeartbeatSender
from fleettrio.core.fleet.roster import Roster
from fleettrio.core.inbound.inbox import Inbox
from fleettrio.core.inbound.loop_guard import LoopGuard
from fleettrio.core.inbound.trust import Trust
from fleettrio.core.model import events as ev
from fleettrio.core.model.actions import Action, DropJob, RecordClaim, RecordJob, RecordSpawn
from fleettrio.core.model.calls import CallRegistry
from fleettrio.core.model.depth import Depths, Step
from fleettrio.core.model.envelopes import GatewayIdentity
from fleettrio.core.model.handlers import Handlers, TimerHandlers
from fleettrio.core.model.requests import AnswerRequested, AskRequested
from fleettrio.core.model.rows import Entity, InboxRow, ScheduledJob, SentRow
from fleettrio.core.model.settings import RestoredState, Settings
from fleettrio.core.model.timers import Timers
from fleettrio.core.notify.failures import Failures
from fleettrio.core.notify.nudges import NUDGE, Nudges
from fleettrio.core.notify.operator import OperatorActivity, OperatorAlerts
from fleettrio.core.outbound.broadcast import Broadcasts
from fleettrio.core.outbound.scheduler import Scheduler
from fleettrio.core.outbound.send import Sender
from fleettrio.core.receipts.abandoned import AbandonNotifier
from fleettrio.core.receipts.confirms import ConfirmHandler
from fleettrio.core.receipts.dead_letters import DeadLetterReporter
from fleettrio.core.receipts.incoming import LocalReceipts, ReceiptHandler
from fleettrio.core.receipts.reconcile import LIVE, Reconciler
from fleettrio.core.receipts.refusals import Refusals
from fleettrio.core.state.clock_guard import ClockGuard
from fleettrio.core.state.ledger import Ledger
from fleettrio.core.state.loader import RowLoader
from fleettrio.core.state.outbox import Outbox
from fleettrio.core.state.receipt_queue import ReceiptQueue
from fleettrio.core.store_failure import StoreFailureHandler
from fleettrio.ids import Now
from fleettrio.wire.envelope import Kind

__all__ = ("Asks", "Components")


class Asks:
    def __init__(
        self,
        me: GatewayIdentity,
        roster: Roster,
        live: ImmediateSender,
        outbox: Outbox,
        inbox: Inbox,
        notices: ReceiptQueue,
        lookups: RowLoader,
        pings: Pings,
        waits: CallRegistry,
        timers: Timers,
        owed: AbandonNotifier,
        step: Callable[[Entity], Step],
        body_limit: int,
    ) -> None:
        self.turns = Asker(me, roster, outbox, inbox, waits, timers, owed)
        self.questions = Questions(me, roster, live, inbox.ledger, self.turns, step, body_limit)
        self.asked = Responder(me, roster, live, inbox, notices, lookups, waits, timers, self.turns, body_limit)
        self.briefs = ReplyTracker(inbox.ledger, notices, timers)
        self._roster = roster
        self.waiting = LongPolls(waits, outbox, inbox, pings, self.turns, self.asked)
        self.rules: Handlers = {
            AskRequested: self.questions.ask,
            AnswerRequested: self.asked.answer,
            **self.waiting.rules,
            **self.briefs.rules,
        }
        self.timer_handlers: TimerHandlers = {
            "turn": self.turns.due,
            "question": self.asked.due,
            **self.briefs.timer_handlers,
        }

    @staticmethod
    def is_mine(row: InboxRow) -> bool:
        return row.kind in LIVE

    def start(self, inbox: Sequence[InboxRow], sent: Iterable[SentRow], now: Now) -> list[Action]:
        """Questions and answers that the last process left: its turns, and the calls of whoever listened, are over.
        The turns of agents go on."""
        self.briefs.start(inbox, self._roster.entities.values())
        return [*self.turns.start(sent, now), *self.asked.start(filter(self.is_mine, inbox), now)]


class Components:
    def __init__(self, settings: Settings, kept: RestoredState) -> None:
        self.settings = settings
        self._link_and_rows(kept)
        self._lanes(kept)
        self._fleet()
        self._requests(kept)
        self._agents_here(kept)
        self._ways_in()
        self._people(kept)
        self._join()

    def _link_and_rows(self, kept: RestoredState) -> None:
        """The link to the broker, and the rows of messages both ways."""
        me, settings = self.settings.me, self.settings
        self.timers = Timers()
        self.waits = CallRegistry()
        self.mark = ClockGuard(settings.highest_wall, settings.born)
        self.link = BrokerLink(self.timers, standalone=settings.standalone)
        self.roster = Roster(me, kept.entities, kept.peers, kept.others, settings.epoch, settings.fleet.hosts)
        self.outbox = Outbox(kept.sent, self.roster, self.waits, self.timers)
        self.notices = ReceiptQueue(me, self.link, self.timers, self.roster)
        self.ledger = Ledger(self.roster, self.notices, self.timers, settings.limits)
        self.owed = AbandonNotifier(me, self.link, self.outbox)
        self.publishes = ConfirmHandler(self.link, self.outbox, self.ledger, self.owed)

    def _lanes(self, kept: RestoredState) -> None:
        """What is delivered here, and what is sent from here."""
        me, settings = self.settings.me, self.settings
        self.depths = Depths(me)
        self.guard = LoopGuard(me, self.depths, self.ledger, self.roster, self.outbox.get)
        self.lookups = RowLoader(self.ledger, self.outbox)
        self.inbox = Inbox(
            self.ledger,
            self.roster,
            self.notices,
            self.waits,
            self.timers,
            self.mark,
            self.guard,
            self.lookups,
            self.outbox,
            seq=kept.seq,
        )
        self.pings = Pings(me, self.link, self.roster, version=settings.version)
        self.fates = Reconciler(me, self.link, self.roster, self.inbox, self.outbox, self.lookups, self.timers)
        self.sends = Sender(
            me,
            self.roster,
            self.link,
            self.inbox,
            self.outbox,
            self.fates,
            self.waits,
            self.depths,
            self.guard,
            settings.body_limit,
        )
        self.broadcasts = Broadcasts(me, self.roster, self.link, self.inbox, self.outbox, self.sends, self.waits)
        self.coordination = Coordination(
            settings,
            self.roster,
            self.inbox,
            self.outbox,
            self.owed,
            self.lookups,
            self.sends,
            self.waits,
            self.timers,
        )

    def _fleet(self) -> None:
        """Trust in other hosts, and what is said and heard of them."""
        me, settings = self.settings.me, self.settings
        self.trust = Trust(settings.fleet, self.roster, self.inbox)
        self.epochs = Epochs(settings, self.roster)
        self.presence = HeartbeatSender(
            me,
            self.roster,
            self.link,
            self.timers,
            self.epochs,
            version=settings.version,
            trace_id=settings.trace_id,
        )
        self.words = ReceiptHandler(
            me, self.outbox, self.lookups, self.pings, self.roster, self.trust.grants, self.presence.refused
        )
        self.hearing = PeerTracker(
            me, self.roster, self.link, self.timers, self.fates, self.presence, trace_id=settings.trace_id
        )
        self.refusals = Refusals(me, self.link, self.roster, self.presence.stranger_asked)

    def _requests(self, kept: RestoredState) -> None:
        """What hosts ask of each other."""
        me, settings = self.settings.me, self.settings
        self.controls = ControlServer(me, self.inbox, self.notices, self.lookups)
        live = ImmediateSender(me, self.roster, self.link, self.outbox, self.waits)
        self.rpc = Rpc(me, self.link, live, self.timers, self.controls)
        self.claims = Claims(me, self.roster, self.rpc, kept.claims)
        self.claim_gate = ClaimGate(me, self.roster, self.inbox, self.claims, self.rpc, self.timers)
        self.dead_letters = DeadLetterReporter(me, self.link)
        self.orders = ControlClient(me, live, self.controls)
        self.asks = Asks(
            me,
            self.roster,
            live,
            self.outbox,
            self.inbox,
            self.notices,
            self.lookups,
            self.pings,
            self.waits,
            self.timers,
            self.owed,
            self.sends.step,
            settings.body_limit,
        )
        self.last_words = AutoReplier(
            me, self.roster, self.link, self.outbox, self.inbox, self.depths, settings.body_limit
        )
        dues = _dues(kept, nudges=False)
        self.dues = Scheduler(me, self.roster, self.sends, self.link, self.inbox, self.lookups, self.timers, dues)

    def _agents_here(self, kept: RestoredState) -> None:
        """The agents of this host: made known, started, ended."""
        me, settings = self.settings.me, self.settings
        self.agents = AgentRegistry(self.roster, self.inbox, self.presence, self.depths)
        self.pauses = Pauses(me, self.roster, self.inbox, self.guard, self.controls, self.orders, settings.paused)
        self.spawns = Spawns(
            me,
            self.roster,
            self.ledger,
            self.presence,
            self.controls,
            standalone=settings.standalone,
            grants=self.trust.grants,
            put_into=self.depths.begun,
            seen=self.agents.rules[ev.AgentSeen],
            profiles=settings.profiles,
            rows=kept.spawns,
        )
        self.stops = Stops(
            me, self.roster, self.inbox, self.presence, self.controls, self.spawns, grants=self.trust.grants
        )
        self.spawn_orders = SpawnClient(me, self.roster, self.orders, self.outbox, self.sends)

    def _ways_in(self) -> None:
        """Which part takes what arrives, and what happens when the store fails."""
        me = self.settings.me
        self.arrivals = Dispatcher(
            self.roster,
            self.inbox,
            self.fates,
            self.lookups,
            self.pings,
            self.presence,
            self.hearing,
            self.words,
            self.controls,
            self.refusals,
        )
        self.traces = Traces(me, self.roster, self.link, self.timers)
        self.store_fault = StoreFailureHandler(
            self.inbox, self.outbox, self.sends, self.lookups, self.roster, self.timers
        )

    def _people(self, kept: RestoredState) -> None:
        """What the person and the senders here are told of what was decided."""
        settings = self.settings
        self.news = OperatorAlerts(settings.me, self.roster, self.link, self.timers, settings.news)
        self.failures = Failures(self.outbox, kept.untold)
        self.beside = OperatorActivity(settings.person_seen)
        self.nudges = Nudges(
            self.roster, self.ledger, self.inbox.gate, self.coordination, self.timers, _dues(kept, nudges=True)
        )

    def _join(self) -> None:
        """What parts need of each other."""
        turns, asked, briefs = self.asks.turns, self.asks.asked, self.asks.briefs
        # Whatever arrives has its part; what has one, other hosts are told that it is spoken here.
        self.arrivals.messages[Kind.ASK] = asked.arrive
        self.arrivals.about_ours[Kind.ANSWER] = turns.take
        self.arrivals.tagged[Kind.ABANDONED] = asked.abandoned
        self.arrivals.control |= {
            Kind.RPC: self.rpc.arrive,
            Kind.TRACE: self.traces.on_trace,
            Kind.TRACED: self.traces.on_traced,
        }
        self.presence.kinds, self.presence.profiles = self.arrivals.spoken(), tuple(self.spawns.profiles)
        # Whether a message may land is asked in this order: what is paused is not even looked at. What only one can
        # have is taken last.
        gate, looks = self.inbox.gate, self.inbox.looks
        gate.judges += [self.pauses.judge, self.guard.judge, looks.judge, self.claim_gate.judge, turns.judge]
        gate.takers.append(self.claim_gate.take)
        # The two realms part by the kind of a message.
        self.notices.elsewhere[Kind.COORD] = self.coordination.notices
        self.sends.fork.links[Kind.COORD] = self.coordination.link
        # Words, questions and answers among neighbours; questions and answers that the broker lost.
        self.notices.tell_neighbour = LocalReceipts(self.outbox, self.lookups).tell
        self.asks.questions.take_question, self.owed.tell_neighbour = asked.arrive, asked.abandoned_here
        self.words.absent |= dict.fromkeys(LIVE, turns.absent)
        # What agents here take, answer and are through with.
        self.sends.replied = briefs.replied
        self.agents.watchers += [turns.seen, briefs.seen]
        self.agents.on_gone.append(self.claims.gone)
        briefs.turn_over, briefs.mode_of = self.inbox.handouts.turn_over, self.spawns.reply_of
        briefs.say, self.publishes.confirmed = self.last_words.say, self.last_words.confirmed
        self.inbox.handouts.took, self.inbox.handouts.over = briefs.took, self.stops.written
        self.inbox.handouts.turn_of = briefs.turn_of
        # Calls and orders that wait for a word.
        self.asks.waiting.ended_too += [self.rpc.call_ended, self.traces.call_ended]
        self.outbox.followers[Kind.SPAWN] = self.spawn_orders.word
        self.fates.held = self.pauses.word
        # A store that takes no writes.
        self.publishes.unrecorded = self.coordination.publishes.unrecorded = self.store_fault.unrecorded
        self.store_fault.recovered += [self.spawns.recovered, self.stops.recovered]
        self.store_fault.undo |= {
            RecordSpawn: self.spawns.undo,
            RecordClaim: self.claims.undo,
            RecordJob: self._undo_due,
            DropJob: self.dues.undo_drop,
        }

    # --- for the parts

    def _undo_due(self, action: RecordJob, now: Now) -> None:
        (self.nudges.undo if action.row.what == NUDGE else self.dues.undo_record)(action, now)


def _dues(kept: RestoredState, *, nudges: bool) -> list[ScheduledJob]:
    """What the store has due later, of the one sort or the other."""
    return [due for due in kept.dues if (due.what == NUDGE) is nudges]
