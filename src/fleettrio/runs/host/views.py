"""Turn a run's records into the results of the socket API, and name its refs."""

import functools
import re
import shlex
from collections import Counter

import msgspec

from fleettrio._util.answers import MAX_BODY_BYTES, cut_answer, shorten
from fleettrio.errors import FAILED, WAITING
from fleettrio.runs.git.repository import Repository
from fleettrio.runs.git.secrets import PRIVATE
from fleettrio.runs.host.store import DATABASE, RunStore, is_disk_full
from fleettrio.runs.host.verdicts import verification_of
from fleettrio.runs.model import states
from fleettrio.runs.model.answers import answers_of, last_answer
from fleettrio.runs.model.decisions import decision_of, is_fruitless, open_matters, shown_verdict, undecided
from fleettrio.runs.model.excerpts import NOT_DONE, caveat_in, failure_in, marked
from fleettrio.runs.model.follow_ups import LEFT_OUT
from fleettrio.runs.model.records import SUCCEEDED, UNFINISHED, UNSTARTED, Run, Task
from fleettrio.schema.runs import MAX_TASKS, AttemptView, Combined, RunSummary, RunTask, RunView, TaskDetail, Usage

UNREADABLE = "unreadable"
_LISTED_ANSWER = 8_000
_MIN_ANSWER_BYTES = 100
_TOO_LONG = "the rest does not fit in one response"
_MAX_CAUSE = 300
_HELD_LINES = 2_000
_MERGE_BYTES = 16_384
_MAX_ITEMS = 100
_MORE = "… and more"
_MAX_SLUG_BYTES = 40
_WITHHELD = (PRIVATE, "side-unclean")
"""The labels of work that stays on the host. Runs of 0.6.0 have the second, whether or not the work has a secret."""


def bounded(items: list[str]) -> list[str]:
    """Cut a list and its items for storage, with marks."""
    kept = [shorten(item, 300) for item in items[:_MAX_ITEMS]]
    return [*kept, _MORE] if len(items) > _MAX_ITEMS else kept


def is_cut(items: list[str]) -> bool:
    return any(item == _MORE or item.endswith("…") for item in items)


def combined_branch(run: Run) -> str:
    return f"run/{run.name}/all"


def _undecided(store: RunStore, run: Run) -> dict[int, str]:
    return undecided(store.tasks()) if run.undecided is None and run.combined_revision >= 0 else run.undecided or {}


def _combined(store: RunStore, run: Run) -> Combined:
    return run.combined.held() if "held" in _undecided(store, run).values() else run.combined


def _branch(run: Run, task: Task) -> str:
    words = "-".join(re.findall(r"\w+", task.title.lower())[:6]).encode()[:_MAX_SLUG_BYTES].decode(errors="ignore")
    return f"run/{run.name}/{task.n}-{words}".rstrip("-")


def _is_listed(run: Run, task: Task) -> bool:
    """A verification is not, nor is an update while there is nothing to read or decide about it."""
    if task.verifies:
        return False
    has_news = task.history or task.state not in SUCCEEDED or task.combined in LEFT_OUT
    may_have_undone = "undone" in (run.undecided or {}).values()
    return not task.sent or bool((has_news or may_have_undone) and task.dropped_by != "file")


def _kept(run: Run, task: Task) -> dict[str, str]:
    prefix = f"refs/fleettrio/runs/{run.name}/{task.n}/"
    return {prefix + label: commit for label, commit in task.kept.items() if not label.startswith(_WITHHELD)}


def _withheld(store: RunStore, task: Task) -> list[str]:
    commits = [commit for label, commit in task.kept.items() if label.startswith(_WITHHELD)]
    return [shlex.join(["git", "-C", str(store.folder / "repo.git"), "show", one]) for one in commits[:_MAX_ITEMS]]


def refs(store: RunStore) -> dict[str, str]:
    """Return the commit of each ref that `review` fetches."""
    with store.transaction(writes=False):
        run = store.run()
        combined = _combined(store, run)
        found = {f"refs/heads/{combined.branch or combined.proposed}": combined.commit} if combined.commit else {}
        for task in (task for task in store.tasks() if not task.verifies):
            found |= _kept(run, task)
            if task.verified == "gap" and (shown := verification_of(store, run, task)) and shown.tests:
                found[f"refs/heads/{shown.tests.branch}"] = shown.tests.commit
            if task.commit and task.origin == task.unresolved:  # no branch leads to it
                found[f"refs/fleettrio/runs/{run.name}/{task.n}/origin-{task.origin[:8]}"] = task.origin
            if task.commit and _is_listed(run, task):
                found[f"refs/heads/{_branch(run, task)}"] = task.commit
    return found


