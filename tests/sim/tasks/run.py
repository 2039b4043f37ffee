"""Operators, scripts and agents give tasks to models, which work on them over several turns and pass some on.

The modules `checker`, `outages`, `attempts` and `fresh` list the invariants.
"""

import functools
import math
import random
from unittest import mock

from fleettrio.core.model.requests import SendRequested, SteerRequested
from fleettrio.core.model.work_kinds import COMMAND, SUBAGENT
from fleettrio.core.tasks import open_tasks, waiting
from fleettrio.wire.bodies import SteerBody
from tests.sim.faults import TASK_CHANCES
from tests.sim.feature import Feature
from tests.sim.history import Party
from tests.sim.pausing import Pauses
from tests.sim.run import run_features
from tests.sim.tasks.attempts import ATTEMPTS, KILL, Attempts
from tests.sim.tasks.checker import Checker
from tests.sim.tasks.fresh import FRESH, Fresh
from tests.sim.tasks.host import BATCH, ModelHost
from tests.sim.tasks.losses import REBUILD, RESTORE, Losses
from tests.sim.tasks.outages import OUTAGE, Outages
from tests.sim.tasks.records import HOOKS, REWAKE, SCREEN, STREAM
from tests.sim.tiers import Tier
from tests.sim.world import QUIET_S, World
from tests.support.core.builders import TRACE, gid_of

REMIND_S = 5.0
"""Replaces the ten minutes before the first reminder, so that a run lasts through all three."""
STYLES = (HOOKS, HOOKS, REWAKE, REWAKE, STREAM, STREAM, SCREEN)
ACTIONS = {
    SUBAGENT: 5,
    COMMAND: 3,
    "delegate": 4,
    "pool": 2,
    "ask-back": 1,
    "mention": 1,
    "call": 1,
    "note": 1,
    "reply": 1,
    "": 4,
}
"""A model's tool calls, and their frequencies."""
MAX_REQUESTS = 10
CROWDED = "few-open-tasks"
CASES = (
    *(*TASK_CHANCES, RESTORE, REBUILD, "crash", SUBAGENT, COMMAND, "server", "task-to-a-full-inbox"),
    *(f"sent-{action}" for action in ("delegate", "pool", "ask-back", "mention", "call", "note")),
    *("task-woken", "woke-itself", "woken-by-a-hook", "task-joined", "task-typed-into", "task-replied"),
    *(f"task-ended-{how}" for how in ("done", "error", "interrupt", "typed", "unconfirmed", "still-running")),
    *("task-answered-later", "outcome-told", "announcement-checked"),
)
"""The faults, actions and results that the seeds must cover."""
RECONNECT_S = 45.0
"""Long enough for the broker to drop a dead connection, and for its host's backoff."""


def run_tasks(seed, faults=None):
    """Run the preset. `faults` replaces the kinds that the seed would choose."""
    return _run(seed, faults, ())


def run_outages(seed, faults=None):
    """Run the preset with outages, and in every other seed with pauses."""
    return _run(seed, faults, (OUTAGE,), *([Pauses] if seed % 2 == 0 else []))


def run_attempts(seed, faults=None):
    """Run the preset with tasks that may be repeated, and with the failures that lead to that."""
    return _run(seed, faults, (ATTEMPTS, OUTAGE, KILL))


def _run(seed, faults, required, *others):
    class Preset(Tasks):
        def __init__(self, stage):
            super().__init__(stage)
            stage.world.faults.enabled = {*required, *(stage.world.faults.enabled if faults is None else faults)}

    return run_features(World(seed, has_files=False), (Preset, *others), hosts=2)


