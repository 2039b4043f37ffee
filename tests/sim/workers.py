"""Pool members that hold several tasks, as `client.serve` does.

A task counts as delivered when a worker starts it. `tests.sim.checker` therefore reports a started task that is
recalled or reaches another member, and an unstarted one that nobody does.
"""

import collections
import functools
import itertools

from fleettrio.core.inbound.pull import LEASE_S
from fleettrio.core.model import requests as ask
from fleettrio.core.model.actions import Fail, RecordInbox, RecordSent
from fleettrio.daemon.methods.messages.work import WorkMethods
from fleettrio.schema.work import Result
from tests.sim.checker import TERMINAL
from tests.sim.history import Party, message_number
from tests.sim.host import Host
from tests.sim.pools import Pools
from tests.sim.run import run_features
from tests.sim.silent_waits import requests_of
from tests.sim.tiers import Tier
from tests.sim.world import World
from tests.support.core.builders import agent

RETURN_S = 2.0
LIFETIMES_S = (15, 40, 1_800, 1_800, 1_800, 1_800)
"""Either too short to outlast the faults, or long enough to wait while every worker outlives its lease."""
CASES = (
    *("several-held", "task-returned", "task-moved", "lease-outlived"),
    *("worker-stopped", "worker-crashed", "result-repeated", "work-refused"),
)
"""The cases that `tests.sim.coverage` requires."""
_UNANSWERED = (
    "SELECT 1 FROM ledger WHERE msg_id = ?1 AND gid = ?2 AND kind = 'SEND' AND state = 'drained'"
    " AND reason <> 'worker-failed' AND NOT EXISTS (SELECT 1 FROM outbox WHERE re = ?1 AND sender = ?2)"
)
_MAY_BE_SEEN = "SELECT 1 FROM ledger WHERE msg_id = ? AND state = 'waiting' AND repeat"


def run_worker_seed(seed, faults=None):
    """Run the preset. `faults` replaces the kinds that the seed would choose."""
    world = World(seed)
    world.faults.enabled = world.faults.enabled if faults is None else set(faults)
    return run_features(world, (Workers,), starts_under_faults=True)


def reply_to(number):
    """Return the reply to a task. That of some is too short to be sent, and the others without one fail."""
    return None if number % 7 == 0 else b"" if number % 11 == 0 else f"result {number}".encode()


