"""Deliberate bugs that the simulation must detect, to show that its checks are effective.

A mutant temporarily patches functions of the gateway. `make mutants` runs each mutant until a seed violates a
guarantee, and prints that seed. A mutant that survives 1,000 seeds reveals a gap in the faults or the checker.
"""

import contextlib
import dataclasses
import functools
import multiprocessing
import re
import sys
from collections.abc import Callable, Iterator
from typing import Any
from unittest import mock

import msgspec

from fleettrio.core import coordinator
from fleettrio.core.agents.steering import Steering
from fleettrio.core.agents.stop import Stops
from fleettrio.core.control.cancels import Cancels
from fleettrio.core.control.claims import Claims
from fleettrio.core.control.pause import Pauses
from fleettrio.core.coordinator import CoordinatorReceiptQueue
from fleettrio.core.files.receiving import FileReceiver
from fleettrio.core.files.sending import FileSender
from fleettrio.core.fleet.bundling import Bundler
from fleettrio.core.fleet.encryption import Encryption
from fleettrio.core.fleet.links import Links
from fleettrio.core.fleet.peer_records import PeerRecords
from fleettrio.core.fleet.peers import PeerTracker
from fleettrio.core.fleet.roster import Roster
from fleettrio.core.fleet.ssh import LinkOutage, SshRoutes
from fleettrio.core.inbound import intake
from fleettrio.core.inbound.gate import End, Gate, Hold
from fleettrio.core.inbound.hook_delivery import HookDelivery
from fleettrio.core.inbound.inbox import Inbox
from fleettrio.core.inbound.intake import Intake
from fleettrio.core.inbound.pull import PullDelivery
from fleettrio.core.inbound.push import PushDelivery
from fleettrio.core.model import actions as do
from fleettrio.core.model.notices import PROBE
from fleettrio.core.model.outage import Outage
from fleettrio.core.model.rows import Entity, InboxRow, InboxState, SentRow, SentState, Source
from fleettrio.core.model.topology import InboxQueue
from fleettrio.core.notify.outcomes import OutcomeNotices
from fleettrio.core.outbound import pool
from fleettrio.core.outbound.backlog import Backlog
from fleettrio.core.outbound.pool_members import Members
from fleettrio.core.outbound.send import Sender
from fleettrio.core.outbound.takers import Takers
from fleettrio.core.receipts import incoming
from fleettrio.core.receipts.follow import Follower
from fleettrio.core.receipts.refused_copies import RefusedCopies
from fleettrio.core.state import outbox, outcomes
from fleettrio.core.state.ledger import Ledger
from fleettrio.core.state.outbox import Outbox
from fleettrio.core.state.receipt_queue import ReceiptQueue
from fleettrio.core.tasks import tracker
from fleettrio.core.tasks.availability import Availability
from fleettrio.core.tasks.conversations import Conversations
from fleettrio.core.tasks.open_tasks import OpenTasks
from fleettrio.core.tasks.pending import Pending
from fleettrio.core.tasks.requests import Requests
from fleettrio.core.tasks.states import TaskState
from fleettrio.core.tasks.tracker import TaskTracker
from fleettrio.core.tasks.waiting import WaitingTasks
from fleettrio.core.tasks.withdrawals import Withdrawals
from fleettrio.core.tasks.workers import Workers
from fleettrio.daemon.broker import bundles
from fleettrio.daemon.fleet import distribution
from fleettrio.daemon.fleet.consume import Consumer
from fleettrio.daemon.methods.messages import work
from fleettrio.daemon.regions.routing import routes
from fleettrio.daemon.regions.routing.fleet_sync import FleetFileSync
from fleettrio.daemon.regions.routing.links import Links as RelayLinks
from fleettrio.daemon.regions.routing.receiver import Receiver
from fleettrio.daemon.regions.routing.sender import Sender as RelaySender
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.store import erasing
from fleettrio.daemon.store.files import blobs
from fleettrio.daemon.turns import evidence as turn_evidence
from fleettrio.integrations.harnesses.claude.dialect import Claude
from fleettrio.wire import fleetfile, sealing
from fleettrio.wire.fleet import Fleet
from fleettrio.wire.relay import Hop
from fleettrio.wire.signing import Duplicate, Refusal, Verifier
from tests.sim.bursts import run_bursts
from tests.sim.erasing import run_erasures
from tests.sim.faults import SELECTABLE, Faults
from tests.sim.feature import Feature
from tests.sim.files.run import run_files
from tests.sim.given_up import run_given_up
from tests.sim.membership.run import run_membership
from tests.sim.missing_key import run_missing_key
from tests.sim.mix import simulate
from tests.sim.pair import CLIENT, Pair, run_script
from tests.sim.peer_records import run_peer_records
from tests.sim.pools import run_pool_seed
from tests.sim.regions.run import Relays, run_regions
from tests.sim.run import Run, run_features, run_seed
from tests.sim.ssh_links import run_ssh_links
from tests.sim.steering.run import run_shared_turns, run_steering
from tests.sim.tasks import losses
from tests.sim.tasks.records import HOOKS
from tests.sim.tasks.run import run_attempts, run_outages, run_tasks
from tests.sim.tiers import Tier
from tests.sim.workers import run_worker_seed
from tests.sim.world import World
from tests.support.core.builders import seed_of

MAX_SEEDS = 1_000