class Tasks(Feature):
    name = "tasks"
    excluded_faults = frozenset({"cloned-state"})  # a clone has agents of its own under the same gids

    def __init__(self, stage):
        super().__init__(stage)
        rng = self.world.rng
        self.world.faults.enabled |= {kind for kind in (*TASK_CHANCES, RESTORE, REBUILD) if rng.random() < 0.35}
        rng = random.Random(f"outages {self.world.seed}")
        self.world.faults.enabled |= {kind for kind in (OUTAGE, ATTEMPTS, KILL, FRESH) if rng.random() < 0.35}
        stage.cleanup.enter_context(mock.patch.object(waiting, "REMIND_S", REMIND_S))
        self.world.faults.enabled |= {CROWDED} if rng.random() < 0.1 else set()
        self.notes = set()
        self._requests = 0

    def host_part(self, name):
        """Make `w2` a model. So is `w1` on some hosts, but never on the first."""
        rng = self.world.rng
        names = ("w1", "w2") if name != self.stage.names[0] and rng.random() < 0.5 else ("w2",)
        return ModelHost, {"styles": {name: rng.choice(STYLES) for name in names}}

    def prepare(self):
        if CROWDED in self.world.faults.enabled:
            self.stage.cleanup.enter_context(mock.patch.object(open_tasks, "MAX_OPEN_TASKS", 2))
        self._models = [model for host in self.world.hosts for model in host.models]
        self._checker, self._losses = Checker(self.world, self._models), Losses(self.stage)
        self._outages = Outages(self.stage, self._models)
        self._attempts = Attempts(self.stage, self._models, self._checker.has_failed)
        self._fresh = Fresh(self.stage, self._models)
        for model in self._models:
            model.load = self
        if "relays" in self.stage.features:  # there are several brokers, and the links' queues are on them
            self.world.faults.enabled.discard(REBUILD)

    def schedule(self):
        self._losses.schedule()
        for part in (self._outages, self._attempts, self._fresh):
            part.schedule()
        for _ in range(12 if len(self.stage.features) == 1 else 4):
            self.stage.at_random(self._give_task)
        self.stage.at_random(self._run_batch, self.world.rng.choice(self.world.hosts))

    async def heal(self):
        self.world.after(QUIET_S + 5.0, self._watch_announcement)

    async def check_settled(self):
        return self._outages.check_settled() if self.world.tier is Tier.C else []

    def check_expired(self):
        self._losses.exempt_forgotten()
        self._mark_abandoned()
        parts = (self._outages, self._attempts, self._fresh)
        return [*self._checker.check(), *(violation for part in parts for violation in part.check_expired())]

    def touches(self, message):
        model = next((model for model in self._models if model.party == message.to), None)
        task = model and model.tasks.get(message.msg_id)
        is_request = any(message.msg_id in model.requests for model in self._models)
        return bool(task and len(task.turns) > 1) or (is_request and self.world.history.was_delivered(message))

    # --- senders

    async def _give_task(self):
        rng, model = self.world.rng, self.world.rng.choice(self._models)
        parties = rng.choice(self.world.hosts).parties
        sender = rng.choice([party for party in parties if party.gid not in {one.party.gid for one in self._models}])
        await self.stage.sender.send(
            sender, model.party, 1_800, "now" if model.running and rng.random() < 0.5 else "idle"
        )

    async def _run_batch(self, host):
        """Fill a script's inbox, if its limit is low, and let it send tasks."""
        batch = Party(gid_of(BATCH, host.name), BATCH, host.name, is_push=False)
        for _ in range(2):
            if process := host.process:
                fields = {"sender": host.parties[0].gid, "to": (batch.gid,), "body": b"unread", "wants_reply": False}
                ids = (process.executor.new_msg_id(),)
                request = SendRequested(call=process.calls.new(), msg_ids=ids, trace_id=TRACE, **fields)
                await process.enter(functools.partial(process.executor.handle, request))
        for model in self.world.rng.sample(self._models, 2):
            self.world.faults.fault_counts["task-to-a-full-inbox"] += host.is_full(batch.gid)
            await self.stage.sender.send_with(batch, model.party, 1_800, "", to=(model.party.gid,))

    def on_task(self, model, task):
        """Let a task's sender interrupt it now and then."""

        async def interrupt():
            host = self.stage.hosts[task.row.from_host]
            if (process := host.process) and not self.world.faults.is_healed:
                body = SteerBody(op="interrupt", agent=model.party.gid, by=task.row.sender, task=task.row.msg_id)
                self.world.history.record_interrupt(body)
                request = SteerRequested(
                    process.calls.new(), model.host.name, body, process.executor.new_msg_id(), TRACE
                )
                await process.enter(lambda: process.executor.handle(request))

        if KILL in self.world.faults.enabled and model.style in (HOOKS, STREAM) and self.world.rng.random() < 0.12:
            self.world.after(self.world.rng.uniform(0.2, 2.0), model.kill)
        if self.world.rng.random() < 0.12:
            self.world.after(self.world.rng.uniform(0.0, 6.0), interrupt)

    async def _watch_announcement(self):
        """Give each model one more task, now that nothing delays the heartbeats, and see how it is listed."""
        history = self.world.history

        async def check(model):
            if self.world.tier is Tier.C and not history.has_lost_control:
                self._checker.check_announcement(model)

        hosts = (host for host in self.world.hosts if host.name not in history.cut_off)
        is_connected = all(host.process and host.process.executor.gateway.link.is_open for host in hosts)
        if not is_connected and self.world.now < history.healed_at + RECONNECT_S:
            self.world.after(3.0, self._watch_announcement)
            return
        for model in self._models:
            await self.stage.sender.send_with(model.host.parties[0], model.party, 1_800, "late", to=(model.party.gid,))
            self.world.after(3.5, functools.partial(check, model))

    # --- models

    def choose_action(self, model):
        world = self.world
        if world.faults.is_healed:
            return SUBAGENT if world.now < world.history.healed_at + QUIET_S + 10.0 and world.rng.random() < 0.5 else ""
        if self._attempts.is_enabled and world.rng.random() < 0.08:
            return "fail"
        (action,) = world.rng.choices([*ACTIONS], [*ACTIONS.values()])
        return action if action in (SUBAGENT, COMMAND, "reply") or self._requests < MAX_REQUESTS else ""

    async def send_for(self, model, action, tasks):
        """Send a message for a model's tasks. Return it, and whether they need its result."""
        rng, sender, me = self.world.rng, self.stage.sender, model.party
        senders = {task.row.sender for task in model.running.tasks}
        parties = [party for host in self.world.hosts for party in host.parties if party != me]
        workers, clients = (
            [party for party in parties if party.is_push is is_push and party.gid not in senders]
            for is_push in (True, False)
        )
        choices = {
            **dict.fromkeys(("delegate", "pool"), workers),
            **dict.fromkeys(("mention", "call"), clients),
            "ask-back": [party for party in parties if party.gid == tasks[0].row.sender],
            "note": parties,
        }[action]
        if not choices:
            return None, False
        self._requests += 1
        self.world.faults.fault_counts[f"sent-{action}"] += 1
        lifetime_s, to = rng.choice((6, 300, 1_800)), rng.choice(choices)
        if action == "pool":
            send = self._attempts.send if self._attempts.is_enabled else sender.send_task
            return await send(me, rng.sample(choices, min(2, len(choices))), lifetime_s), True
        if action == "delegate" and self._fresh.accepts(to):
            return await self._fresh.send(me, to, lifetime_s), True
        route = rng.choice(("", "queue"))
        fields = {"to": (to.gid,), "queue": bool(route), "wants_reply": action != "note", "is_call": action == "call"}
        message = await sender.send_with(me, to, lifetime_s, route, **fields)
        if message and action == "note":
            self.notes.add(message.msg_id)
        return message, action in ("delegate", "call")

    def _mark_abandoned(self):
        """Count the requests of interrupted tasks, and the replies to them, as cancelled."""
        history = self.world.history
        for message in history.messages.values():
            arrival = history.arrivals.get((message.msg_id, message.to.gid))
            request = (
                (arrival.row.re, message.to.gid) if arrival and arrival.row.re else (message.msg_id, message.sender.gid)
            )
            message.was_cancelled |= self._checker.interrupted_at(*request) < math.inf
