"""Carry out the steps of `runs.model.states` with one agent. Each is safe to repeat, and ends by storing the next."""

import contextlib
import threading
import time
from collections.abc import Callable, Iterator

from fleettrio._util.answers import shorten
from fleettrio._util.phrases import name_list
from fleettrio._util.processes import boot_id
from fleettrio._util.sizes import format_size
from fleettrio.boundary.kernel import require_boundary
from fleettrio.config.paths import Paths
from fleettrio.errors import FleetTrioError
from fleettrio.integrations.harnesses.unattended import settings_file_of
from fleettrio.runs.audit.new_tests import split_off_tests
from fleettrio.runs.git.comparison import changed_files, compare
from fleettrio.runs.git.repository import Repository
from fleettrio.runs.git.snapshots import Snapshot
from fleettrio.runs.git.worktree_files import written_since
from fleettrio.runs.host.consequences import changing_tasks
from fleettrio.runs.host.store import MIN_FREE_BYTES, RunStore, free_bytes, is_disk_full
from fleettrio.runs.host.views import bounded
from fleettrio.runs.model import states
from fleettrio.runs.model.patches import Span
from fleettrio.runs.model.prompts import Briefing, first_prompt
from fleettrio.runs.model.records import Attempt, Findings, RunError, Settling, Step, Task, now_ms
from fleettrio.runs.model.rights import is_confined, permit_of, reserved_window
from fleettrio.runs.runner.agents import Agent, AgentError, Progress
from fleettrio.runs.runner.availability import Availability, Obstacle
from fleettrio.runs.runner.checking import audit, check_attempt, examine_in
from fleettrio.runs.runner.gap_tests import reproduce
from fleettrio.runs.runner.journals import collect, journal_of
from fleettrio.runs.runner.kept_modes import keeping_modes
from fleettrio.runs.runner.logins import save_logins
from fleettrio.runs.runner.lost_work import Losses, lost_in_own_merge, lost_in_repair, lost_in_settlement
from fleettrio.runs.runner.results import replace_result
from fleettrio.runs.runner.settling import store_form
from fleettrio.runs.runner.starts import Start, apply_start, find_start
from fleettrio.runs.runner.turns import Turn
from fleettrio.runs.runner.workspace import Verdict, Watch, Workspace
from fleettrio.schema.runs import MAX_TASKS, RunAgent

_MAX_DETAIL = 2_000
_STARTING = threading.Lock()
"""Simultaneous starts can invalidate a shared login."""