def summary(store: RunStore, host: str) -> RunSummary:
    with store.transaction(writes=False):
        run = store.run()
        tally = store.tally()
        is_refused = run.state == "finished" and not run.combined.commit and _was_denied(store)
        is_decided = not _undecided(store, run)
        combined = _combined(store, run)
        counts = Counter(_shown(task) for task in store.tasks("no-change") if not task.verifies)
        verifying = next((store.task(n) for n in store.numbers(*UNFINISHED) if n > MAX_TASKS), None)
        counts.subtract(_shown(store.task(n)) for n in run.updates)
    for state, _, count in tally:
        if state != "no-change":
            counts["queued" if state == "waiting" else state] += count
    is_settled = all(state == "no-change" or part in ("yes", "dropped") for state, part, _ in tally)
    is_success = run.state == "finished" and is_settled and is_decided and combined.check != "failed" and not is_refused
    if run.state == "running" and verifying:
        run.reason = "verifying" if verifying.is_verifying else "repairing"
    if run.state == "running" and is_disk_full(store.folder):  # which the runner may be unable to record
        run.state = "stalled"
        run.reason = "disk-full"
    return RunSummary(
        id=run.id,
        name=run.name,
        host=host,
        project=run.project,
        project_name=run.project_name,
        base=run.base,
        state=run.state,
        reason=run.reason,
        created_at=run.created_at,
        since=run.since,
        fetched_at=run.fetched_at,
        counts=dict(+counts),
        combined=combined,
        exit_code=0 if is_success else FAILED if run.is_over else WAITING,
        is_stopped=run.is_stopped,
    )


def _shown(task: Task) -> str:
    return "failed" if is_fruitless(task) else "queued" if task.state == "waiting" else task.state


def _was_denied(store: RunStore) -> bool:
    """Return whether no task changed anything, and one of them was denied a request."""
    tasks = store.tasks("no-change")
    return not store.numbers(*SUCCEEDED) and any(task.denied and not task.dropped_by for task in tasks)


def unreadable(store: RunStore, host: str) -> RunSummary:
    """Describe a run whose database cannot be read. Its folder's name stands for its own. May raise `OSError`."""
    changed_at = (store.folder / DATABASE).stat().st_mtime_ns // 1_000_000
    return RunSummary(
        id=store.folder.name,
        name=store.folder.name,
        host=host,
        project="",
        project_name="",
        base="",
        state=UNREADABLE,
        reason="store",
        created_at=changed_at,
        since=changed_at,
        fetched_at=0,
        counts={},
        combined=Combined(),
        exit_code=FAILED,
    )


def page(store: RunStore, host: str, first: int, room: int) -> RunView:
    """Return the run with the tasks from `first` that fit in `room` bytes, and at least one."""
    with store.transaction(writes=False):
        run = store.run()
        view = RunView(
            summary=summary(store, host),
            options=run.options,
            agents=run.agents,
            detail=run.detail or run.combined_output,
            tasks=[],
            next=0,
            extra=run.extra,
            shell=run.shell,
            check_can_fail=run.check_can_fail,
            warnings=run.warnings,
            look_first=_worst_blocker(store),
            quota=run.quota,
            verifiers=run.verifiers if run.extra.verify else [],
            verification_usage=_verification_usage(store),
        )
        room -= len(msgspec.msgpack.encode(view)) + 16
        tasks = (store.task(n) for n in store.numbers() if 0 < first <= n)
        for task in (task for task in tasks if _is_listed(run, task)):
            row = _row(store, run, task)
            row.answer = row.answer and shorten(row.answer, _LISTED_ANSWER)
            room -= len(msgspec.msgpack.encode(row))
            if room < 0 and view.tasks:
                view.next = task.n
                break
            view.tasks.append(row)
    return view


def _verification_usage(store: RunStore) -> Usage | None:
    usages = [each.usage for each in store.verifications() if each.usage]
    return functools.reduce(Usage.plus, usages) if usages else None


def _worst_blocker(store: RunStore) -> int:
    counts = Counter(n for node in store.graph() for n in node.blocked_by) if store.numbers("blocked") else {}
    return max(sorted(counts), key=counts.__getitem__, default=0)