@dataclasses.dataclass(frozen=True, slots=True)
class Mutant:
    """A named bug. Each patch is (owner, attribute, a function that maps the original to its broken version)."""

    name: str
    patches: tuple[tuple[Any, str, Callable[[Any], Any]], ...]
    simulate: Callable[[int], Run] = run_seed
    seed: int = 0
    """A seed that once exposed the bug. Trying it first only saves time, so it may be out of date."""
    check: str = ""
    """A regular expression for the start of the violation, if a particular check must detect the bug."""
    tier: Tier = Tier.A
    """The tier for which every seed draws its faults. As in any run, the faults that remain select the checks."""

    def run(self, seed: int) -> Run:
        with mock.patch("tests.sim.faults.target_tier", return_value=self.tier):
            return self.simulate(seed)

    @contextlib.contextmanager
    def applied(self) -> Iterator[None]:
        """Apply the patches for the duration of the block."""
        originals = [(owner, name, getattr(owner, name)) for owner, name, _ in self.patches]
        for owner, name, broken in self.patches:
            setattr(owner, name, broken(getattr(owner, name)))
        try:
            yield
        finally:
            for owner, name, original in originals:
                setattr(owner, name, original)


def first_failing_run(mutant: Mutant) -> Run | None:
    """Return the first run in which the mutant violates a guarantee, although the same seed passes without it."""
    for seed in dict.fromkeys((mutant.seed, *range(MAX_SEEDS))):
        # A mutant may also disorder its writes, but only a violated guarantee counts.
        with (
            mutant.applied(),
            mock.patch("tests.sim.disk.check_write_order", return_value=None),
            mock.patch("tests.sim.disk.SyncStore._check_state"),
        ):
            run = mutant.run(seed)
        violations = [violation for violation in run.violations if re.match(mutant.check, violation)]
        if violations and not mutant.run(seed).violations:
            return dataclasses.replace(run, violations=violations)
    return None


def _with_faults(*faults: str) -> Callable[[int], Run]:
    """Return a simulation with only these faults, for a bug that few random selections expose."""
    return functools.partial(run_seed, faults=faults)


def _tasks_with(*faults: str) -> Callable[[int], Run]:
    """Return the simulation of tasks with only these faults."""
    return functools.partial(run_tasks, faults=faults)


def _losing_hooks(actions: dict[str, int], operator_s: tuple[float, float]) -> Callable[[int], Run]:
    """Return the simulation of tasks in which models use only these tools, and lose many of their hooks."""

    def run(seed: int) -> Run:
        with (
            mock.patch.dict("tests.sim.faults._CHANCES", {"lost-report": 0.25}),
            mock.patch.multiple("tests.sim.tasks.run", ACTIONS=actions, STYLES=(HOOKS,)),
            mock.patch("tests.sim.tasks.model.OPERATOR_S", operator_s),
        ):
            return run_tasks(seed, ("lost-report",))

    return run


def _outages_with(*faults: str) -> Callable[[int], Run]:
    """Return the simulation of outages with only these other faults."""
    return functools.partial(run_outages, faults=faults)


def _attempts_with(*faults: str) -> Callable[[int], Run]:
    """Return the simulation of attempts with only these other faults."""
    return functools.partial(run_attempts, faults=faults)


def _workers_with(*faults: str) -> Callable[[int], Run]:
    """Return the simulation of workers with only these faults."""
    return functools.partial(run_worker_seed, faults=faults)


def _with_only(simulate: Callable[[int], Run], *faults: str) -> Callable[[int], Run]:
    """Return a preset whose features' faults are replaced by these."""
    plan = Faults.plan

    def plan_these(self: Faults, *arguments: Any) -> Tier:
        self.enabled = set(faults)
        return plan(self, *arguments)

    return mock.patch.object(Faults, "plan", plan_these)(simulate)


def _only(*features: str) -> Callable[[int], Run]:
    """Return the simulation of plain messages and these features."""
    return functools.partial(simulate, features=features)


def _replayed_after_a_refusal(seed: int) -> Run:
    """Refuse a message for a missing key, and retry its dead letter once the key is back."""

    async def script(pair: Pair) -> None:
        pair.world.history.has_missing_key = True
        pair.beta.process.opener.set_seeds([seed_of("another key")])
        await pair.send(CLIENT)
        pair.beta.process.opener.set_seeds([seed_of(pair.beta.name)])
        await pair.retry_dead_letter()

    return run_script(script, Tier.C, seed)


class _OneTask(Feature):
    """A task for each agent and nothing else, so that no later turn can end it."""

    excluded_faults = frozenset(SELECTABLE)

    def schedule(self) -> None:
        for agent in self.stage.agents:
            self.stage.at_random(self.stage.sender.send, self.world.hosts[0].parties[0], agent, 1_800)


class _RotationDuringACut(Relays):
    """A key changes while the link is down for so long that no route remains, along which a batch could bring it."""

    excluded_faults = frozenset(SELECTABLE)
    busy_s = 120.0

    def schedule(self) -> None:
        alpha, beta = self.world.hosts
        self.network.wire(alpha.name, beta.name).state = "cut"
        self.world.after(100.0, alpha.rotate)
        self.world.after(110.0, functools.partial(self.stage.sender.send, alpha.parties[0], beta.parties[1], 1_800))


# --- patches


def _one_more_place(room: Any) -> Any:
    return lambda *arguments: room(*arguments) + 1


def _store_reply_later(reply: Any) -> Any:
    return lambda self, event, now: reply(self, msgspec.structs.replace(event, is_stored_first=False), now)


