"""Convert the database of a run from releases 0.5.0 to 0.7.0, whose combined work was made of merges.

The combined commit stays, and so does the verdict on it. Each task's own work becomes its patches, from which the next
change to the run builds a series. This changes nothing outside the database, and always gives the same result.
"""

import contextlib
import sqlite3
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec

from fleettrio._util.usertext import escaped
from fleettrio.runs.audit.file_history import FileHistory, lines_of, mark_of
from fleettrio.runs.audit.line_changes import whole_blobs
from fleettrio.runs.git.command import GitError
from fleettrio.runs.git.objects import Objects
from fleettrio.runs.model import states
from fleettrio.runs.model.follow_ups import LEFT_OUT
from fleettrio.runs.model.graph import Graph, Node
from fleettrio.runs.model.judge import judge
from fleettrio.runs.model.patches import Form, Patch, Span
from fleettrio.runs.model.records import (
    SUCCEEDED,
    UNFINISHED,
    UNSTARTED,
    Attempt,
    Edit,
    Evidence,
    Footing,
    Hold,
    Run,
    Task,
)
from fleettrio.runs.model.verification import Verdicts
from fleettrio.schema.runs import MAX_TASKS

_Record = dict[str, Any]


def migrate(database: sqlite3.Connection, folder: Path) -> None:
    """Replace the records. Raises `msgspec.DecodeError` if one is damaged."""
    (stored_run,) = database.execute("SELECT record FROM run").fetchone()
    run = msgspec.json.decode(stored_run, type=Run)
    rows = database.execute("SELECT n, record FROM tasks ORDER BY n")
    old = {n: _without_settlement(msgspec.json.decode(record, type=_Record)) for n, record in rows}

    updates = [each for each in old.values() if each.get("sent") and not each["dropped_by"]]
    run.heads = [each["sent"] for each in updates if each["combined"] == "yes" or not run.is_over]
    removers = {record.get("undone_by") for record in old.values()}
    tasks = {n: _task(run, record, has_undone_work=n in removers) for n, record in old.items()}

    graph = _graph(tasks)
    for task in tasks.values():
        task.basis = task.footing.basis = graph.basis(task.n)

    evidence = Evidence(tip=run.combined.commit or "")
    for n, record in old.items():
        _keep_decisions(tasks[n], record, evidence, Objects(folder / "repo.git"))
    _keep_verdicts(run, tasks, old, evidence)
    _keep_answers(run, tasks, old, evidence)
    if run.state == "finished":
        run.combined_revision = run.revision

    database.execute("REPLACE INTO run VALUES (1, ?)", (msgspec.json.encode(run),))
    database.execute("REPLACE INTO evidence VALUES (1, ?)", (msgspec.json.encode(evidence),))
    for task in tasks.values():
        row = (task.n, task.state, task.combined, msgspec.json.encode(task))
        database.execute("REPLACE INTO tasks VALUES (?, ?, ?, ?)", row)


def _graph(tasks: dict[int, Task]) -> Graph:
    return Graph([msgspec.convert(task, Node, from_attributes=True) for task in tasks.values()])


def _without_settlement(record: _Record) -> _Record:
    """Return a task as it was before a settlement that is still at work. A new one takes its place."""
    if not record.get("is_settling"):
        return record
    history = [each for each in record["history"] if each["ended_at"]]
    earlier: _Record = record["earlier"][-1]
    combined = "dropped" if record["dropped_by"] else earlier["combined"]
    return record | earlier | {"history": history, "combined": combined, "settled_for": [], "is_cancelled": False}