class Worker:
    """One program. It has one call open at a time, and keeps each result until a call has confirmed it."""

    def __init__(self, host, name):
        self._host, self._world, self._rng = host, host.world, host.world.rng
        self.party = host.member
        self._sessions = (f"{name}@{host.name}-{number}" for number in itertools.count())
        self._slots = self._rng.choice((1, 2))
        self._room = self._slots * self._rng.choice((1, 3, 4))
        self._has_long_task = self._rng.random() < 0.4
        self.is_stopping = self.has_exited = False
        self._process = self.session = self._call = None
        self._forget_tasks()

    def _forget_tasks(self):
        self._fetched, self._running, self._results, self._returned = {}, {}, {}, []
        self._is_behind = False
        """Whether it has returned tasks for which it had no slot, and has finished none since."""

    def _count(self, case, times=1):
        self._world.faults.fault_counts[case] += times

    # --- life cycle

    async def tick(self):
        """Reconnect if the daemon has restarted, and repeat a call that has failed."""
        self._world.after(self._rng.uniform(0.5, 1.5), self.tick)
        if not self.has_exited and self._process is not self._host.process:
            self._process, self.session, self._call = self._host.process, next(self._sessions), None
            self._announced, self._returned = None, []
            self._count("result-repeated", len(self._results) if self._process else 0)
        await self._advance()

    async def stop(self):
        self.is_stopping = True
        self._count("worker-stopped")
        await self._advance()

    async def crash(self):
        async def restart():
            self.has_exited = False

        if not self.is_stopping and not self.has_exited:
            self._count("worker-crashed", bool(self._running))
            self._world.after(self._rng.uniform(1.0, 8.0), restart)
            await self._exit()

    async def _exit(self):
        process, session = self._process, self.session
        self.has_exited, self._process, self.session, self._call = True, None, None, None
        self._forget_tasks()
        self._world.history.record_fault("aborted call", self.party.gid)

        async def hang_up():
            self._host.rooms.pop(session, None)
            await process.executor.handle(ask.CallEnded(None, session, gone=True, hung_up=True))

        if process:
            await process.enter(hang_up)

    # --- tasks

    async def _advance(self):
        """Start what has a free slot, and make or end a call if there is something to tell the daemon."""
        while self._fetched and len(self._running) < self._slots and not self.is_stopping:
            self._start(*self._fetched.pop(next(iter(self._fetched)))[:2])
        if self._process is None:
            return
        if self._call is not None:
            if self._call.waits and (len(self._results) > len(self._call.results) or self._has_news()):
                self._call.waits = False
                await self._process.enter(functools.partial(self._wake, self._call))
        elif self._results or self._returned or self._has_news() or self._limit():
            await self._exchange()
        elif self.is_stopping and not self._running:
            await self._exit()

    def _has_news(self):
        return self._overdue() or self._announced != (0 if self.is_stopping else self._room)

    def _overdue(self):
        return [key for key, (*_, at) in self._fetched.items() if self.is_stopping or at + RETURN_S <= self._world.now]

    def _limit(self):
        if self.is_stopping or self._returned:
            return 0
        return max(0, (self._slots if self._is_behind else self._room) - len(self._running) - len(self._fetched))

    def _start(self, row, text):
        history, number, run = self._world.history, message_number(text), object()
        history.record_pull(text, self.party, self._host.store_number, row.repeat, self.session, 0)
        self._running[row.msg_id] = run
        seconds = self._rng.choice((0.01, 0.01, 0.3, 1.0, 4.0))
        if self._has_long_task and not self._world.faults.is_healed and self._rng.random() < 0.3:
            self._has_long_task, seconds = False, LEASE_S + 10.0
            self._count("lease-outlived")

        async def finish():
            if self._running.get(row.msg_id) is run:
                del self._running[row.msg_id]
                body, self._is_behind = reply_to(number), False
                self._results[row.msg_id] = Result(row.msg_id, b"no luck" if body is None else body, body is None)
                history.confirmed.add((number, self.party.gid))
                if self._slots == 1:  # like the default, its room follows its speed
                    self._room = 4 if seconds < 1 else 1
                await self._advance()

        self._world.after(seconds, finish)

    # --- calls

    async def _exchange(self):
        for msg_id in self._overdue():
            _, text, _ = self._fetched.pop(msg_id)
            self._world.history.fetched.discard(message_number(text))
            self._returned.append(msg_id)
            self._is_behind = True
            self._count("task-returned")
        room, limit = 0 if self.is_stopping else self._room, self._limit()
        self._call = _Call(self._process, self.session, room, limit, dict(self._results), tuple(self._returned))
        self._announced = room
        await self._process.enter(functools.partial(self._work, self._call))

    async def _work(self, call):
        """Do what the daemon's `work` method does, with its own filter for repeated results."""
        if call is not self._call:
            return
        process, gid, host = call.process, self.party.gid, self._host
        results = await WorkMethods(process.executor, None)._results([*call.results.values()], gid)
        events = [ask.WorkReported(process.calls.new(), call.session, gid, call.room, results, call.returned)]
        if call.limit:
            call.pull = process.calls.new()
            events.append(ask.PullRequested(call.pull, call.session, gid, call.limit, call.waits, listen=True))
        for event in events:
            process.calls.callbacks[event.call] = functools.partial(self._on_result, call, event.call)
        call.open = {event.call for event in events}
        for msg_id in (*call.results, *call.returned):
            host.leases.pop(msg_id, None)
        host.rooms[call.session] = call.room
        host.largest_room = max(host.largest_room, sum(host.rooms.values()))
        await process.executor.handle(*events)

    async def _wake(self, call):
        if call.pull in call.process.calls.callbacks:
            await call.process.executor.handle(ask.CallTimedOut(call.pull, call.session))

    async def _on_result(self, call, number, result):
        if call is not self._call:
            return
        if isinstance(result, Fail):
            assert result.reason == "store", result
            self._call = self._announced = None
            self._count("work-refused")
            if call.limit:
                await call.process.executor.handle(ask.CallEnded(call.pull, call.session, gone=False))
            return
        call.open.discard(number)
        call.keys = result.keys if number == call.pull and result else call.keys
        if call.open:
            return
        rows, stored = await call.process.store.lookup_inbox(call.keys), await call.process.store.messages(call.keys)
        call.process.step()
        self._call, self._returned = None, []
        self._results = {key: one for key, one in self._results.items() if key not in call.results}
        for row, message in zip(rows, stored, strict=True):
            if row.kind == "SEND":
                self._receive(row, message.body.decode())
        self._world.after(self._world.short_delay(), self._advance)

    def _receive(self, row, text):
        host = self._host
        if host.leases.get(row.msg_id) in {one.session for one in host.workers} - {None} and not host.had_full_disk:
            host.violations.append(f"W4 {text} was offered again while a connected worker had it")
        host.leases[row.msg_id] = self.session
        if row.msg_id not in self._running and row.msg_id not in self._results:
            self._fetched[row.msg_id] = row, text, self._world.now
            self._world.history.fetched.add(message_number(text))
        self._count("several-held", len(self._fetched) + len(self._running) > 1)


