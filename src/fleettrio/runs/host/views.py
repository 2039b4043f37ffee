"""Turn a run's records into the results of the socket API, and name its refs."""

import functools
import re
import shlex
from collections import Counter

import msgspec

from fleettrio._util.answers import MAX_BODY_BYTES, cut_answer, shorten
from fleettrio.errors import FAILED
from fleettrio.runs.git.repository import Repository
from fleettrio.runs.git.secrets import PRIVATE
from fleettrio.runs.host.store import DATABASE, RunStore, is_denied, is_disk_full
from fleettrio.runs.host.verdicts import shown_verification, verification_of
from fleettrio.runs.model import states
from fleettrio.runs.model.answers import answers_of, last_answer
from fleettrio.runs.model.excerpts import NOT_DONE, admission_in, failure_in
from fleettrio.runs.model.follow_ups import LEFT_OUT
from fleettrio.runs.model.graph import Node
from fleettrio.runs.model.judge import Judgement
from fleettrio.runs.model.records import SUCCEEDED, UNFINISHED, UNSTARTED, Hold, Run, Task
from fleettrio.schema.runs import (
    MAX_TASKS,
    AttemptView,
    Combined,
    RunSummary,
    RunTask,
    RunView,
    TaskDetail,
    Usage,
    Verification,
)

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


def _combined(judgement: Judgement) -> Combined:
    combined = judgement.case.run.combined
    return combined.held() if judgement.is_held and combined.commit else combined


def _branch(run: Run, task: Task) -> str:
    words = "-".join(re.findall(r"\w+", task.title.lower())[:6]).encode()[:_MAX_SLUG_BYTES].decode(errors="ignore")
    return f"run/{run.name}/{task.n}-{words}".rstrip("-")


def _kept(judgement: Judgement, task: Task) -> dict[str, str]:
    run, _, _, verdicts = judgement.case
    failed = (node for node in verdicts.open_gaps(task.n) if node.commit and node.combined != "yes")
    kept = task.kept | {f"repair-{node.commit[:8]}": node.commit for node in failed if node.state not in UNFINISHED}
    prefix = f"refs/fleettrio/runs/{run.name}/{task.n}/"
    return {prefix + label: commit for label, commit in kept.items() if not label.startswith(_WITHHELD)}


def _withheld(store: RunStore, task: Task) -> list[str]:
    commits = [commit for label, commit in task.kept.items() if label.startswith(_WITHHELD)]
    return [shlex.join(["git", "-C", str(store.folder / "repo.git"), "show", one]) for one in commits[:_MAX_ITEMS]]


def refs(store: RunStore) -> dict[str, str]:
    """Return the commit of each ref that `review` fetches."""
    with store.transaction(writes=False):
        judgement = store.judgement()
        run, graph, _, verdicts = judgement.case
        combined = _combined(judgement)
        found = {f"refs/heads/{combined.branch or combined.proposed}": combined.commit} if combined.commit else {}

        for task in (task for task in store.tasks() if task.is_listed):
            found |= _kept(judgement, task)
            if task.commit:
                found[f"refs/heads/{_branch(run, task)}"] = task.commit
            shown = verification_of(store, judgement, task.n) if verdicts.open_gaps(task.n) else None
            if shown and shown.tests:
                found[f"refs/heads/{shown.tests.branch}"] = shown.tests.commit

        # The clone needs each patch to tell whether it is merged.
        for node in graph:
            for end in _ends_without_branch(node):
                found[f"refs/fleettrio/runs/{run.name}/patches/{end[:12]}"] = end
    return found


def _ends_without_branch(node: Node) -> set[str]:
    ends = {patch.end for patch in node.patches}
    if node.is_own:
        return ends if node.combined == "yes" else set()
    return ends - {node.commit, *(patch.start for patch in node.patches if patch.start != patch.end)}


def summary(store: RunStore, host: str) -> RunSummary:
    return summary_of(store, store.judgement(), host)


def summary_of(store: RunStore, judgement: Judgement, host: str) -> RunSummary:
    run, graph, _, _ = judgement.case
    state, reason = run.state, run.reason
    own = next((node for node in graph if node.is_own and node.state in UNFINISHED), None)
    if state == "running" and own:
        reason = "settling" if own.settles else "verifying" if own.is_verifying else "repairing"
    if state == "running" and is_disk_full(store.folder):  # which the runner may be unable to record
        state, reason = "stalled", "disk-full"

    return RunSummary(
        id=run.id,
        name=run.name,
        host=host,
        project=run.project,
        project_name=run.project_name,
        base=run.base,
        state=state,
        reason=reason,
        created_at=run.created_at,
        since=run.since,
        fetched_at=run.fetched_at,
        counts=dict(Counter(_shown(node) for node in graph if not (node.is_own or node.is_update))),
        combined=_combined(judgement),
        exit_code=judgement.exit_code,
        branch=run.branch,
        head=run.head,
        is_stopped=run.is_stopped,
    )