def _recall_even_if_offered(recall: Any) -> Any:
    def broken(self: Inbox, row: InboxRow, now: Any) -> Any:
        if row.state is InboxState.OFFERED:
            self.pull_delivery.forget(row)
            self.ledger.requeue(row, now, repeat=False)
        return recall(self, row, now)

    return broken


def _never_free_a_place(on_task_changed: Any) -> Any:
    def broken(self: Members, row: SentRow, now: Any) -> None:
        on_task_changed(self, row, now)
        if row.state is SentState.RECALLED:
            self._records[row.gid].open.add(row.msg_id)

    return broken


def _ack_first(perform: Any) -> Any:
    async def broken(self: Executor, actions: list[do.Action], now: Any) -> None:
        for action in actions:
            if isinstance(action, do.Ack):
                self.dispatch(action)
        await perform(self, [action for action in actions if not isinstance(action, do.Ack)], now)

    return broken


def _inject_unrecorded(reserved: Any) -> Any:
    def broken(self: PushDelivery, *arguments: Any) -> list[do.Action]:
        actions = reserved(self, *arguments)
        if any(isinstance(action, do.Inject) for action in actions):
            return [action for action in actions if not isinstance(action, do.RecordInbox)]
        return list(actions)

    return broken


def _deliver_unrecorded(deliver: Any) -> Any:
    def broken(self: HookDelivery, *arguments: Any) -> list[do.Action]:
        return [action for action in deliver(self, *arguments) if not isinstance(action, do.RecordInbox)]

    return broken


def _skip_lookup(_: Any) -> Any:
    async def broken(self: Consumer, parsed: list[Any]) -> list[None]:
        return [None] * len(parsed)

    return broken


def _lookup_by_id_only(known: Any) -> Any:
    async def broken(self: Consumer, parsed: list[Any]) -> list[Any]:
        rows = await known(self, parsed)
        found = [await self._realm.store.find(item.envelope.msg_id) for _, _, item in parsed]
        return [row or next(iter(others), None) for row, (others, _) in zip(rows, found, strict=True)]

    return broken


def _only_open_rows(_: Any) -> Any:
    def broken(self: Ledger, key: Any) -> Any:
        return self.rows.get(key)

    return broken


def _send_nothing(_: Any) -> Any:
    def broken(self: ReceiptQueue, *arguments: Any) -> list[do.Action]:
        return []

    return broken


def _expire_by_own_clock(deadline_passed: Any) -> Any:
    def broken(self: Outbox, key: Any, now: Any) -> Any:
        row, actions = deadline_passed(self, key, now)
        if row is None or row.state is not SentState.UNKNOWN:
            return row, actions
        return None, self._change(row, now, state=SentState.EXPIRED, said_by=Source.OWN)

    return broken


def _ignore_earlier_copies(_: Any) -> Any:
    def broken(row: Any) -> bool:
        return False

    return broken


def _drain_immediately(pull: Any) -> Any:
    def broken(self: PullDelivery, call: Any, now: Any) -> list[do.Action]:
        return [*pull(self, call, now), *self.acknowledge(call.session, self._cursor, now)]

    return broken


def _refuse_replays(judge: Any) -> Any:
    def broken(self: Verifier, *arguments: Any) -> list[Any]:
        return [
            Refusal("replay", "seen", j.envelope, j.leaf, True, j.envelope.host) if isinstance(j, Duplicate) else j
            for j in judge(self, *arguments)
        ]

    return broken


def _fail_after_crash(finish: Any) -> Any:
    def broken(self: Ledger, row: Any, now: Any, state: InboxState, **fields: Any) -> Any:
        return finish(self, row, now, InboxState.FAILED if fields.get("reason") == "crashed" else state, **fields)

    return broken


def _remember_unverified(judge: Any) -> Any:
    def broken(self: Verifier, parsed: Any, owners: Any, known: Any, now_ms: Any) -> list[Any]:
        seen = self.__dict__.setdefault("seen", set())
        marks = [(item.message_leaf, owner) for item, owner in zip(parsed, owners, strict=True)]
        known = [mark[0] if mark in seen else leaf for mark, leaf in zip(marks, known, strict=True)]
        seen.update(marks)
        return list(judge(self, parsed, owners, known, now_ms))

    return broken


def _accept_any_recipient(_: Any) -> Any:
    def broken(self: InboxQueue, to: str) -> bool:
        return True

    return broken


def _accept_any_source(_: Any) -> Any:
    def broken(receipt: Any, row: Any, *_: Any) -> str:
        return Source.PEER if row.has_leaf(receipt.leaf) else Source.NONE

    return broken


def _skip_sequence_check(_: Any) -> Any:
    def broken(self: PeerTracker, *arguments: Any) -> None:
        pass

    return broken


def _accept_lower_epoch(apply_heartbeat: Any) -> Any:
    def broken(self: Roster, peer: Any) -> Any:
        known = self.peers.get(peer.host)
        if known and peer.epoch < known.epoch:
            del self.peers[peer.host]
        return apply_heartbeat(self, peer)

    return broken


def _trust_stored_heard_at(_: Any) -> Any:
    return lambda self, claim, _now: self._roster.peers[claim.host].heard_at


def _cancel_once(resend: Any) -> Any:
    def broken(self: Cancels, host: Any, now: Any) -> Any:
        actions = resend(self, host, now)
        self._unacknowledged.clear()
        return actions

    return broken


def _highest_revision_wins(_: Any) -> Any:
    return lambda newer, older: newer.rev > older.rev


