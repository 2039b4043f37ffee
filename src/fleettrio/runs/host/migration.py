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
from fleettrio.runs.model.graph import Graph, Node
from fleettrio.runs.model.patches import Patch, Span
from fleettrio.runs.model.records import SUCCEEDED, UNFINISHED, UNSTARTED, Edit, Evidence, Footing, Hold, Run, Task
from fleettrio.runs.model.verification import Verdicts

_Record = dict[str, Any]


def migrate(database: sqlite3.Connection, folder: Path) -> None:
    """Replace the records. Raises `msgspec.DecodeError` if one is damaged."""
    (stored_run,) = database.execute("SELECT record FROM run").fetchone()
    run = msgspec.json.decode(stored_run, type=Run)
    rows = database.execute("SELECT n, record FROM tasks ORDER BY n")
    old = {n: _without_settlement(msgspec.json.decode(record, type=_Record)) for n, record in rows}

    updates = [each for each in old.values() if each.get("sent") and not each["dropped_by"]]
    run.heads = [each["sent"] for each in updates if each["combined"] == "yes" or not run.is_over]
    tasks = {n: _task(run, record) for n, record in old.items()}

    graph = _graph(tasks)
    for task in tasks.values():
        task.basis = task.footing.basis = graph.basis(task.n)

    evidence = Evidence(tip=run.combined.commit or "")
    for n, record in old.items():
        _keep_decisions(tasks[n], record, evidence, Objects(folder / "repo.git"))
    _keep_verdicts(run, tasks, old, evidence)
    _keep_answers(tasks, old)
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
    return record | earlier | {"history": history, "settled_for": [], "is_cancelled": False}


def _task(run: Run, record: _Record) -> Task:
    task = msgspec.convert(record | {"needs_merge": bool(record.get("needs_merge"))}, Task)
    if task.answer and task.history and not any(each.answers for each in task.history):  # as stored by 0.5.0
        task.attempt.answers = [task.answer]
        task.attempt.follow_up_count = max(0, len(task.follow_ups) - (task.state in UNSTARTED))

    floor = record.get("merge") or run.base
    unresolved = record.get("unresolved", "")
    if unresolved and task.commit:
        task.resolution = Span(unresolved, task.commit)

    if record.get("sent"):
        floor = _convert_update(task, record)
    elif task.commit and task.origin == unresolved:  # conflict markers are no start for a patch
        task.origin = floor
    if task.commit and floor != task.commit:
        task.patches = _patches(task, task.origin or floor, run.base)

    if task.repairs and task.state != "verified":
        task.after = task.repairs
    if task.commit:  # after all whose work it has been given, which also have less of that than it has
        is_late = task.is_settled or task.repairs or task.follow_ups or task.is_update
        task.place = len(record.get("contains", ())) if is_late else 0

    start = task.start if task.own_start is None else task.own_start
    kept = [patch.end for patch in task.patches].index(start) + 1 if _continues(task, start, floor) else 0
    task.footing = Footing(origin=floor, start=start if kept else floor, kept=kept, onto=run.base)
    return task


def _continues(task: Task, start: str, floor: str) -> bool:
    return task.origin == floor and any(patch.end == start for patch in task.patches)


def _convert_update(task: Task, record: _Record) -> str:
    """Make an update a task whose work is its follow-ups, and return the commit from which those started."""
    task.is_update = True
    if not task.history and task.combined in ("yes", None):  # nothing has shown it
        task.dropped_by = task.dropped_by or "file"
    if task.dropped_by == "file":
        task.combined = "dropped"

    settlements = (each.commit for each in task.history if states.has_result(each) and not each.follow_up_count)
    start: str = next(settlements, record["sent"])
    task.origin = start if task.follow_ups else task.origin
    return start if task.follow_ups else task.commit


def _patches(task: Task, origin: str, onto: str) -> list[Patch]:
    """Return a patch for each request, unless a merge has put other tasks' work between them."""
    count = max(0, len(task.follow_ups) - (task.state in UNFINISHED))
    answers = [each for each in task.history if states.has_result(each) and each.commit]
    ends = {each.follow_up_count: each.commit for each in answers}
    is_straight = not (task.resolution or task.is_update) and len(ends) == len(answers) == count + 1
    if not (is_straight and answers[-1].commit == task.commit and not task.kept):
        return [Patch(origin, task.commit, onto, count)]

    starts = [origin, *ends.values()]
    return [Patch(start, end, onto, at) for start, (at, end) in zip(starts, ends.items(), strict=False)]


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
    if not (is_doubtful and has_result) or task.verifies or task.dropped_by or "tests" in taken_over:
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
        if run.state == "finished" and task.is_listed:
            task.waived = verdicts.form(n)
        if not (verifier := record.get("verifier")):
            continue

        is_followed_up = bool(task.follow_ups) or "verdict" in record["taken_over"]
        is_lacking = tasks[verifier].unverified == "left-out"
        if not (is_followed_up or is_lacking):
            tasks[verifier].subjects[n] = verdicts.form(n)

        is_closed_by_repair = record["verified"] in ("repaired", "doubt")
        if is_closed_by_repair or (is_followed_up and record["is_gap_closed"]):
            evidence.closed_gaps.append((verifier, n))


def _keep_answers(tasks: dict[int, Task], old: dict[int, _Record]) -> None:
    """Keep an admission withdrawn, and an undone step answered for, if a follow-up has done that."""
    for n, record in old.items():
        if "unfinished" in record.get("taken_over", ()):
            tasks[n].left = ""
        if record.get("restores"):
            remover = old[record["continues"]]["undone_by"]
            tasks[n].answers_for.append(f"undone:{remover}")