class _Call:
    def __init__(self, process, session, room, limit, results, returned):
        self.process, self.session = process, session
        self.room, self.limit, self.results, self.returned = room, limit, results, returned
        self.waits = bool(limit)
        self.pull, self.open, self.keys = None, set(), ()


class WorkerHost(Host):
    """A host with one more pull agent, which one or two workers serve."""

    def __init__(self, world, name, fleet, **arguments):
        super().__init__(world, name, fleet, **arguments)
        entity = agent("script", name, takes="pull", transport="pull", role="script")
        self.entities.append(entity)
        self.member = Party(entity.gid, entity.name, name, is_push=False)
        self.workers = [Worker(self, f"script{number}") for number in range(world.rng.choice((1, 1, 2)))]
        self.clients += self.workers
        self.rooms, self.largest_room = {}, 1
        """What each connection has announced, and the largest sum of that."""
        self.leases = {}
        """The connection that has each task."""
        self.had_full_disk = False
        self.violations = []
        self._holders = {}
        """The member with which each task of this host is open."""
        for worker in self.workers:
            world.after(world.rng.uniform(0.5, 3.0), worker.tick)

    def on_process_exit(self):
        self.rooms, self.leases = {}, {}
        super().on_process_exit()

    def record_write(self, action):
        super().record_write(action)
        if isinstance(action, RecordSent) and action.row.pool:
            self._check_room(action.row)
        elif (
            isinstance(action, RecordInbox)
            and self.disk.execute(_UNANSWERED, (action.row.msg_id, self.member.gid)).fetchone()
        ):
            self.violations.append(f"W2 {self.name} acknowledged a task without storing its reply or failure")

    def _check_room(self, row):
        before = self._holders.pop(row.msg_id, None)
        if row.is_unassigned or row.state in TERMINAL:
            return
        self._holders[row.msg_id] = row.gid
        room = next(host.largest_room for host in self.world.hosts if host.name == row.to_host)
        if before != row.gid and (count := [*self._holders.values()].count(row.gid)) > room:
            self.violations.append(f"W1 {self.name} has {count} tasks with {row.to_host}, which has room for {room}")

    async def fill_disk(self):
        async def free():
            self.disk.execute("PRAGMA query_only = OFF")

        if not self.world.faults.fires_scheduled("full-disk"):
            return
        self.had_full_disk = True
        self.disk.execute("PRAGMA query_only = ON")
        self.world.after(self.world.rng.uniform(0.5, 8.0), free)