def _task(run: Run, record: _Record, *, has_undone_work: bool) -> Task:
    task = msgspec.convert(record | {"needs_merge": bool(record.get("needs_merge"))}, Task)
    if task.answer and task.history and not any(each.answers for each in task.history):  # as stored by 0.5.0
        task.attempt.answers = [task.answer]
        task.attempt.follow_up_count = max(0, len(task.follow_ups) - (task.state in UNSTARTED))

    if task.combined not in LEFT_OUT:  # it now lists only the settlements that have failed
        task.settled_for = []
    if task.combined == "dropped" and task.n <= MAX_TASKS:  # it was left out with a dropped task that it contained
        task.dropped_by = task.dropped_by or "review"
    if task.repairs and task.state != "verified":
        task.after = task.repairs

    unresolved = record.get("unresolved", "")
    if unresolved and task.commit:
        task.resolution = Span(unresolved, task.commit)

    if record.get("sent"):
        floor = _convert_update(run, task, record, has_undone_work=has_undone_work)
    else:
        floor = _convert_work(run, task, record)

    # It comes after all whose work it has been given, which also have less of that than it has.
    is_late = bool(task.is_settled or task.repairs or task.follow_ups or task.is_update)
    if task.commit and is_late:
        task.place = len(record.get("contains", ()))

    start = task.start if task.own_start is None else task.own_start
    ends = [patch.end for patch in task.patches]
    if task.origin == floor and start in ends:
        task.footing = Footing(origin=floor, start=start, kept=ends.index(start) + 1, onto=run.base)
    else:
        task.footing = Footing(origin=floor, start=floor, onto=run.base, is_late=is_late)
    return task


def _convert_work(run: Run, task: Task, record: _Record) -> str:
    """Give a task its patches, and return the commit without any of its work."""
    floor: str = record.get("merge") or run.base
    if not task.commit:
        return floor
    if not task.origin or task.origin == record.get("unresolved"):  # conflict markers are no start for a patch
        task.origin = floor

    outcomes = [each.outcome for each in _answers(task) if each.commit == task.start]
    is_followed_up = bool(task.follow_ups) and task.state in UNFINISHED
    if is_followed_up and outcomes and outcomes[-1] in SUCCEEDED:
        task.fallback = outcomes[-1]

    count = len(task.follow_ups)
    unsettled = [each for each in record.get("earlier", ()) if each["commit"] and each["follow_up_count"] == count]
    if not (task.is_settled and unsettled):
        task.patches = _patches(task, run.base)
        return floor

    # Its own work returns if a task is dropped to which the settlement has fitted it.
    own = Span(unsettled[0]["merge"] or run.base, unsettled[0]["commit"])
    against = sorted(map(int, record["contains"].keys() - unsettled[0]["contains"].keys()))
    task.patches = [Patch(own.start, own.end, run.base, count)]
    task.forms = [Form(of=own, span=Span(task.origin, task.commit), onto=run.base, against=against)]
    return floor


def _convert_update(run: Run, task: Task, record: _Record, *, has_undone_work: bool) -> str:
    """Make an update a task whose work is its follow-ups, and return the commit from which those started."""
    task.is_update = True
    has_news = task.combined == "yes" and (task.history or has_undone_work)
    if not (task.follow_ups or has_news):  # the user's clone can tell if it was left out
        task.dropped_by = "file"
    if task.dropped_by == "file":
        task.combined = "dropped"

    if not task.follow_ups:  # the series needs a patch of each task that has a commit
        task.patches = [Patch(record["sent"], record["sent"], run.base)]
        return task.commit

    settlements = [each.commit for each in task.history if each.outcome in SUCCEEDED and not each.follow_up_count]
    task.origin = settlements[-1] if settlements else record["sent"]
    task.patches = [Patch(task.origin, task.commit, run.base, _answered_count(task))] if task.commit else []
    if not settlements:  # the follow-up has merged these tasks, so its patch has their work and must go with them
        task.after = sorted(n for n in map(int, record["contains"]) if n < task.n)
    return task.origin


def _patches(task: Task, onto: str) -> list[Patch]:
    """Return a patch for each request, unless a merge has put other tasks' work between them."""
    count = _answered_count(task)
    answers = _answers(task)
    ends = {each.follow_up_count: each.commit for each in answers}
    is_straight = not (task.resolution or task.kept) and len(ends) == len(answers) == count + 1
    if not (is_straight and answers[-1].commit == task.commit):
        return [Patch(task.origin, task.commit, onto, count)]

    starts = [task.origin, *ends.values()]
    return [Patch(start, end, onto, at) for start, (at, end) in zip(starts, ends.items(), strict=False)]