def _is_fruitless(task: Task | Node) -> bool:
    """Return whether a task is shown as `failed`, although its successors treat it as `no-change`."""
    return task.state == "no-change" and bool(task.left)


def _shown(task: Task | Node) -> str:
    return "failed" if _is_fruitless(task) else "queued" if task.state == "waiting" else task.state


def unreadable(store: RunStore, host: str) -> RunSummary:
    """Describe a run whose database cannot be read. Its folder's name stands for its own. May raise `OSError`."""
    file = store.folder if is_denied(store.folder) else store.folder / DATABASE
    changed_at = file.stat().st_mtime_ns // 1_000_000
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
        judgement = store.judgement()
        run = judgement.case.run
        view = RunView(
            summary=summary_of(store, judgement, host),
            options=run.options,
            agents=run.agents,
            detail=run.detail or run.combined_output,
            tasks=[],
            next=0,
            extra=run.extra,
            shell=run.shell,
            check_can_fail=run.check_can_fail,
            warnings=run.warnings,
            look_first=_worst_blocker(judgement),
            quota=run.quota,
            verifiers=run.verifiers if run.extra.verify else [],
            verification_usage=_verification_usage(store),
        )
        room -= len(msgspec.msgpack.encode(view)) + 16
        tasks = (store.task(n) for n in store.numbers() if 0 < first <= n)
        for task in (task for task in tasks if task.is_listed):
            row = _row(store, judgement, task)
            row.answer = row.answer and shorten(row.answer, _LISTED_ANSWER)
            room -= len(msgspec.msgpack.encode(row))
            if room < 0 and view.tasks:
                view.next = task.n
                break
            view.tasks.append(row)
    return view


def _verification_usage(store: RunStore) -> Usage | None:
    usages = [each.usage for each in store.own_tasks() if each.usage]
    return functools.reduce(Usage.plus, usages) if usages else None


def _worst_blocker(judgement: Judgement) -> int:
    counts = Counter(n for node in judgement.case.graph for n in node.blocked_by)
    return max(sorted(counts), key=counts.__getitem__, default=0)