def detail(store: RunStore, n: int, room: int = MAX_BODY_BYTES) -> TaskDetail:
    """Return a task. Its answers share what its other fields leave of `room` bytes."""
    task = store.task(n, MAX_TASKS)
    has_merge = (task.is_settled or task.resolved) and task.commit and task.unresolved
    found = TaskDetail(
        task=_row(store, store.run(), task),
        text=task.text,
        follow_ups=[*task.follow_ups.values()],
        history=msgspec.convert(msgspec.to_builtins(task.history), list[AttemptView]),
        output=task.output,
        files=task.files,
        changed_lines=task.findings.lines,
        settlement=shorten(task.settlement, _LISTED_ANSWER) if task.is_settled or task.combined in LEFT_OUT else "",
        merge_changes=Repository(store.folder).diff(task.unresolved, task.commit, _MERGE_BYTES) if has_merge else "",
    )
    if (shown := found.task.verification) and shown.lines:
        verification = store.task(task.verifier)
        found.repair_answer = shorten(last_answer(verification), _LISTED_ANSWER) if shown.repaired_by else ""
        failure = verification.history and shown.repair_failure not in ("", "dropped")
        found.repair_output = (verification.attempt.detail or verification.output)[-_HELD_LINES:] if failure else ""
        patches = dict.fromkeys(claim.patch for claim in verification.claims if claim.n == n)
        repair = shown.repair and Repository(store.folder).diff(shown.repair.origin, shown.repair.commit, _MERGE_BYTES)
        found.verification_changes = repair or shorten("".join(patches), _MERGE_BYTES)
    answers = [answer.encode() for answer in answers_of(task)]
    share = max(_MIN_ANSWER_BYTES, (room - len(msgspec.msgpack.encode(found))) // len(answers) - 16)
    for answer in answers:
        found.answers.append((answer if len(answer) <= share else cut_answer(answer, share, _TOO_LONG)).decode())
    return found


def _cause(task: Task) -> str:
    if task.state not in ("failed", "check-failed") and task.combined != "breaks-check":
        return ""
    explanation = task.attempt.detail if task.history and task.state == "failed" else ""
    return shorten(explanation or failure_in(task.output), _MAX_CAUSE)


def _reason(run: Run, task: Task) -> str:
    if is_fruitless(task):
        return "unfinished"
    if task.state == "waiting":
        return "earlier-task"
    if task.state == "queued" and run.state == "stalled":
        return run.reason
    if task.is_settling and (task.state == "queued" or task.reason == states.reason_of(task.attempt.step)):
        return "settling"
    if task.state == "queued":
        return "agent"
    if task.combined == "dropped" and not (task.dropped_by or task.sent):
        return "contains-dropped"
    return "follow-up-unchanged" if task.state in SUCCEEDED and task.commit == task.start else task.reason


def _row(store: RunStore, run: Run, task: Task) -> RunTask:
    matters = open_matters(task)
    return RunTask(
        n=task.n,
        title=task.title,
        state=_shown(task),
        reason=_reason(run, task),
        agent=task.attempt.agent if task.history and task.state not in UNSTARTED else None,
        branch=_branch(run, task) if task.commit else None,
        commit=task.commit or None,
        answer=task.answer,
        attempts=sum(each.is_counted and not each.is_settlement for each in task.history),
        tests_changed=task.tests_changed,
        denied=task.denied,
        combined=task.combined,
        questions=task.questions,
        changes=task.changes,
        kept=bounded([*_kept(run, task)]),
        withheld=_withheld(store, task),
        original_check=task.findings.original_check,
        notes=_notes(task),
        stale_files=task.findings.stale,
        large_files=task.large_files,
        changed_settings=task.changed_settings,
        after=task.after,
        blocked_by=task.blocked_by,
        origin=task.origin if task.commit else None,
        settled=task.is_settled,
        resolved=task.resolved if task.commit else [],
        conflicts=task.conflicts if task.combined == "conflict" else [],
        conflicts_with=task.conflicts_with if task.combined == "conflict" else [],
        usage=task.usage,
        cause=_cause(task),
        caveat=_caveat(task),
        needs_person=task.needs_person,
        decision=decision_of(task),
        to_decide=[*matters],
        changed_lines=shorten(task.findings.lines, _HELD_LINES) if "tests" in matters else "",
        undone_by=task.undone_by if task.combined == "yes" and "undone" not in task.taken_over else 0,
        is_update=bool(task.sent),
        taken_over_from=[each.agent for each in task.history[:-1] if each.is_taken_over],
        verified=shown_verdict(task),
        verification=verification_of(store, run, task),
    )


def _caveat(task: Task) -> str:
    if "unfinished" in task.taken_over or not (task.state in SUCCEEDED or task.is_left_failing or is_fruitless(task)):
        return ""
    answer = last_answer(task)
    left = task.left or marked(answer, NOT_DONE)  # 0.6.0 has stored only the answer
    return shorten(f"{NOT_DONE} {left}" if left else caveat_in(answer), _MAX_CAUSE)


def _notes(task: Task) -> list[str]:
    findings = task.findings
    needs_own_tests = findings.original_check == "failed" or findings.fails_combined
    notes = {
        "needs-own-tests": needs_own_tests,
        "check-changed": findings.check,
        "tests-changed": set(task.tests_changed).difference(findings.check) and not needs_own_tests,
        "tests-miss-change": findings.misses_change,
        "flaky": findings.is_flaky,
        "left-failing": task.is_left_failing,
    }
    return [note for note, applies in notes.items() if applies]