def _answers(task: Task) -> list[Attempt]:
    return [each for each in task.history if each.ended_at and each.commit and states.has_result(each)]


def _answered_count(task: Task) -> int:
    """Return how many follow-ups a task's commit answers. The others have failed, or are at work."""
    counts = [each.follow_up_count for each in _answers(task) if each.commit == task.commit]
    return max(counts, default=max(0, len(task.follow_ups) - (task.state in UNFINISHED)))


def _keep_decisions(task: Task, record: _Record, evidence: Evidence, objects: Objects) -> None:
    """Turn the flags of a combined task into evidence."""
    taken_over = record.get("taken_over", ())
    if task.combined == "yes" and record.get("undone_by") and "undone" not in taken_over:
        evidence.undone[task.n] = record["undone_by"]

    findings = record.get("findings", {})
    is_untried = findings.get("is_unrestorable") or (findings.get("weakens") and task.is_left_failing)
    has_failed = findings.get("original_check") == "failed" or findings.get("fails_combined")
    is_doubtful = has_failed or (findings.get("outcome") and is_untried)
    has_result = task.state in SUCCEEDED or task.is_left_failing
    is_exempt = task.verifies or task.dropped_by or "tests" in taken_over
    if is_exempt or not (is_doubtful and has_result):
        return

    hold = Hold(task.n, task.findings.digest or task.commit, task.findings.lines, is_tried=bool(has_failed))
    with contextlib.suppress(GitError):  # it is then held again by the next series
        hold.edits = [*_edits(objects, task)]
    if f"tests:{hold.key}" in task.accepted:
        task.accepted_edits = hold.edits
    if task.combined == "yes":
        evidence.needed_edits.append(hold)


def _edits(objects: Objects, task: Task) -> Iterator[Edit]:
    paths = task.findings.doubted or task.tests_changed
    with whole_blobs(objects.git) as blobs:
        for one in objects.git.changes("diff-tree", task.origin, task.commit):
            if escaped(one.path) in paths:
                history = FileHistory(lines_of(blobs, one.old_mode, one.old))
                history.add(task.n, lines_of(blobs, one.mode, one.new))
                yield Edit(one.path, sorted({mark_of(line) for hunk in history.hunks for line in hunk.signed()}))


def _keep_verdicts(run: Run, tasks: dict[int, Task], old: dict[int, _Record], evidence: Evidence) -> None:
    """Tie each verdict to its task's present form, unless a follow-up has outdated it."""
    graph = _graph(tasks)
    verdicts = Verdicts(run, graph, evidence)
    for n, record in old.items():
        task = tasks[n]
        if run.state == "finished" and task.is_listed and graph[n].is_present:
            task.waived = verdicts.form(n)
        if not (verifier := record.get("verifier")):
            continue

        is_followed_up = bool(task.follow_ups) or "verdict" in record["taken_over"]
        is_lacking = tasks[verifier].unverified == "left-out"
        if not (is_followed_up or is_lacking):
            tasks[verifier].subjects[n] = verdicts.form(n)

        if record["verified"] == "repaired" or (is_followed_up and record["is_gap_closed"]):
            evidence.closed_gaps.append((verifier, n))
        if record["verified"] == "doubt":  # a repair may have withdrawn the test, which then shows nothing
            for claim in tasks[verifier].claims:
                claim.is_shown &= claim.n != n


def _keep_answers(run: Run, tasks: dict[int, Task], old: dict[int, _Record], evidence: Evidence) -> None:
    """Let each follow-up that became a task answer for the admissions before it, and for a step that it restores."""
    follow_ups = [task for task in tasks.values() if task.continues]
    if not follow_ups:
        return

    graph = _graph(tasks)
    open_matters = judge(run, graph, evidence).open
    for task in follow_ups:
        earlier = (matter for n in graph.family(task.n) if n < task.n for matter in open_matters.get(n, ()))
        task.answers_for = [matter.key for matter in earlier if matter.kind == "unfinished"]
        if old[task.n].get("restores"):
            task.answers_for.append(f"undone:{old[task.continues]['undone_by']}")