def detail(store: RunStore, n: int, room: int = MAX_BODY_BYTES) -> TaskDetail:
    """Return a task. Its answers share what its other fields leave of `room` bytes."""
    with store.transaction(writes=False):
        task = store.task(n, MAX_TASKS)
        judgement = store.judgement()
        row = _row(store, judgement, task)
        verification = shown_verification(store, judgement, n)

    repository = Repository(store.folder)
    resolution = task.resolution if task.commit and (task.is_settled or task.resolved) else None
    found = TaskDetail(
        task=row,
        text=task.text,
        follow_ups=[*task.follow_ups.values()],
        history=msgspec.convert(msgspec.to_builtins(task.history), list[AttemptView]),
        output=task.output,
        files=task.files,
        changed_lines="".join(hold.lines for hold in _open_holds(judgement, n)) or task.findings.lines,
        settlement=shorten(task.settlement, _LISTED_ANSWER) if task.is_settled or task.combined in LEFT_OUT else "",
        merge_changes=repository.diff(resolution.start, resolution.end, _MERGE_BYTES) if resolution else "",
    )
    if verification and row.verification and row.verification.lines:
        _add_verification(found, row.verification, verification, repository)

    answers = [answer.encode() for answer in answers_of(task)]
    share = max(_MIN_ANSWER_BYTES, (room - len(msgspec.msgpack.encode(found))) // len(answers) - 16)
    for answer in answers:
        found.answers.append((answer if len(answer) <= share else cut_answer(answer, share, _TOO_LONG)).decode())
    return found


def _add_verification(found: TaskDetail, shown: Verification, verification: Task, repository: Repository) -> None:
    if shown.repaired_by:
        found.repair_answer = shorten(last_answer(verification), _LISTED_ANSWER)
    if verification.history and shown.repair_failure not in ("", "dropped", "disputed"):
        found.repair_output = (verification.attempt.detail or verification.output)[-_HELD_LINES:]

    if shown.repair:
        found.verification_changes = repository.diff(shown.repair.origin, shown.repair.commit, _MERGE_BYTES)
    else:
        patches = dict.fromkeys(claim.patch for claim in verification.claims if claim.n == found.task.n)
        found.verification_changes = shorten("".join(patches), _MERGE_BYTES)


def _cause(task: Task) -> str:
    if task.state not in ("failed", "check-failed") and task.combined != "breaks-check":
        return ""
    explanation = task.attempt.detail if task.history and task.state == "failed" else ""
    return shorten(explanation or failure_in(task.output), _MAX_CAUSE)


def _reason(judgement: Judgement, task: Task) -> str:
    run = judgement.case.run
    if _is_fruitless(task):
        return "unfinished"
    if task.state == "waiting":
        return "earlier-task"
    if task.state == "queued":
        return run.reason if run.state == "stalled" else "agent"
    if task.combined in LEFT_OUT and task.n in judgement.case.graph.settling:
        return "settling"
    return "follow-up-unchanged" if task.state in SUCCEEDED and task.commit == task.start else task.reason


def _open_holds(judgement: Judgement, n: int) -> list[Hold]:
    evidence = judgement.case.evidence
    subjects = {matter.subject for matter in judgement.open.get(n, ())}
    return [hold for hold in (*evidence.needed_edits, *evidence.wrong_lines) if hold.key in subjects]


def _row(store: RunStore, judgement: Judgement, task: Task) -> RunTask:
    run, _, evidence, verdicts = judgement.case
    is_decidable = task.state not in UNFINISHED and not task.dropped_by  # a follow-up may yet change anything
    kinds = judgement.kinds(task.n) if is_decidable else []
    holds = _open_holds(judgement, task.n) if is_decidable else []
    decision = judgement.decision(task.n) if is_decidable else None
    numbers = (task.n, *(repair.n for repair in verdicts.repairs(task.n)))
    return RunTask(
        n=task.n,
        title=task.title,
        state=_shown(task),
        reason=_reason(judgement, task),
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
        kept=bounded([*_kept(judgement, task)]),
        withheld=_withheld(store, task),
        original_check=task.findings.original_check,
        notes=_notes(task, holds, decision),
        stale_files=task.findings.stale,
        large_files=task.large_files,
        changed_settings=task.changed_settings,
        after=task.after,
        blocked_by=task.blocked_by,
        origin=task.origin if task.commit else None,
        combined_commits=[evidence.commits[n] for n in numbers if n in evidence.commits and not task.dropped_by],
        settled=task.is_settled,
        resolved=task.resolved if task.commit else [],
        conflicts=task.conflicts if task.combined == "conflict" else [],
        conflicts_with=task.conflicts_with if task.combined == "conflict" else [],
        usage=task.usage,
        cause=_cause(task),
        caveat=_caveat(judgement, task),
        needs_person=task.needs_person,
        decision=decision,
        to_decide=kinds,
        changed_lines=shorten("".join(hold.lines for hold in holds), _HELD_LINES),
        undone_by=evidence.undone.get(task.n, 0) if decision else 0,
        is_update=task.is_update,
        taken_over_from=[each.agent for each in task.history[:-1] if each.is_taken_over],
        verified=verdicts.verdict(task.n),
        verification=verification_of(store, judgement, task.n),
    )


def _caveat(judgement: Judgement, task: Task) -> str:
    if not (task.state in SUCCEEDED or task.is_left_failing or _is_fruitless(task)):
        return ""

    left = states.all_admissions(task.left, judgement.case.evidence.admissions.get(task.n, ""))
    if not left:  # earlier releases have stored only the answer
        return shorten(admission_in(last_answer(task)), _MAX_CAUSE)
    is_withdrawn = "unfinished" not in judgement.kinds(task.n) and task.n not in judgement.accepted
    return "" if is_withdrawn else shorten(f"{NOT_DONE} {left}", _MAX_CAUSE)


def _notes(task: Task, holds: list[Hold], decision: str | None) -> list[str]:
    findings = task.findings
    is_corrected = task.combined == "yes" and not decision
    has_failed_trial = findings.original_check == "failed" and not is_corrected
    needs_own_tests = has_failed_trial or any(hold.edits and hold.is_tried for hold in holds)
    notes = {
        "needs-own-tests": needs_own_tests,
        "check-changed": findings.check,
        "tests-changed": set(task.tests_changed).difference(findings.check) and not needs_own_tests,
        "tests-miss-change": findings.misses_change,
        "flaky": findings.is_flaky,
        "left-failing": task.is_left_failing,
    }
    return [note for note, applies in notes.items() if applies]