def _ignore_equal_revision(_: Any) -> Any:
    return lambda current, fleet: current.rev >= fleet.rev


def _never_revoked(_: Any) -> Any:
    return lambda *_: None


def _reclaim_when_in_doubt(original: Callable[..., bool]) -> Callable[..., bool]:
    return lambda row: original(row) or row.state in (SentState.OUTCOME_UNKNOWN, SentState.UNCONFIRMED)


def _restore_nothing(_: Callable[..., None]) -> Callable[..., None]:
    return lambda *_: None


def _compare_no_fields(open_: Any) -> Any:
    def broken(self: sealing.Opener, *arguments: Any) -> Any:
        with mock.patch.object(sealing, "_VISIBLE", return_value=()):
            return open_(self, *arguments)

    return broken


def _match_any_leaf(_: Any) -> Any:
    return lambda *_: mock.ANY


def _compare_wire_leaves(judge: Any) -> Any:
    first: dict[bytes, bytes] = {}

    def broken(self: Verifier, parsed: Any, owners: Any, known: Any, now_ms: Any) -> list[Any]:
        is_same = [first.setdefault(item.message_leaf, item.leaf) == item.leaf for item in parsed]
        known = [leaf if leaf is None or same else b"another leaf" for leaf, same in zip(known, is_same, strict=True)]
        return list(judge(self, parsed, owners, known, now_ms))

    return broken


def _only_inner_leaf(_: Any) -> Any:
    return lambda self, leaf: leaf == self.leaf


def _constant_secrets(size: int) -> Callable[[Any], Any]:
    """Make the random values of one size constant: 16 bytes for blinds, or 32 for content keys."""
    return lambda random: lambda wanted: b"c" * size if wanted == size else random(wanted)


def _without_blind(build: Any) -> Any:
    return lambda *arguments: msgspec.structs.replace(build(*arguments), blind=None)


def _trust_every_key(select_keys: Any) -> Any:
    def broken(self: Encryption, fleet: Any) -> None:
        select_keys(self, fleet)
        self._valid_keys = self._keys

    return broken


def _returning(result: object) -> Callable[[Any], Any]:
    return lambda _: lambda *_: result


def _allow_overtaking(check: Any) -> Any:
    return lambda *arguments: (hold := check(*arguments)) and msgspec.structs.replace(hold, allows_overtaking=True)


def _forget_requests(request: Any) -> Any:
    def broken(self: FileReceiver, host: Any, now: Any) -> Any:
        if source := self._sources.get(host):
            source.requested.clear()
        return request(self, host, now)

    return broken


def _ignore_recent_chunks(take: Any) -> Any:
    return lambda self, *arguments: self._sent_at.clear() or take(self, *arguments)


def _plaintext(kind: str) -> Callable[[Any], Any]:
    return lambda readers: lambda self, publish: None if publish.envelope.kind == kind else readers(self, publish)


def _blame_the_sender(write: Any) -> Any:
    def broken(*arguments: Any) -> bool:
        try:
            return bool(write(*arguments))
        except OSError:
            return False

    return broken


def _interrupt_any_turn(select: Any) -> Any:
    def broken(self: Steering, request: Any, now: Any, **rights: bool) -> Any:
        if request.body.turn and (turn := self._turns.current(request.body.agent, now)):
            request = msgspec.structs.replace(request, body=msgspec.structs.replace(request.body, turn=turn.id))
        return select(self, request, now, **rights)

    return broken


def _always_lead(dequeue: Callable[..., Any]) -> Callable[..., Any]:
    return lambda *arguments, **_: dequeue(*arguments, leads=True)


def _ignore_other_tasks(why_not: Any) -> Any:
    def broken(self: Steering, *arguments: Any, **rights: bool) -> str:
        text = why_not(self, *arguments, **rights)
        return "" if "someone else" in text else text

    return broken


def _hold_after_failure(on_steered: Any) -> Any:
    def broken(self: Steering, event: Any, now: Any) -> Any:
        held = dict(self._interrupting)
        actions = on_steered(self, event, now)
        if event.response.reason:
            self._interrupting.update(held)
        return actions

    return broken


def _constant(value: object) -> Callable[[Any], Any]:
    return lambda _: property(lambda _: value)


def _only_remind(on_due: Any) -> Any:
    def broken(self: WaitingTasks, gid: Any, msg_id: Any, now: Any) -> Any:
        return on_due(self, gid, msg_id, now) if self._tasks.get(gid, msg_id).pending.has_work else []

    return broken


def _every_open_task(tasks_of: Any) -> Any:
    def broken(self: TaskTracker, gid: Any, turn: str) -> Any:
        return [*tasks_of(self, gid, turn), *(task for task in self._tasks.of(gid) if task.is_between_turns)]

    return broken


def _list_own_status(_: Any) -> Any:
    return property(lambda entity: entity.status)


def _count_scripts_as_models(_: Any) -> Any:
    return property(lambda entity: entity.takes == "push")


def _count_no_tries(set_: Any) -> Any:
    return lambda self, entity, outage, _, now: set_(self, entity, outage, 0, now)


def _let_probes_pass(check: Any) -> Any:
    return lambda self, row, now: None if row.subject == PROBE else check(self, row, now)


def _withhold_at_every_hold(_: Any) -> Any:
    return lambda decision: isinstance(decision, Hold)


def _repeat_after_any_end(is_failed: Any) -> Any:
    return lambda row: is_failed(row) or row.answer == "ended"


