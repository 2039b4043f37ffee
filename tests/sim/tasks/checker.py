"""Compare what senders learnt about their tasks with what the models really did.

Invariants, besides T0 in `tests.sim.silent_waits`:
T1. An automatic reply is the final message of a completed turn of that task, after which nothing was pending. It is
    whole or marked. No lost report excuses a wrong answer.
T2. A task that no failure, interrupt or operator has ended is answered, and so is one with an explicit reply. A usage
    limit or an overload is a failure only if it has no reset time and has outlasted every try.
T3. The reason why a task has ended is true.
T4. A model reads a task once, even if a store is restored or replaced.
T5. A model receives the outcome of each of its requests, unless it has ended that itself.
T6. A gateway sends a script no message, except about an interrupted or scheduled one.
T7. Other hosts do not list a model as idle while its background work keeps a task open.

A lost report is a true reason for a task to end without an answer. The daemon cannot know which turn started the work
that is running when it starts (`Work.listed_in`). A result is written to a model at most once, and not at all if its
host is revoked first.
"""

import math

from fleettrio._util.answers import has_omission
from fleettrio.core.model.endings import END_DETAILS, END_REASONS, HOST_REVOKED, STILL_RUNNING, WORKER_FAILED
from fleettrio.core.model.notices import PROBE
from fleettrio.core.model.outage import REASONS
from fleettrio.core.model.outcome import may_get_reply
from fleettrio.core.model.work_kinds import COMMAND
from fleettrio.core.state.outcomes import REPLY_FAILED
from fleettrio.core.tasks import open_tasks
from fleettrio.core.tasks.availability import MAX_TRIES
from fleettrio.ids import short_id
from tests.sim.checker import LEDGER_LOST, NOT_DELIVERED
from tests.sim.silent_waits import TASK_S, requests_of
from tests.sim.tasks.records import DONE, DOUBT_S, ERROR, INTERRUPT, SCREEN, TRANSIENT
from tests.sim.tasks.transcript import BEGINNING
from tests.sim.tiers import Tier

_DETAIL_CHARS = 60
_HOWS = {text[:_DETAIL_CHARS]: how for how, text in END_DETAILS.items()}
"""By the beginning of a status's detail, since a receipt may shorten it."""