class Workers(Pools):
    name = "workers"
    send = None

    def host_part(self, name):
        return WorkerHost, {}

    def schedule(self):
        rng, hosts, at_random = self.world.rng, self.world.hosts, self.stage.at_random
        for host in rng.sample(hosts, 2):
            sender = rng.choice(host.parties[:2])
            at_random(self._send_batch, sender, rng.randint(5, 10))
        for worker in rng.choice(hosts).workers if rng.random() < 0.6 else ():
            self._when_busy(worker.party, worker.stop)
        for host in hosts:
            if rng.random() < 0.3:
                self._when_busy(host.member, rng.choice(host.workers).crash)
            if "full-disk" in self.world.faults.enabled and rng.random() < 0.5:
                self._when_busy(host.member, host.fill_disk)

    def _when_busy(self, member, step):
        """Run `step` soon after the member has started a task, unless the faults have stopped by then."""
        world = self.world

        async def check():
            if not world.faults.is_healed:
                is_busy = any(pull.client == member for pull in world.history.pulls)
                await step() if is_busy else world.after(world.rng.uniform(0.1, 2.0), check)

        world.after(0.0, check)

    def _members(self):
        return [host.member for host in self.world.hosts]

    async def _send_batch(self, sender, count):
        members = self._members()
        for _ in range(count):
            await self.stage.sender.send_task(sender, members, self.world.rng.choice(LIFETIMES_S))

    def _tasks(self):
        tasks = self.world.history.tasks
        rows = [row for host in self.world.hosts for row in requests_of(host)]
        return [(tasks[row.msg_id], row) for row in rows if row.msg_id in tasks]

    async def check_settled(self):
        """Check that no task still waits. One stays with a stopped member only if it may have started there."""
        if self.world.tier < Tier.C:
            return []
        history, violations = self.world.history, []
        stopped = [host for host in self.world.hosts if all(worker.is_stopping for worker in host.workers)]
        for task, row in self._tasks():
            if not _has_ended(row) and not self.world.exemptions.apply(
                "worker's task ends in time",
                may_be_seen=any(host.disk.execute(_MAY_BE_SEEN, (row.msg_id,)).fetchone() for host in stopped),
                lost_control=history.has_lost_control or history.has_lost_reply,
            ):
                violations.append(f"W5 {task.name} is still {row.state} ({row.reason}) after the faults")
        return violations

    def check_expired(self):
        history, hosts = self.world.history, self.world.hosts
        violations = [violation for host in hosts for violation in host.violations]
        replies = collections.defaultdict(set)
        for status in history.statuses:
            replies[status.re].add(status.msg_id)
        for task, row in self._tasks():
            texts = {one.text.encode() for one in history.copies if one.row.re == task.msg_id}
            if len(replies[task.msg_id]) > 1 or texts - {reply_to(task.number)}:
                violations.append(f"W3 {task.name} has {len(replies[task.msg_id])} replies: {sorted(texts)}")
            if row.reason == "worker-failed" and reply_to(task.number):
                violations.append(f"W3 {task.name} succeeded, but is reported as failed")
            if not _has_ended(row):
                violations.append(f"W5 {task.name} waits for ever: {row.state} ({row.reason})")
        for host in hosts:
            records = host.process.executor.gateway.pools.members._records
            if any(record.open for record in records.values()):
                violations.append(f"W6 {host.name} counts a finished task against a member's room")
        return violations + super().check_expired()


def _has_ended(row):
    return bool(row.answered_by or row.answer) or row.state in TERMINAL - {"injected", "drained", "unconfirmed"}
