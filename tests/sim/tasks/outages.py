"""Let models meet outages, and check how their hosts treat unavailable agents and failed tasks.

Invariants. `tests.sim.tasks.checker` also requires the answer of a task that an outage has only stalled.
U1. No task is written to an agent whose client has reported an outage, until there is a reason to try it again.
U2. Whatever a model receives after one of its tasks has failed says that the task is withdrawn, unless it knows that.
    A task that returns to the model is not called withdrawn.
U3. Only a model that has not responded since an outage is probed, and at growing intervals.
U4. Once its outages are over, no host lists an agent as unavailable.

Scripts report outages too, which T6 checks, and `tests.sim.pausing` checks that a pause holds probes.
"""

import functools
import itertools
import math
import re
from unittest import mock

from fleettrio.core.model.endings import ERROR, INTERRUPTED, SESSION_ENDED
from fleettrio.core.model.events import OutageSeen
from fleettrio.core.model.notices import PROBE, WAKE_UP
from fleettrio.core.model.outage import LOGIN, REASONS, Outage
from fleettrio.core.tasks import availability
from fleettrio.ids import short_id
from tests.sim.tasks.provider import ENDS_TURN, RESUMES, RETRIES
from tests.sim.tasks.records import DONE, SCREEN, TRANSIENT
from tests.sim.tiers import Tier

OUTAGE = "outage"
TIMES_S = {"FIRST_WAIT_S": 0.5, "MAX_WAIT_S": 3.0, "RESUME_S": 5.0, "MIN_OUTAGE_S": 1.0}
"""Replace minutes and hours, so that a run lasts through every try."""
DURATIONS_S = (4.0, 10.0, 25.0)
OVERRUN_S = 5.0
"""For how long an outage may outlast the workload."""
WITHDRAWN = (ERROR, INTERRUPTED, SESSION_ENDED, *REASONS)
CASES = (
    *(f"outage-{kind}" for kind in (*REASONS, ENDS_TURN, RESUMES, RETRIES)),
    *("resumed-itself", "stalled-task-answered", "task-ended-login"),
    *("task-held-by-an-outage", "withdrawal-checked", "probe", "probe-paused"),
)
"""The cases that `tests.sim.coverage` requires."""


