"""Give pools of models tasks that may be repeated, while members fail them, die and reach their limits.

Invariants. `tests.sim.checker` expects one recipient for each task, so it covers only those without the option.
A1. A task with N attempts is delivered at most N times.
A2. It is delivered again only after the previous member's host has recorded a true failure.
A3. Its sender gets replies from one member only.
A4. Once its sender has been told that it is over, no member gets it, and it is not called undelivered after an attempt.
A5. It ends in a failure only if it has no attempt left, or no member that could do it.
A6. A pulled message leaves the queue only after its client has disconnected as often as `[limits] deliveries` allows.
"""

import dataclasses
import itertools
import math

import msgspec

from fleettrio.core.model.outage import REASONS
from tests.sim.checker import NOT_DELIVERED
from tests.sim.history import Party
from tests.sim.tasks.records import TRANSIENT
from tests.sim.tiers import Tier

ATTEMPTS, KILL = "attempts", "killed-client"
FAILURES = ("error", "session-ended", "worker-failed", "deliveries", *REASONS)
LIFETIME_S = 1_800
CASES = (
    *(f"repeated-after-{reason}" for reason in ("error", "session-ended", "worker-failed", "login", "usage-limit")),
    *("repeated-task-answered", "attempts-used-up", "returned-to-a-member", "task-given-up"),
)
"""The cases that `tests.sim.coverage` requires."""


@dataclasses.dataclass
class _Task:
    message: object
    members: list