class Slot:
    """One of the run's agents, with its worktree and the checkout in which its commits are checked."""

    def __init__(self, paths: Paths, token: str, store: RunStore, repository: Repository, agent: RunAgent) -> None:
        self.name = agent.name
        self.profile = agent.profile
        self._store = store
        self._repository = repository
        self._run = store.run()
        self.worktree = Workspace(paths, store, repository, agent.name, agent.profile)
        self.checker = Workspace(paths, store, repository, f"{agent.name}-check", agent.profile)
        self.agent = Agent(paths.socket, token, agent.name, agent.profile, self.worktree.cwd)
        self._journal = journal_of(store, agent.name)
        self._remembers = agent.profile not in self._run.stateless
        self._reset_at = 0.0
        self._lacked_space = False
        """True if the disk was full while the agent worked, so that only a check can vouch for its files."""

    def advance(self, availability: Availability) -> bool:
        """Carry out one step, and return False if there is none."""
        if not (task := self._current() or self._take(availability)):
            availability.report(self.name, is_idle=True)
            return False
        steps: dict[Step, Callable[[Task], None]] = {
            "prepare": self._prepare,
            "work": lambda task: self._work(task, availability),
            "snapshot": self._take_report if task.is_verifying else self._snapshot,
            "check": self._reproduce if task.is_verifying else self._check,
            "end": lambda task: self._end(task, availability),
        }
        if task.attempt.step != "prepare" and (detail := self._shed(task)):
            self._conclude(task.n, "filled-disk", detail)
        elif task.is_cancelled and task.attempt.step != "end":
            self._conclude(task.n, "cancelled")
        else:
            with keeping_modes(self._store):
                steps[task.attempt.step](task)
        return True

    def note(self, obstacle: Obstacle) -> None:
        """Show on the current task why its step is being repeated, if that can be stored."""
        with contextlib.suppress(RunError):
            if (task := self._current()) and task.reason != obstacle.reason:
                with self._store.editing(task.n) as stored:
                    stored.reason = obstacle.reason
                    stored.attempt.detail = stored.attempt.detail or shorten(obstacle.detail, _MAX_DETAIL)

    def give_up(self, obstacle: Obstacle, *, is_of_host: bool) -> None:
        """End a task whose step keeps failing, unless the whole host is the cause and the task can wait for it."""
        task = self._current()
        if not task or (not task.is_cancelled and (is_of_host or not self._is_host_usable())):
            return
        with contextlib.suppress(AgentError):
            self.agent.end()
        self.checker.discard()
        if not task.attempt.boot:
            self.worktree.discard()
        folder = self.worktree.checkout.set_aside() if task.attempt.boot else None
        detail = obstacle.detail
        if folder:
            detail = f"its checkout is set aside on the host, in {folder}; {detail}"
        with changing_tasks(self._store) as run, self._store.editing(task.n) as stored:
            states.end(stored, "cancelled" if stored.is_cancelled else "runner-error", shorten(detail, _MAX_DETAIL))
            if stored.attempt.commit not in (run.base, stored.footing.origin, stored.commit):
                stored.keep("answered", stored.attempt.commit)
            states.close(stored, run.options.attempts, now_ms(), has_other_profile=False)
            run.revision += 1

    def remove(self) -> None:
        with contextlib.suppress(AgentError):  # it has had its tries
            self.agent.end()
        self._journal.unlink(missing_ok=True)
        settings_file_of(self.worktree.checkout.path).unlink(missing_ok=True)
        save_logins([self.profile])
        self.worktree.discard()
        self.checker.discard()

    def start_agent(self) -> None:
        """Start the agent with the run's present permissions and an empty journal. Raises `AgentError`."""
        self._journal.unlink(missing_ok=True)
        self.agent.start(permit_of(self._store.run(), self.profile, str(self._journal)))

    def _is_host_usable(self) -> bool:
        """Return whether a new checkout of the base can be made, in which no task has had a part."""
        checkout = self._repository.checkout(f"{self.name}-trial")
        try:
            checkout.reset(self._run.base)
            checkout.remove()
        except OSError, FleetTrioError:
            return False
        return True

    def _current(self) -> Task | None:
        with self._store.transaction(writes=False):
            tasks = self._store.tasks("working", "checking")
            return next((task for task in tasks if task.attempt.agent == self.name), None)

    def _take(self, availability: Availability) -> Task | None:
        availability.hold(self.profile, self._reserve())
        first = 1 if self.profile in availability.team else MAX_TASKS + 1

        def suitable() -> Iterator[Task]:
            tasks = (self._store.task(n) for n in self._store.numbers("queued") if n >= first)
            return (task for task in tasks if availability.suits(self.profile, task.failures, task.costs))

        if not (availability.is_usable(self.profile) and max(self._store.numbers("queued"), default=0) >= first):
            return None
        with self._store.transaction():
            # Second attempts come last, since the cause of a failure may pass.
            untried = (task for task in suitable() if not (task.failures or task.excused))
            if task := next(untried, None) or next(suitable(), None):
                availability.report(self.name)
                self._lacked_space = False
                states.begin(task, Attempt(agent=self.name, profile=self.profile, started_at=now_ms()))
                self._store.put(task)
        return task

    def _reserve(self) -> Obstacle | None:
        run = self._store.run()
        if not (window := reserved_window(run, self.profile, now_ms())):
            return None
        resets_at = window.resets_at / 1_000
        until = time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime(resets_at))
        detail = f"{self.profile} has used {window.used_percent:g}% of its {window.name} window, and so starts no task"
        return Obstacle("usage-limit", f"{detail} until {until} (--reserve {run.extra.reserve})", resets_at)

    def _conclude(self, n: int, outcome: str, detail: str = "", output: str | None = None) -> None:
        with self._store.editing(n) as task:
            if output is not None:
                task.output = output
            states.conclude(task, outcome, shorten(detail and self.worktree.checkout.mask(detail), _MAX_DETAIL))

    def _watch(self, task: Task) -> Watch:
        """Show when the task waits for its turn, and record in `task` if a cancellation cuts a command short."""
        step = states.reason_of(task.attempt.step)

        def is_cancelled() -> bool:
            task.is_cancelled |= self._store.task(task.n).is_cancelled
            return task.is_cancelled

        def report(phase: str, _detail: str) -> None:
            reason = phase if phase == "other-check" else step
            if reason != task.reason:
                with self._store.editing(task.n) as stored:
                    stored.reason = task.reason = reason

        return Watch(is_cancelled, report)

    def _prepare(self, task: Task) -> None:
        """Give the agent its files and its prompt. After a settlement, the same conversation gets the next."""
        attempt = task.attempt
        has_agent = attempt.held_boot == boot_id()
        if not has_agent:
            self.agent.end()
        elif attempt.processes is not None:
            self.agent.end_leftovers(attempt.processes)

        run = self._store.run()
        if is_confined(run, self.profile):  # so that the run stalls, and the task keeps its attempts
            require_boundary()

        start = find_start(self._store, self._repository, task, self.worktree.checkout.mask)
        if not start:
            return self._conclude(task.n, "settled")

        is_base = start.commit == run.base
        has_setup = bool(run.options.setup) and not (run.base_lacks_setup and is_base)
        verdict = self._set_up(task, start, has_setup=has_setup, warm=run.extra.warm or has_agent)
        if not (verdict.is_pass or verdict.was_stopped):
            verdict = self._set_up(task, start, has_setup=has_setup, warm=False)
        if task.is_cancelled:
            return None

        may_be_broken = task.start or start.merge or (start.is_unproven and not is_base)  # the agent can repair those
        if not (verdict.is_pass or (may_be_broken and verdict.outcome == "setup-error")):
            return self._conclude(task.n, verdict.outcome, output=verdict.output)

        merge = self.worktree.checkout.merge_in_progress() if start.merge else None
        if not has_agent and (obstacle := self._try_start()):
            return self._conclude(task.n, obstacle.reason, obstacle.detail)

        self.worktree.checkout.prepared()  # a client's start can change files too
        processes = attempt.processes if has_agent else self.agent.processes()
        with self._store.editing(task.n) as stored:
            prompt = apply_start(self._store, start, merge, stored, run)
            if not has_agent:
                stored.attempt.journal_read = 0
            stored.attempt.boot = boot_id()
            stored.attempt.held_boot = ""
            stored.attempt.processes = processes
            stored.attempt.free_bytes = free_bytes(self._store.folder)
            stored.attempt.opening = "" if self._remembers else prompt
            return states.tell(stored, prompt)

    def _set_up(self, task: Task, start: Start, *, has_setup: bool, warm: bool) -> Verdict:
        self.worktree.reset(start.commit, start.merge, warm=warm, has_commands=has_setup)
        return self.worktree.set_up(self._watch(task)) if has_setup else Verdict("passed")

    def _try_start(self) -> Obstacle | None:
        try:
            with _STARTING:
                self.start_agent()
            question = self.agent.question()
            return Obstacle(self.agent.outage() or "agent-start", question) if question else None
        except AgentError as error:
            if error.reason == "paused":
                raise
            return Obstacle(self.agent.outage() or "agent-start", str(error))

    def _work(self, task: Task, availability: Availability) -> None:
        prompt = task.attempt.prompt
        if not self._remembers and (task.attempt.commit or task.attempt.continuations):
            opening = task.attempt.opening or first_prompt(task, self._run, Briefing())  # 0.5.0 stored none
            prompt = f"{opening}\n\nYour work so far is in your files. {prompt}"
        save_logins([self.profile])
        try:
            msg_id = self.agent.send(prompt, f"{self._run.id}-{task.n}-{task.turns}")
        except AgentError as error:
            if error.reason not in states.UNSENDABLE:
                raise
            progress = Progress(failure=states.UNSENDABLE[error.reason], detail=str(error))
        else:
            if msg_id not in task.messages:
                with self._store.editing(task.n) as stored:
                    stored.messages.append(msg_id)
            mask = self.worktree.checkout.mask
            turn = Turn(self.agent, self._store, self._run.options, availability, mask, self._watch_disk)
            progress = turn.wait(task, msg_id)
        self._reset_at = progress.until / 1_000
        if progress.answer is None:
            return self._conclude(task.n, states.unanswered(task.attempt, progress.failure, boot_id()), progress.detail)
        with self._store.editing(task.n) as stored:
            answer = self.worktree.checkout.mask(progress.answer)
            return states.heard(stored, answer, is_incomplete=progress.is_incomplete)

    def _watch_disk(self, task: Task) -> str:
        self._lacked_space |= is_disk_full(self._store.folder)
        return self._shed(task)

    def _shed(self, task: Task) -> str:
        """Delete the agent's files if they, with their copies, took most of the disk's free space. Say which."""
        if not ((free := task.attempt.free_bytes) and is_disk_full(self._store.folder)):
            return ""
        since_ns = task.attempt.started_at * 1_000_000
        copies = (written_since(folder, since_ns) for folder in (self._repository.objects.path, self.checker.cwd))
        copied = min(sum(sum(sizes.values()) for sizes in copies), free // 4)
        sizes = self.worktree.checkout.shed(max(free // 2 - copied, MIN_FREE_BYTES))
        size = format_size(sum(sizes.values()))
        return f"it filled the disk, so {size} of its files were deleted: {name_list(sizes)}" if sizes else ""

    def _snapshot(self, task: Task) -> None:
        self._store.spare_reserve()
        snapshot = self.worktree.checkout.snapshot(task.title)
        if task.attempt.settling:
            self._take_settlement(task, task.attempt.settling, snapshot)
            return

        git = self._repository.objects.git
        has_changes = bool(changed_files(git, task.footing.origin, snapshot.commit))
        lost = "" if snapshot.unclean else self._lost_work(task, snapshot.commit)
        with self._store.editing(task.n) as stored:
            for label, commit in snapshot.side.items():  # a repair may delete it
                stored.keep(label, commit)
            states.answered(
                stored,
                snapshot.commit,
                snapshot.unclean,
                lost and self.worktree.checkout.mask(lost),
                has_changes=has_changes,
                has_check=bool(self._run.options.check),
                remembers=self._remembers,
            )

    def _lost_work(self, task: Task, commit: str) -> str:
        git = self._repository.objects.git
        if task.repairs:
            return lost_in_repair(git, self._store.graph(), task, commit)
        return lost_in_own_merge(git, task, task.footing.carried, commit) if task.footing.carried else ""

    def _take_settlement(self, task: Task, settling: Settling, snapshot: Snapshot) -> None:
        losses = Losses()
        if not snapshot.unclean:
            objects = self._repository.objects
            losses = lost_in_settlement(objects, self._store.run(), self._store.graph(), settling, snapshot.commit)
        lost_work, wrong_lines = (text and self.worktree.checkout.mask(text) for text in (losses.work, losses.lines))

        with self._store.transaction():
            with self._store.editing(task.n) as stored:
                for label, commit in snapshot.side.items():
                    stored.keep(label, commit)
                if not states.resolved(stored, snapshot.commit, snapshot.unclean, lost_work, wrong_lines):
                    return
                settling.lost = [*losses.task_lines]
                if settling.reason == "breaks-check":
                    stored.attempt.settling = settling
                    states.enter(stored, "check")
                    return

                states.await_files(stored)
                if not stored.settles:
                    stored.resolved = bounded(sorted({*stored.resolved, *settling.conflicts}))
                    stored.resolution = Span(settling.given, snapshot.commit)
            store_form(self._store, self._repository, settling, snapshot.commit)

    def _take_report(self, task: Task) -> None:
        self._store.spare_reserve()
        snapshot = self.worktree.checkout.snapshot(task.title)
        objects = self._repository.objects
        span = task.verified_commit, snapshot.commit
        tests, edited = split_off_tests(objects, *span, examine_in(self._run, objects, *span))
        edited = bounded([path for path in edited if path not in (self._run.base_modified or ())])
        with self._store.editing(task.n) as stored:
            states.reported(stored, tests, edited, snapshot.unclean, remembers=self._remembers)

    def _reproduce(self, task: Task) -> None:
        self.agent.end()
        reproduce(self._repository, task, self.checker, self._watch(task))
        with self._store.editing(task.n) as stored:
            stored.claims, stored.tests_commit, stored.output = task.claims, task.tests_commit, task.output
            states.conclude(stored, "verified")

    def _check(self, task: Task) -> None:
        attempt = task.attempt
        findings = attempt.findings
        output = task.output
        if findings.commit != attempt.commit:  # or else the last turn has changed nothing
            if attempt.processes is not None and attempt.has_agent:
                self.agent.end_leftovers(attempt.processes)
            objects = self._repository.objects
            findings, output = check_attempt(self._store.run(), objects, self.checker, task, self._watch(task))
        if not task.is_cancelled:
            with self._store.editing(task.n) as stored:
                stored.output = output
                states.checked(stored, findings)

    def _end(self, task: Task, availability: Availability) -> None:
        if self._remembers and self._has_late_work(task):  # otherwise a new agent can correct it just as well
            return self._take_late_work(task, has_agent=True)
        self._end_agent(task)
        last = self._last_snapshot(task)
        if last and self._has_late_work(task, last):
            return self._take_late_work(task, has_agent=not (self._remembers or self._try_start()))
        work = self._save_work(task, last)
        states.revise(task, last.commit if last else task.attempt.commit, lacked_space=self._lacked_space)
        return self._close(task, work, availability)

    def _end_agent(self, task: Task) -> None:
        self.agent.end()
        save_logins([self.profile])
        if task.attempt.boot or task.attempt.held_boot:
            collect(self._store, task, self.worktree.checkout.mask)
        self._journal.unlink(missing_ok=True)

    def _last_snapshot(self, task: Task) -> Snapshot | None:
        """Commit the files that the agent has left. Before its start, the worktree may still be another task's."""
        self._store.spare_reserve()
        checkout = self.worktree.checkout
        return checkout.snapshot(task.title) if task.attempt.boot and checkout.path.exists() else None

    def _save_work(self, task: Task, last: Snapshot | None) -> dict[str, str]:
        """Commit the ignored files, and return all of the attempt's commits by label."""
        work = {"answered": task.attempt.commit}
        if last:
            work |= {"unfinished": last.commit, **last.side, **self.worktree.checkout.save_ignored(task.n, last.commit)}
        return work

    def _close(self, task: Task, work: dict[str, str], availability: Availability) -> None:
        """Store the attempt's result, and its other commits by label."""
        attempt = task.attempt
        origin = task.footing.origin
        has_result = states.has_result(attempt) and states.replaces_result(task)
        commit = attempt.commit if has_result else origin
        comparison = compare(self._repository.objects.git, origin, commit)
        findings = self._findings_of(task) if has_result else Findings()
        attempt.findings = Findings()
        attempt.processes = None
        with changing_tasks(self._store) as run, self._store.editing(task.n) as stored:
            stored.history[-1] = attempt
            stored.answer, stored.output = task.answer, task.output
            if states.replaces_result(stored):
                replace_result(stored, comparison, findings, run.revision + 1)
            elif attempt.settling and attempt.outcome == "passed":
                store_form(self._store, self._repository, attempt.settling, attempt.commit)
                attempt.settled.append(attempt.settling.n)
                attempt.settling = None
                work = {label: other for label, other in work.items() if other != attempt.commit}
            for label, other in work.items():
                if other not in (run.base, origin, stored.start, stored.commit):
                    stored.keep(label, other)
            has_other = availability.has_other(self.profile)
            states.close(stored, run.options.attempts, now_ms(), has_other_profile=has_other, team=availability.team)
            if stored.state != "queued" and not stored.is_verifying:
                run.revision += 1
            outcome = Obstacle(attempt.outcome, attempt.detail, self._reset_at)
            has_failed = stored.failures != task.failures and not attempt.is_taken_over
            availability.ended(self.profile, outcome, has_failed=has_failed)
        availability.report(self.name)

    def _findings_of(self, task: Task) -> Findings:
        """Return the findings about the attempt's result, and audit it now if no check has."""
        if task.attempt.findings.commit == task.attempt.commit:
            return task.attempt.findings
        return audit(self._store.run(), self._repository.objects, task)[0]

    def _has_late_work(self, task: Task, snapshot: Snapshot | None = None) -> bool:
        """Return whether the files are no longer those of the answer, and can still become part of the result."""
        if not (states.may_have_late_work(task.attempt) and self.worktree.checkout.path.exists()):  # a restore has none
            return False
        self._store.spare_reserve()
        snapshot = snapshot or self.worktree.checkout.snapshot(task.title)
        return snapshot.commit != task.attempt.commit or bool(snapshot.unclean)

    def _take_late_work(self, task: Task, *, has_agent: bool) -> None:
        with self._store.editing(task.n) as stored:
            states.take_late_work(stored, has_agent=has_agent)