class Outages:
    def __init__(self, stage, models):
        self._stage, self._world, self._models = stage, stage.world, models
        self._history, self._counts = stage.world.history, stage.world.faults.fault_counts
        stage.cleanup.enter_context(mock.patch.multiple(availability, **TIMES_S))

    def schedule(self):
        if OUTAGE not in self._world.faults.enabled:
            return
        last_at = self._world.now + self._stage.busy_s + OVERRUN_S
        for model in 2 * [one for one in self._models if one.style != SCREEN]:
            self._stage.at_random(self._begin, model, last_at)
        self._stage.at_random(self._fail_script, self._world.hosts[0])

    async def _begin(self, model, last_at):
        if self._world.faults.fires_scheduled(OUTAGE):
            model.provider.begin_outage(min(self._world.rng.choice(DURATIONS_S), last_at - self._world.now))

    async def _fail_script(self, host):
        gid = next(gid for gid, agent in host.agents.items() if not agent.is_model)
        if process := host.process:
            await process.enter(functools.partial(process.executor.handle, OutageSeen(gid, Outage(LOGIN))))

    def check_settled(self):
        history, violations = self._history, []
        for model, viewer in itertools.product(self._models, self._world.hosts):
            may_be_stale = history.has_lost_control or history.cut_off
            listed = viewer.process.executor.gateway.roster.find(model.party.gid)
            if listed and listed.unavailable and (viewer is model.host or not may_be_stale):
                violations.append(f"U4 {viewer.name} still lists {model.party.address} as unavailable")
        return violations

    def check_expired(self):
        tiers = {self._check_withdrawals: Tier.B, self._check_tasks: Tier.C, self._check_probes: Tier.C}
        checks = [check for check, tier in tiers.items() if self._world.tier >= tier]
        return [violation for model in self._models for check in checks for violation in check(model)]

    def _arrivals(self, model):
        return [one for one in self._history.copies if one.row.gid == model.party.gid]

    def _resumes(self, model):
        """Return when the agent's host got a request to pause or resume, which may have made the agent available."""
        requests = (one for one in self._history.arrivals.values() if one.row.kind == "PAUSE")
        return [one.at for one in requests if one.row.gid == model.host.gateway_gid]

    def _check_tasks(self, model):
        arrivals = self._arrivals(model)
        tries = (one for one in arrivals if one.row.subject == WAKE_UP and one.text.startswith("an error"))
        prompts = [at for one in tries for at in (one.at, *one.taken_at)]
        has_true_clocks = not any(self._counts[kind] for kind in ("clock-skew", "clock-step"))
        for task in (one for one in arrivals if one.row.wants_reply and one.taken_at):
            reports = [one for one in model.client.outages if one.applied_at < task.taken_at[-1]]
            self._counts["task-held-by-an-outage"] += any(one.applied_at < task.at < one.at + 2.0 for one in reports)
            if not reports or model.client.lost_report(reports[-1].at, task.taken_at[-1]):
                continue
            last, reasons = reports[-1], [*model.provider.responses, *self._resumes(model)]
            reasons += {*model.host.stores_lost_at} - {end for _, end in model.client.gaps}  # a new, empty store
            if last.outage.until:
                reasons.append(max(last.at, self._world.seconds(last.outage.until)) if has_true_clocks else last.at)
            elif last.outage.reason in TRANSIENT:  # a stalled task was the next try, but has ended
                reasons += prompts
            if not any(last.at <= at <= task.taken_at[-1] for at in reasons):
                yield f"U1 {task.text} was written to {model.party.address} in spite of {last.outage.reason}"

    def _check_withdrawals(self, model):
        for task in model.attempts:
            ended_at, mention = task.arrival.ended_at, re.compile(f"withdrawn: [^;]*{short_id(task.row.msg_id)}")
            withdrawn_at = [at for at, text in model.texts if mention.search(text)]
            if any(task.arrival.taken_at[-1] <= at <= task.at for at in withdrawn_at):
                yield f"U2 {task.name} was withdrawn as it was delivered"
            next_at = min((at for at, _ in model.texts if at > ended_at), default=math.inf)
            has_returned = any(
                one.row.key == task.row.key and ended_at < one.arrival.taken_at[-1] <= next_at for one in model.attempts
            )
            if task.arrival.reason not in WITHDRAWN or next_at == math.inf or has_returned:
                continue
            if any(task.at < at <= next_at for at in (*model.host.stores_lost_at, *model.renewals)):
                continue
            self._counts["withdrawal-checked"] += 1
            if not any(task.at < at <= next_at for at in withdrawn_at):
                yield f"U2 {task.name} failed at {ended_at:.1f}, but was not withdrawn at {next_at:.1f}"

    def _check_probes(self, model):
        client, probes = model.client, [one.at for one in self._arrivals(model) if one.row.subject == PROBE]
        self._counts["probe"] += len(probes)
        for at in probes:
            last = max((one.at for one in client.outages if one.applied_at <= at), default=None)
            done = (one for one in model.turns if one.how == DONE and one.ended_at + client.lag_s(one) < at)
            if last is None or (any(one.ended_at > last for one in done) and not client.lost_report(last, at)):
                yield f"U3 {model.party.address} was probed at {at:.1f}, although it was available"
        resets = [*model.provider.responses, *self._resumes(model), *model.host.stores_lost_at]
        for first, second, third in zip(probes, probes[1:], probes[2:], strict=False):
            if third - second < 2 * TIMES_S["FIRST_WAIT_S"] and not any(first < at <= third for at in resets):
                yield f"U3 {model.party.address} was probed again at {third:.1f}, without a longer wait"