def _count_one_more(requeue: Any) -> Any:
    return lambda self, row, now: requeue(self, msgspec.structs.replace(row, disconnects=row.disconnects + 1), now)


def _ack_when_sent(send_batch: Any) -> Any:
    def broken(self, stream, seq, path):
        send_batch(self, stream, seq, path)
        self._context.emit(*(do.Ack(message.delivery.tag) for message in stream.in_flight.pop(seq)))
        stream.in_flight_bytes = 0

    return broken


def _publish_on_arrival(_: Any) -> Any:
    return lambda self, batch, path: self._publish(self._stream_of(batch, batch.base), batch, path)


def _send_back_without_a_trail(forward: Any) -> Any:
    def broken(self, signed, hop):
        if hop.ttl < 8:
            self.send(hop.path[-1], signed, Hop(path=(self._context.region,), ttl=16, via=(self._context.region,)))
        return forward(self, signed, hop)

    return broken


def _stop_without_ending(_: Any) -> Any:
    return lambda self, _message, row, now: self._control_server.finish(row, now, InboxState.DONE)


def _always_down(_: Any) -> Any:
    return lambda self, host, _wall: self.links.get(host) and LinkOutage("the link is down", "")


def _discard_as(state: InboxState, reason: str) -> Callable[[Any], Any]:
    """End some queued messages with a reason that no fault has given."""
    return lambda check: lambda self, row, now: End(state, reason) if row.seq % 7 == 0 else check(self, row, now)


def _withhold_drained(add_pending: Any) -> Any:
    return lambda self, row: None if row.state is InboxState.DRAINED else add_pending(self, row)


def _distrust_after_a_forgery(verify: Any) -> Any:
    def broken(self: Verifier, item: Any, owner: Any, known: Any, now_ms: Any, signed: bool) -> Any:
        suspects = self.__dict__.setdefault("suspects", set())
        if not signed:
            suspects.add(item.envelope.host)
        is_suspect = item.envelope.kind == "SEND" and item.envelope.host in suspects
        return verify(self, item, owner, known, now_ms, signed and not is_suspect)

    return broken


def _fail_at_revocation(_: Any) -> Any:
    def broken(self: Outbox, awaited: Any, now: Any) -> list[do.Action]:
        rows = [row for row in awaited if self._roster.is_cut_off(row.to_host)]
        return [action for row in rows for action in self.lost(row, "host-revoked", "", now)]

    return broken


def _repeat_for_delta(finish: Any) -> Any:
    """Inject the messages of the host that is revoked once more if they are unconfirmed."""

    def broken(self: Ledger, row: Any, now: Any, state: InboxState, **fields: Any) -> Any:
        if row.from_host == "delta" and state is InboxState.UNCONFIRMED and row.state is InboxState.INJECTING:
            return self.requeue(row, now, repeat=False)
        return finish(self, row, now, state, **fields)

    return broken


def _forget_overflow(end: Any) -> Any:
    def broken(self: OpenTasks, task: Any, trigger: Any, how: str, now: Any) -> Any:
        return (self.forget(task) or []) if how == "overflow" else end(self, task, trigger, how, now)

    return broken


def _forget_work_at_delivery(_: Any) -> Any:
    return lambda self, row, state=TaskState.INJECTING: self._tasks.open(row, state)