class Checker:
    def __init__(self, world, models):
        self._world, self._history, self._counts = world, world.history, world.faults.fault_counts
        self._models = {model.party.gid: model for model in models}
        self._hosts = {host.name: host for host in world.hosts}
        self.violations = []

    def check(self):
        """Return the violations. Call this after all deadlines have passed."""
        sent = {row.key: row for host in self._world.hosts for row in requests_of(host)}
        for arrival in self._history.arrivals.values():
            if arrival.row.auto and (model := self._models.get(arrival.row.sender)):
                self._check_answer(model, arrival)
            elif arrival.row.intent == "warning":
                self._check_warning(arrival)
        for status in {
            (one.msg_id, one.state, one.detail): one for one in reversed(self._history.statuses) if one.is_ended
        }.values():
            if self._world.tier is Tier.C and status.gid in self._models and not status.is_answered:
                self._check_reason(self._models[status.gid], status)
        for model in self._models.values() if self._world.tier >= Tier.B else ():
            for task in model.tasks.values():
                row = sent.get(task.row.key)
                self._check_task(model, task, row if row and row.has_leaf(task.row.leaf) else None)
        for row in sent.values() if self._world.tier is Tier.C else ():
            if model := self._models.get(row.sender):
                self._check_told(model, row)
        return self.violations

    def _name(self, msg_id):
        return next((one.name for one in self._history.messages.values() if one.msg_id == msg_id), "a message")

    # --- answers

    def _check_answer(self, model, arrival):
        prefix = f"{model.party.address} "
        name = next(line for line in arrival.text.split("\n") if line.startswith(prefix)).removeprefix(prefix)
        turn = next(turn for turn in model.turns if turn.name == name)
        attempts = (one for one in reversed(model.attempts) if one.row.msg_id == arrival.row.re)
        task = next((one for one in attempts if one.at <= turn.ended_at), None)
        self._counts["task-answered-later"] += bool(task) and turn is not task.turns[0]
        self._counts["stalled-task-answered"] += bool(task) and any(one.is_stalled for one in task.turns)
        if task is None or not self._is_turn_of(model, task, turn):
            problem = "which was not for it"
        elif turn.how != DONE or turn.is_typed:
            problem = "which failed, or was the operator's"
        elif BEGINNING + prefix + name not in arrival.text and not has_omission(arrival.text.encode()):
            problem = "without its beginning or a mark"
        elif self._world.tier >= Tier.B and (pending := self._pending(model, task, turn.ended_at)):
            problem = f"although {pending[0]} was pending"
        else:
            return
        self.violations.append(f"T1 {self._name(arrival.row.re)} was answered by turn {name}, {problem}")

    def _is_turn_of(self, model, task, turn):
        return task in turn.tasks or (task in turn.related and not turn.has_new_task)

    def _pending(self, model, task, at):
        """Describe the work and the requests for which the task was certainly waiting."""
        work = [one for one in task.work if one.turn.began_at < at < one.ended_at]
        requests = [one for one in task.requests if one.turn.began_at < at]
        awaited = (one.message for one in requests if one.is_needed and one.is_acknowledged)
        return [*(one.id for one in work), *(one.name for one in awaited if self._over_at(model, one) > at)]

    def _over_at(self, model, message):
        """Return when the model had learnt all that it can about a request."""
        if message.was_cancelled or message.ended_during_send or message.send_state in (*NOT_DELIVERED, "refused"):
            return 0.0
        statuses = (one for one in self._history.statuses if message.was_superseded and one.msg_id == message.msg_id)
        return min([self._told_at(model, message.msg_id), *(one.at for one in statuses if one.state == "superseded")])

    def _told_at(self, model, msg_id):
        results = (
            one for one in self._history.arrivals.values() if (one.row.re, one.row.gid) == (msg_id, model.party.gid)
        )
        return min([model.heard.get(msg_id, math.inf), *(one.lost_at for one in results if self._is_lost(one, model))])

    def _is_lost(self, result, model):
        hosts = {result.row.from_host, model.party.host}
        is_revoked = result.loss == "failed" and len(hosts) == 2 and not hosts.isdisjoint(self._history.cut_off)
        return result.loss == "unconfirmed" or is_revoked

    def _check_task(self, model, task, sent):
        if task.reads > 1:
            self.violations.append(f"T4 {task.name} was read {task.reads} times")
        if sent is None or sent.answered_by or self._is_cut_off(task) or self._has_lost_store(model, task.at):
            return
        if task.is_replied:
            self.violations.append(f"T2 the reply to {task.name} never reached its sender")
        elif self._world.tier is Tier.C and not (
            any(self._causes(model, task, math.inf).values()) or self._may_be_withdrawn(model, task, sent.reason)
        ):
            self.violations.append(f"T2 {task.name} was finished, but is {sent.state} ({sent.reason or sent.detail})")

    def _is_cut_off(self, task):
        return not self._history.cut_off.isdisjoint((task.row.from_host, self._models[task.row.gid].party.host))

    def _has_lost_store(self, model, since):
        return any(at >= since for at in model.host.stores_lost_at)

    # --- reasons

    def _causes(self, model, task, at):
        """Return, for each reason, whether it was true of the task by this time."""
        turns = [turn for turn in model.turns if turn.began_at <= at and task in turn.related]
        ends = {turn.how for turn in turns if turn.ended_at <= at}
        first, was_lost = (
            task.turns[0],
            model.client.lost_report(task.at - DOUBT_S, min(at, turns[-1].ended_at + DOUBT_S)),
        )
        is_interrupted = INTERRUPT in ends or self.interrupted_at(task.row.msg_id, task.row.sender) <= at
        hosts = {one.row.from_host for turn in turns for one in (*turn.arrivals, *turn.tasks)} - {task.row.from_host}
        has_joined = first.arrivals[0].row is not task.row or first.tasks[0] is not task
        is_ownerless = first.tasks[0].arrival.ended_at <= first.began_at  # the work of a finished task began it
        commands = (work for work in model.work if work.kind == COMMAND and task in work.possible_tasks)
        return {
            "done": model.style == SCREEN and bool(ends),
            "interrupt": is_interrupted,
            "error": any(turn.how == ERROR and not turn.outage for turn in turns if turn.ended_at <= at),
            **dict.fromkeys(self._outages(model, task, turns, at), True),
            "session": any(task.arrival.at <= killed_at <= at for killed_at in model.kills),
            WORKER_FAILED: task.failed_at <= at,
            "typed": any(turn.is_typed for turn in turns),
            "joined": (has_joined and (bool(hosts) or is_ownerless)) or was_lost,
            "unreported": is_interrupted or was_lost,
            "unproven": was_lost,
            "unverified": was_lost or any(turn.is_recorded_late for turn in turns),
            "overflow": self._given(model, at) > open_tasks.MAX_OPEN_TASKS,
            STILL_RUNNING: any(work.ended_at > min(at, self._history.settled_at) for work in commands),
        }

    def _given(self, model, at):
        arrivals = self._history.arrivals.values()
        return sum(one.row.gid == model.party.gid and one.row.wants_reply and one.at <= at for one in arrivals)

    def has_failed(self, model, arrival):
        """Return whether the reason is true for which a model's host has ended an attempt."""
        task = next((one for one in model.attempts if one.arrival is arrival), None)
        if task is None:  # it was killed before it had read it
            return any(arrival.at <= at <= arrival.ended_at for at in model.kills)
        how = next((how for how, reason in END_REASONS.items() if reason == arrival.reason), arrival.reason)
        return self._causes(model, task, arrival.ended_at).get(how) or self._may_be_withdrawn(model, task, how)

    def _may_be_withdrawn(self, model, task, reason):
        """Return whether a pool may have taken a task from an agent that was unavailable for this reason."""
        sent = self._history.tasks.get(task.row.msg_id)
        return bool(sent) and sent.attempts > 1 and any(one.outage.reason == reason for one in model.client.outages)

    def _outages(self, model, task, turns, at):
        """Return the reasons of the outages that may have ended the task of these turns."""
        stalled_at = min((turn.ended_at for turn in turns if turn.outage), default=math.inf)
        failed = (turn for turn in model.turns if turn.outage and stalled_at <= turn.ended_at <= at)
        return {
            turn.outage.reason
            for turn in failed
            if turn.outage.reason not in TRANSIENT
            or (turn in turns and self._may_be_private(model, task, turn))
            or self._was_last_try(model, turn)
        }

    def _may_be_private(self, model, task, turn):
        """Return whether the operator has typed in a turn, or its transcript came too late to rule that out (P9).

        For a sender on the same host, that takes an earlier prompt, with which the late transcript may end.
        """
        has_typed = any(one.is_typed and one.began_at < turn.began_at for one in model.turns)
        return turn.is_typed or (turn.is_recorded_late and (has_typed or task.row.from_host != model.party.host))

    def _was_last_try(self, model, turn):
        """Return whether the daemon may have tried the model often enough, and knows no time at which to try again."""
        client, until = model.client, self._world.seconds(turn.outage.until)
        if turn.outage.until and self._has_true_clocks and until > turn.ended_at + client.lag_s(turn):
            return False
        done = (one.ended_at for one in model.turns if one.how == DONE and one.ended_at < turn.ended_at)
        since = max((at for at in done if not client.lost_report(at, at)), default=0.0)
        arrivals = (one for one in self._history.arrivals.values() if one.row.gid == model.party.gid)
        tries = [*(one.at for one in client.outages), *(one.at for one in arrivals if one.row.subject == PROBE)]
        return sum(since < at < turn.ended_at for at in tries) >= MAX_TRIES

    def interrupted_at(self, msg_id, sender):
        """Return when an interrupt was requested for a message, or for a task that it may have been sent for."""
        parents = self._models[sender].tasks_around(msg_id) if sender in self._models else ()
        sent_at = next((one.sent_at for one in self._history.messages.values() if one.msg_id == msg_id), 0.0)
        earlier = (task for task in parents if min((task.at, *task.arrival.taken_at[-1:])) < sent_at)
        times = [self.interrupted_at(task.row.msg_id, task.row.sender) for task in earlier]
        times += [turn.ended_at for task in parents for turn in task.turns if turn.how == INTERRUPT]
        withdrawn = (one for one in parents if self._may_be_withdrawn(self._models[sender], one, one.arrival.reason))
        times += [task.arrival.ended_at for task in withdrawn]
        return min([self._history.interrupts.get((sender, msg_id), math.inf), *times])

    def _check_reason(self, model, status):
        task = model.tasks.get(status.msg_id)
        how = _HOWS.get(status.detail.partition(":")[0][:_DETAIL_CHARS], status.reason)
        how = status.reason if status.reason in REASONS else how
        self._counts["task-given-up"] += how in TRANSIENT
        self._counts[f"task-ended-{'unconfirmed' if status.state == 'unconfirmed' else how}"] += 1
        if status.state == "unconfirmed":  # it says no more than that, and T2 demands the answer if there is one
            return
        causes = self._causes(model, task, max(status.at, task.at)) if task else {}
        if how == STILL_RUNNING and task:  # the receipt may be late
            causes = self._causes(model, task, status.changed_at - 1.0 if self._has_true_clocks else task.at + 1.0)
        if not ((causes | self._losses(model, status)).get(how) or (task and self._may_be_withdrawn(model, task, how))):
            self.violations.append(
                f"T3 {self._name(status.msg_id)} ended at {status.at:.1f} with the false reason {how}"
            )

    def _losses(self, model, status):
        """Return whether each of the reasons is true that the hosts find without the agent."""
        history = self._history
        message = next(one for one in history.messages.values() if one.msg_id == status.msg_id)
        replies = {one.msg_id for one in history.statuses if one.re == status.msg_id}
        task = model.tasks.get(status.msg_id)
        return {
            LEDGER_LOST: self._has_lost_store(model, message.sent_at if self._has_true_clocks else 0.0),
            HOST_REVOKED: not history.cut_off.isdisjoint((message.sender.host, model.party.host)),
            f"refused: {HOST_REVOKED} at {model.party.host}": model.party.host in history.cut_off,
            **{f"refused: revoked at {host}": not history.cut_off.isdisjoint(message.hosts) for host in self._hosts},
            REPLY_FAILED: any(one.msg_id in replies and one.state in NOT_DELIVERED for one in history.statuses)
            or bool(task and task.tried_to_reply and not replies),
        }

    @property
    def _has_true_clocks(self):
        return not any(self._counts[kind] for kind in ("clock-skew", "clock-step"))

    # --- notices

    def _check_told(self, model, row):
        history = self._history
        message = next((one for one in history.messages.values() if one.msg_id == row.msg_id), None)
        statuses = [one for one in history.statuses if one.msg_id == row.msg_id and one.gid == row.gid]
        at = next(
            (one.at for one in statuses if one.is_answered or one.is_ended or one.state in NOT_DELIVERED), math.inf
        )
        if may_get_reply(row) or at > history.settled_at - TASK_S or self._has_lost_store(model, message.sent_at):
            return
        exit_at = next((each for each in model.host.exits_at if each >= statuses[0].at), math.inf)
        if not message.send_state and (at == statuses[0].at or math.isclose(at, exit_at)):  # its call was cut off
            return
        self._counts["outcome-told"] += row.msg_id in model.heard and not row.answered_by
        is_own_doing = message.was_superseded or self.interrupted_at(row.msg_id, row.sender) < math.inf
        is_own_doing |= (row.sender, row.gid) in history.interrupts
        if self._over_at(model, message) == math.inf and not is_own_doing:
            outcome = "answered" if row.answered_by else f"{row.state} ({row.reason or row.detail})"
            self.violations.append(f"T5 {message.name} is {outcome}, but its sender was not told")

    def _check_warning(self, arrival):
        history, gid = self._history, arrival.row.gid
        if gid in self._models or any(host.parties[0].gid == gid for host in self._world.hosts):
            return
        interrupted = {one.msg_id for one in history.statuses if one.detail == END_DETAILS["interrupt"]}
        subjects = (one for one in history.messages.values() if one.sender.gid == gid)
        if not any(
            short_id(one.msg_id) in arrival.text for one in subjects if one.is_scheduled or one.msg_id in interrupted
        ):
            self.violations.append(f"T6 a script was sent {arrival.text!r}")

    def check_announcement(self, model):
        """Check how a model is listed. Call this only when no fault can have delayed its host's heartbeats."""
        now, history = self._world.now, self._history
        for task in model.tasks.values():
            is_waiting = any(work.turn.ended_at < now - 2.0 for work in model.running_work(task))
            if not is_waiting or task.is_over or task.at < history.healed_at or self._is_cut_off(task):
                continue
            if self.interrupted_at(task.row.msg_id, task.row.sender) < math.inf:
                continue
            for viewer in (host for host in self._world.hosts if host.name not in (model.host.name, *history.cut_off)):
                listed = viewer.process and viewer.process.executor.gateway.roster.remote_entities.get(model.party.gid)
                self._counts["announcement-checked"] += 1
                if listed and listed.status == "idle" and not viewer.sees_offline(model.host.name):
                    self.violations.append(f"T7 {viewer.name} lists {model.party.address} as idle during {task.name}")