class Attempts:
    """`is_true` says whether a model has failed the task of an arrival for the reason that its host recorded."""

    def __init__(self, stage, models, is_true):
        self._stage, self._world, self._is_true = stage, stage.world, is_true
        self._history, self._counts = stage.world.history, stage.world.faults.fault_counts
        self._models = {model.party.gid: model for model in models}
        self._tasks = []
        for host in stage.world.hosts if self.is_enabled else ():
            host.limits = msgspec.structs.replace(host.limits, deliveries=stage.world.rng.choice((1, 2)))

    @property
    def is_enabled(self):
        return ATTEMPTS in self._world.faults.enabled

    def schedule(self):
        for _ in range(8 if self.is_enabled else 0):
            self._stage.at_random(self._send_to_models)

    async def _send_to_models(self):
        rng, members = self._world.rng, [model.party for model in self._models.values()]
        operator, lead = rng.choice(self._world.hosts).parties[:2]
        await self.send(operator, members + [lead] * (rng.random() < 0.2), rng.choice((15, LIFETIME_S, LIFETIME_S)))

    async def send(self, sender, members, lifetime_s):
        limit, to = self._world.rng.choice((2, 2, 3)), tuple(party.gid for party in members)
        pool = Party("", "pool", sender.host, is_push=True)
        fields = {"to": to, "any": True, "attempts": limit}
        if message := await self._stage.sender.send_with(sender, pool, lifetime_s, "any", **fields):
            self._tasks.append(_Task(message, members))
        return message

    def check_expired(self):
        history, violations = self._history, []
        for task in self._tasks:
            message = task.message
            copies = [one for one in history.copies if one.row.msg_id == message.msg_id and one.received_at < math.inf]
            copies.sort(key=lambda one: one.received_at)
            statuses = [one for one in history.statuses if one.msg_id == message.msg_id]
            problems = [*self._check_count(task, copies)]
            if self._world.tier >= Tier.B:
                problems += (*self._check_runs(copies), *self._check_result(task, copies, statuses))
            violations += [f"{code} #{message.number} of {message.sender.address} {text}" for code, text in problems]
            if len(copies) > 1 or any(one.reason in FAILURES for one in copies):
                keys = (message.key, *((message.number, member.gid) for member in task.members))
                history.exempt |= dict.fromkeys(keys, "attempts")
        return [*violations, *self._check_deliveries()]

    def _check_deliveries(self):
        clients = {client.party.gid: client for host in self._world.hosts for client in host.clients}
        for copy in (one for one in self._history.copies if one.reason == "deliveries"):
            self._counts["deliveries-used-up"] += 1
            client = clients[copy.row.gid]
            count = sum(copy.received_at <= at <= copy.ended_at for at in client.hang_ups)
            if count < self._stage.hosts[client.party.host].limits.deliveries:
                yield f"A6 {copy.text} left the queue after {count} disconnects"

    def _check_count(self, task, copies):
        if len(copies) > task.message.attempts:
            yield "A1", f"was delivered {len(copies)} times, with {task.message.attempts} attempts"

    def _check_runs(self, copies):
        self._counts["returned-to-a-member"] += len({one.row.gid for one in copies}) < len(copies)
        for before, after in itertools.pairwise(copies):
            self._counts[f"repeated-after-{before.reason}"] += 1
            model = self._models.get(before.row.gid)
            if before.row.gid in self._history.removed or (model and before.loss == "unconfirmed" and model.kills):
                continue  # its host has announced its death instead
            if before.ended_at > after.received_at or before.reason not in FAILURES:
                yield "A2", f"was delivered again at {after.received_at:.1f}, without a failure ({before.reason})"
            elif self._world.tier is Tier.C and model and not self._is_true(model, before):
                yield "A2", f"was delivered again after the false reason {before.reason}"

    def _check_result(self, task, copies, statuses):
        history, message = self._history, task.message
        replies = (one for one in history.copies if one.row.re == message.msg_id and one.row.kind == "REPLY")
        authors = {one.row.sender for one in replies if one.taken_at}
        if len(authors) > 1 and not self._stage.hosts[message.sender.host].stores_lost_at:
            yield "A3", f"was answered by {len(authors)} members"
        if not (statuses and copies) or (message.number, message.to.gid) in history.exempt:
            return
        last = statuses[-1]
        over = next((one for one in statuses if one.is_ended or one.is_answered or one.state in NOT_DELIVERED), None)
        if over and over.is_ended and over.reason in FAILURES and over.at < copies[-1].received_at and len(copies) > 1:
            yield "A4", f"was reported as {over.reason} at {over.at:.1f}, and then delivered again"
        is_cancelled = last.state == "recalled" and message.was_cancelled
        if last.state in NOT_DELIVERED and not is_cancelled:
            yield "A4", f"is reported as {last.state} ({last.reason}), although a member has had it"
        self._counts["repeated-task-answered"] += last.is_answered and len(copies) > 1
        if last.is_ended and last.reason in FAILURES and not last.is_answered:
            self._counts["attempts-used-up"] += len(copies) == task.message.attempts
            must_repeat = self._world.tier is Tier.C and len(copies) < task.message.attempts
            if must_repeat and (able := self._able_members(task, copies)):
                yield "A5", f"ended as {last.reason}, although {able[0].address} could have done it"

    def _able_members(self, task, copies):
        """Return the members that have never given the sender's host a reason to pass them over for good."""
        history, message = self._history, task.message
        if self._world.exemptions.apply(
            "attempts are used",
            cancelled=message.was_cancelled or (message.sender.gid, message.msg_id) in history.interrupts,
            short_lifetime=message.expires_at < history.settled_at,
            revoked_host=history.cut_off,
            spoiled_file=any(
                host == message.sender.host and file in message.files for host, file, _ in history.spoiled
            ),
            lost_store=any(host.stores_lost_at for host in self._world.hosts),
        ):
            return []
        failed = {one.row.gid for one in copies if one.reason not in TRANSIENT}
        return [one for one in task.members if one.gid not in failed and not self._has_needed_help(one.gid)]

    def _has_needed_help(self, gid):
        model = self._models.get(gid)
        outages = (report.outage for report in model.client.outages) if model else ()
        return gid in self._history.removed or bool(model and model.kills) or any(not one.until for one in outages)