MUTANTS = (
    Mutant("ack before commit", ((Executor, "_perform", _ack_first),), _with_faults("crash-at-a-commit"), seed=14),
    Mutant("injecting after the first byte", ((PushDelivery, "reserved", _inject_unrecorded),), seed=22),
    Mutant("hook delivery not recorded first", ((HookDelivery, "_deliver", _deliver_unrecorded),)),
    Mutant("no ledger", ((Consumer, "_known", _skip_lookup), (Ledger, "get", _only_open_rows)), seed=1),
    Mutant("ledger by msgId alone", ((Consumer, "_known", _lookup_by_id_only),), seed=2, tier=Tier.B),
    Mutant(
        "remembered before verification",
        ((Verifier, "judge", _remember_unverified),),
        _with_faults("forgery"),
        tier=Tier.C,
    ),
    Mutant("recipient taken from the routing key", ((InboxQueue, "takes", _accept_any_recipient),)),
    Mutant("receipt accepted from any host", ((incoming, "receipt_source", _accept_any_source),), seed=2),
    Mutant(
        "receipt not resent",
        ((ReceiptQueue, "session_opened", _send_nothing), (ReceiptQueue, "retry", _send_nothing)),
        seed=37,
        tier=Tier.B,
    ),
    Mutant(
        "coordination receipt accepted from any lead",
        ((coordinator, "receipt_source", _accept_any_source),),
        _with_only(_only("leads", "forgery"), "rogue-host"),
        seed=3,
    ),
    Mutant(
        "receipt to a lead not resent",
        (
            (CoordinatorReceiptQueue, "session_opened", _send_nothing),
            (CoordinatorReceiptQueue, "retry", _send_nothing),
        ),
        _with_only(_only("leads"), "link-loss", "partition"),
        seed=1,
    ),
    Mutant(
        "lower epoch accepted",
        ((PeerTracker, "_check_number", _skip_sequence_check), (Roster, "apply_heartbeat", _accept_lower_epoch)),
        seed=10,
        tier=Tier.B,
    ),
    Mutant("peers: lost heartbeat replayed", ((PeerRecords, "backdate", _returning(None)),), run_peer_records, seed=3),
    Mutant(
        "peers: claim lapses by the stored time",
        ((Claims, "_last_seen", _trust_stored_heard_at),),
        run_peer_records,
        seed=3,
    ),
    Mutant("peers: store never catches up", ((PeerRecords, "flush", _returning([])),), run_peer_records),
    Mutant(
        "peers: not stored after a session",
        ((PeerRecords, "session_closed", _returning(None)),),
        run_peer_records,
        seed=8,
    ),
    Mutant(
        "expired by the sender's clock",
        ((Outbox, "deadline_passed", _expire_by_own_clock),),
        _with_faults("partition", "freeze", "slow-data-lane", "crash"),
        seed=49,
    ),
    Mutant(
        "failed retry fails the message",
        ((outbox, "may_have_copy", _ignore_earlier_copies),),
        _with_faults("link-loss", "slow-data-lane", "delay"),
        seed=2,
    ),
    Mutant("drain without confirmation", ((PullDelivery, "pull", _drain_immediately),), seed=3),
    Mutant("replay refused instead of acked", ((Verifier, "judge", _refuse_replays),), seed=1, tier=Tier.B),
    Mutant("crash closed as failed", ((Ledger, "finish", _fail_after_crash),), seed=3, tier=Tier.B),
    Mutant("cancel not resent", ((Cancels, "resend", _cancel_once),), _with_faults("link-loss", "delay"), seed=7),
    Mutant(
        "higher revision replaces the fleet file",
        ((fleetfile, "supersedes", _highest_revision_wins), (distribution, "supersedes", _ignore_equal_revision)),
        run_membership,
    ),
    Mutant("sent to a revoked host", ((Links, "barrier", _never_revoked),), run_membership, seed=1),
    Mutant(
        "task in doubt handed out again", ((pool, "_never_arrived", _reclaim_when_in_doubt),), run_pool_seed, seed=2
    ),
    Mutant(
        "queued message forgotten at start-up",
        ((Backlog, "start", _restore_nothing),),
        _with_only(run_pool_seed, "partition", "crash"),
    ),
    Mutant("published as plaintext", ((Encryption, "readers", _returning(None)),)),
    Mutant("inner header not compared", ((sealing.Opener, "open", _compare_no_fields),), seed=5),
    Mutant("inner leaf not checked", ((sealing, "leaf_of", _match_any_leaf),), seed=42),
    Mutant("deduplicated by the wire leaf", ((Verifier, "judge", _compare_wire_leaves),), seed=6),
    Mutant("receipt with the wire leaf ignored", ((SentRow, "has_leaf", _only_inner_leaf),), run_missing_key),
    Mutant("no blind", ((Sender, "envelope", _without_blind),)),
    Mutant("wrapped for a revoked host", ((Encryption, "_select_keys", _trust_every_key),), run_membership, seed=1),
    Mutant("constant blind", ((sealing, "random_bytes", _constant_secrets(16)),)),
    Mutant(
        "content key kept after a revocation",
        ((sealing.sodium, "randombytes", _constant_secrets(32)),),
        run_membership,
        seed=1,
    ),
    Mutant("files: delivered before they are complete", ((FileReceiver, "has_files", _returning(True)),), run_files),
    Mutant(
        "files: hash not checked",
        ((blobs, "matches_hash", _returning(True)),),
        _with_only(run_files, "damaged-copy"),
        seed=3,
    ),
    Mutant(
        "files: lost request not repeated",
        ((FileReceiver, "_on_stalled", _returning([])),),
        _with_only(run_files, "lost-transfer"),
        tier=Tier.C,
    ),
    Mutant(
        "files: later messages overtake", ((FileReceiver, "check", _allow_overtaking),), run_files, seed=2, tier=Tier.B
    ),
    Mutant(
        "files: write error reported as corruption",
        ((blobs.Blobs, "write", _blame_the_sender),),
        _with_only(run_files, "full-disk"),
        seed=5,
        tier=Tier.C,
    ),
    Mutant(
        "files: every missing chunk requested each time",
        ((FileReceiver, "_request", _forget_requests), (FileSender, "_take", _ignore_recent_chunks)),
        _with_only(run_files),
        seed=2,
    ),
    Mutant(
        "files: partial file not deleted", ((blobs.Blobs, "discard", _returning(None)),), run_files, seed=6, tier=Tier.B
    ),
    Mutant("files: transfer not ended with its message", ((FileSender, "_end", _returning(None)),), run_files),
    Mutant("files: chunks published as plaintext", ((Encryption, "readers", _plaintext("CHUNK")),), run_files),
    Mutant(
        "steering: any turn interrupted",
        ((Steering, "_turn_to_interrupt", _interrupt_any_turn),),
        run_steering,
        seed=17,
    ),
    Mutant("steering: grants not checked", ((Fleet, "may_steer", _returning(True)),), run_steering),
    Mutant("steering: delivery during an interrupt", ((Steering, "check", _returning(None)),), run_steering),
    Mutant("steering: held after a failed interrupt", ((Steering, "_on_steered", _hold_after_failure),), run_steering),
    Mutant(
        "steering: interrupted task left open", ((TaskTracker, "interrupted", _returning([])),), run_steering, seed=1
    ),
    Mutant(
        "steering: final message shared with all",
        ((tracker, "Facts", lambda facts: lambda **fields: facts(**fields | {"may_read": True})),),
        _with_only(run_steering),
    ),
    Mutant("steering: every message leads its turn", ((Ledger, "dequeue", _always_lead),), run_shared_turns),
    Mutant(
        "steering: joined turn interrupted",
        ((Steering, "_why_not_own", _ignore_other_tasks),),
        _with_only(run_steering),
    ),
    Mutant("steering: request never times out", ((Steering, "_on_timeout", _returning([])),), run_steering),
    Mutant("steering: output published as plaintext", ((Encryption, "readers", _plaintext("STEERED")),), run_steering),
    Mutant("tasks: settled by the first turn", ((Pending, "has_work", _constant(False)),), _tasks_with()),
    Mutant("tasks: requests do not count", ((Requests, "_counts", lambda _: lambda *_, **__: False),), _tasks_with()),
    Mutant(
        "tasks: a missed prompt is not looked for",
        ((turn_evidence, "_is_typed", _returning(False)),),
        _losing_hooks({"": 1}, operator_s=(1.0, 4.0)),
        check="T1",
    ),
    Mutant(
        "tasks: work of an unreported turn holds no task",
        ((TaskTracker, "may_work_on", _returning([])),),
        _losing_hooks({"subagent": 1}, operator_s=(30.0, 60.0)),
        seed=4,
        check="T1",
    ),
    Mutant(
        "tasks: a late transcript is believed",
        ((Claude, "has_end", _returning(True)),),
        _tasks_with("late-transcript"),
        seed=1,
        check="T1",
    ),
    Mutant(
        "tasks: the oldest is forgotten",
        ((OpenTasks, "end", _forget_overflow),),
        _tasks_with("few-open-tasks"),
        check="T0",
    ),
    Mutant("tasks: no wake-up", ((WaitingTasks, "_on_due", _only_remind),), _tasks_with()),
    Mutant(
        "tasks: answered by another task's turn", ((TaskTracker, "_tasks_of", _every_open_task),), _tasks_with(), seed=1
    ),
    Mutant(
        "tasks: unconfirmed task not followed",
        ((TaskTracker, "on_unconfirmed", _returning(None)),),
        _tasks_with(),
        seed=1,
    ),
    Mutant(
        "tasks: answer dropped after a failed commit",
        ((OpenTasks, "undo", _returning(None)),),
        _tasks_with("full-disk-in-a-turn"),
        tier=Tier.C,
    ),
    Mutant("tasks: not followed after delivery", ((Follower, "_ask", _returning([])),), _tasks_with("drop"), seed=1),
    Mutant("tasks: an outcome wakes nobody", ((OutcomeNotices, "_tell", _returning([])),), _tasks_with(), seed=3),
    Mutant("tasks: reply held by a full inbox", ((Intake, "requester_of", _returning(None)),), _tasks_with()),
    Mutant(
        "tasks: waiting agent announced as idle", ((Entity, "listed_status", _list_own_status),), _tasks_with(), seed=2
    ),
    Mutant("tasks: scripts are woken", ((Entity, "is_model", _count_scripts_as_models),), _tasks_with(), seed=1),
    Mutant("outages: tasks not held", ((Availability, "check", _returning(None)),), _outages_with(), seed=1),
    Mutant("outages: a limit fails the task", ((Outage, "is_transient", _constant(False)),), _outages_with(), seed=1),
    Mutant("outages: never tried again", ((Availability, "_on_due", _returning([])),), _outages_with()),
    Mutant("outages: probes do not back off", ((Availability, "_set", _count_no_tries),), _outages_with(), seed=1),
    Mutant("outages: probed during a pause", ((Pauses, "check", _let_probes_pass),), _outages_with(), seed=4),
    Mutant("outages: failed task not withdrawn", ((Withdrawals, "add", _returning(None)),), _outages_with(), seed=1),
    Mutant(
        "outages: held reply is no answer", ((intake, "is_withheld", _withhold_at_every_hold),), _outages_with(), seed=4
    ),
    Mutant(
        "outages: resumed turn answers any task",
        ((TaskTracker, "_set_aside", _returning([])),),
        _outages_with(),
        seed=10,
    ),
    Mutant(
        "attempts: not counted", ((pool, "has_attempts_left", lambda _: lambda _, n: n > 1),), _attempts_with(), seed=2
    ),
    Mutant("attempts: repeated after any end", ((pool, "is_failed_attempt", _repeat_after_any_end),), _attempts_with()),
    Mutant("attempts: given up too early", ((Takers, "is_hopeless", _returning(True)),), _attempts_with()),
    Mutant(
        "deliveries: one too few", ((Ledger, "requeue_after_disconnect", _count_one_more),), _attempts_with(), seed=14
    ),
    Mutant("fresh: conversation kept", ((Conversations, "check", _returning(None)),), _tasks_with("fresh"), seed=4),
    Mutant("workers: one task too many", ((Members, "_room", _one_more_place),), _workers_with(), seed=5),
    Mutant("workers: acknowledged before the reply", ((Sender, "reply", _store_reply_later),), _workers_with()),
    Mutant(
        "workers: repeated result sent again",
        ((work, "is_unacknowledged", _returning(True)),),
        _workers_with("restart", "crash"),
        seed=1,
    ),
    Mutant(
        "workers: started task recalled",
        ((InboxRow, "may_be_seen", _constant(False)), (Inbox, "recall", _recall_even_if_offered)),
        _workers_with(),
    ),
    Mutant(
        "workers: lease not renewed",
        ((PullDelivery, "on_lease_due", lambda _: PullDelivery.end_lease),),
        _workers_with(),
    ),
    Mutant("workers: failure dropped", ((Workers, "_fail", _returning([])),), _workers_with()),
    Mutant("workers: returned task stays", ((Members, "share", _returning(0)),), _workers_with(), seed=4),
    Mutant("workers: place never freed", ((Members, "on_task_changed", _never_free_a_place),), _workers_with(), seed=2),
    Mutant(
        "excuses: failed without a fault",
        ((Gate, "check", _discard_as(InboxState.FAILED, "damaged")),),
        _with_faults("delay"),
        check="P1 .* lost: failed",
    ),
    Mutant(
        "excuses: unconfirmed without a crash",
        ((Gate, "check", _discard_as(InboxState.UNCONFIRMED, "crashed")),),
        _with_faults("delay"),
        check="P1 .* lost: unconfirmed",
    ),
    Mutant(
        "excuses: refusal never corrected",
        ((outcomes, "is_refusal", _returning(False)),),
        _replayed_after_a_refusal,
        check="P1 .* but was delivered",
    ),
    Mutant(
        "excuses: no receipt while heartbeats are lost",
        ((ReceiptQueue, "add_pending", _withhold_drained),),
        _with_faults("drop"),
        check="P1 .* still reported",
        tier=Tier.C,
    ),
    Mutant(
        "excuses: host distrusted after a forgery",
        ((Verifier, "_verify", _distrust_after_a_forgery),),
        _with_faults("forgery"),
        check="P1 .* accepted but lost",
        tier=Tier.C,
    ),
    Mutant(
        "excuses: failed by a revocation",
        ((Outbox, "end_replies", _fail_at_revocation),),
        _with_only(run_membership, "revocation"),
        check="P1 .*host-revoked",
        tier=Tier.C,
    ),
    Mutant(
        "excuses: injected twice before a revocation",
        ((Ledger, "finish", _repeat_for_delta),),
        run_membership,
        check="P2",
    ),
    Mutant(
        "excuses: injected again after a restore",
        ((losses, "make_safe", _returning(None)),),
        _tasks_with("store-restore"),
        seed=17,
        check="P2",
        tier=Tier.C,
    ),
    Mutant(
        "excuses: work on the screen forgotten",
        ((TaskTracker, "_open", _forget_work_at_delivery),),
        lambda seed: run_features(World(seed), (_OneTask,), hosts=2),
        seed=1,
        check="T0",
    ),
    Mutant(
        "relays: acknowledged when sent",
        ((RelaySender, "_send_batch", _ack_when_sent),),
        _with_only(run_regions, "cut", "silent", "packet-loss"),
        check="P1",
    ),
    Mutant("relays: published on arrival", ((Receiver, "on_batch", _publish_on_arrival),), run_regions, check="P7"),
    Mutant("relays: sent back", ((RelayLinks, "forward", _send_back_without_a_trail),), run_regions, check="loop"),
    Mutant(
        "relays: fleet file ignored",
        ((FleetFileSync, "on_file", _returning(None)),),
        lambda seed: run_features(World(seed, has_files=False), (_RotationDuringACut,), hosts=2),
        check="P1",
    ),
    Mutant("relays: better route ignored", ((routes, "MARGIN", lambda _: 0.9),), run_regions, check="route"),
    Mutant("spawns: stop has no effect", ((Stops, "_on_request", _stop_without_ending),), _only("spawns"), check="L2"),
    Mutant("pauses: nothing held", ((Pauses, "for_message", _returning(None)),), _only("pauses"), check="pause"),
    Mutant(
        "ssh: send does not wait",
        ((SshRoutes, "with_defaults", lambda _: lambda _self, event, _hosts: event),),
        run_ssh_links,
        check="link",
    ),
    Mutant("ssh: outage never ends", ((SshRoutes, "outage", _always_down),), run_ssh_links, check="link"),
    Mutant(
        "bundles: last member lost",
        ((bundles, "unpack_bundle", lambda real: lambda data: real(data)[:-1]),),
        run_bursts,
        check="P1",
        tier=Tier.B,
    ),
    Mutant(
        "bundles: published in reverse",
        ((Bundler, "group", lambda real: lambda *args: real(*args)[::-1]),),
        run_bursts,
        check="P7",
        tier=Tier.B,
    ),
    Mutant(
        "given up: a report is final",
        ((outcomes, "_may_be_stored", _returning(False)),),
        run_given_up,
        check="P1 .* while a copy could still arrive",
    ),
    Mutant(
        "given up: a blocked copy is accepted",
        ((RefusedCopies, "find", _returning(None)),),
        run_given_up,
        check="P1 .* while a copy could still arrive",
    ),
    Mutant("erasing: text kept", ((erasing, "redact", lambda _: lambda *_, **__: None),), run_erasures, check="erase"),
)


def _run_mutant(number: int) -> tuple[str, Run | None]:
    return MUTANTS[number].name, first_failing_run(MUTANTS[number])


def main(wanted: list[str]) -> int:
    """Run the mutants whose names contain one of `wanted`, or all of them if it is empty."""
    numbers = [n for n, mutant in enumerate(MUTANTS) if not wanted or any(word in mutant.name for word in wanted)]
    missed = 0
    with multiprocessing.Pool() as pool:
        for name, run in pool.imap_unordered(_run_mutant, numbers):
            if run is None:
                missed += 1
                print(f"NOT CAUGHT in {MAX_SEEDS} seeds: {name}", flush=True)
            else:
                print(f"{name}: seed {run.seed}, tier {run.tier.name}, {run.violations[0]}", flush=True)
    return 1 if missed else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
