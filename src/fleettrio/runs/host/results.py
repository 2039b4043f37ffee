"""Describe a run for the record that its clone keeps."""

import itertools
from collections.abc import Iterator

import msgspec

from fleettrio.runs.host.carried_gaps import gap_tests
from fleettrio.runs.host.store import RunStore
from fleettrio.runs.host.verdicts import describe_undecided_gaps, undecided_gaps
from fleettrio.runs.host.views import summary_of
from fleettrio.runs.model.judge import Judgement
from fleettrio.runs.model.patches import Patch
from fleettrio.runs.model.prompts import REST
from fleettrio.runs.model.records import SUCCEEDED, Evidence, Run, Task
from fleettrio.runs.model.verification import gaps_of
from fleettrio.runs.model.verification_prompts import describe_gaps
from fleettrio.runs.reading.equal_items import context_of
from fleettrio.schema.runs import Part, RunResults

_UNDONE = "All of it: a later task has removed its work."


def page(store: RunStore, host: str, first: int, room: int) -> RunResults:
    """Return the run with the parts from `first` that fit in `room` bytes, and at least one."""
    with store.transaction(writes=False):
        judgement = store.judgement()
        run = judgement.case.run
        results = RunResults(
            summary=summary_of(store, judgement, host),
            revision=run.revision,
            stem=run.stem,
            source=run.source,
            folder=run.folder,
            plan=run.plan,
            list_keys=run.list_keys if first <= 1 else [],
            cwd=run.cwd,
            format=run.format,
            in_order=run.in_order,
            profiles=[] if run.has_default_agents else run.team,
            options=run.options,
            extra=run.extra,
            head=run.head,
            omitted=run.done_before if first <= 1 else [],
            parts=[],
            reader=run.reader,
        )
        room -= len(msgspec.msgpack.encode(results)) + 16
        for at, part in itertools.islice(enumerate(_parts(store, judgement), 1), max(first - 1, 0), None):
            room -= len(msgspec.msgpack.encode(part))
            if room < 0 and results.parts:
                results.next = at
                break
            results.parts.append(part)
    return results


def _parts(store: RunStore, judgement: Judgement) -> Iterator[Part]:
    run, graph, _, _ = judgement.case
    last: dict[int, int] = {}
    positions = itertools.count()
    for task in (store.task(node.n) for node in graph if not node.is_own):
        if not task.is_listed:
            continue

        step = graph[graph.family(task.n)[0]]
        key = "" if step.is_update else step.key
        added = run.left_before.get(key, "")
        for part in _parts_of(store, judgement, task):
            part.key = key
            part.context = context_of(task.text.removesuffix(added))
            part.is_rest = added.startswith(REST)
            part.after = [last[n] for n in ([task.n] if task.n in last else task.after)]
            if task.is_erased:
                part.follow_ups.clear()
            last[task.n] = next(positions)
            yield part


def _parts_of(store: RunStore, judgement: Judgement, task: Task) -> list[Part]:
    """Return a part for each patch, one for the requests that none has answered, and one for each repair."""
    run, _, evidence, verdicts = judgement.case
    if task.dropped_by:
        part = Part(n=task.n, key="", state="dropped" if task.dropped_by == "review" else "removed")
        if task.commit and task.changes.files:
            part.origin, part.commit, part.final = task.origin, task.commit, task.commit
        return [part]

    parts = _requests_of(run, task, judgement.kinds(task.n))
    left = [describe_undecided_gaps(store, judgement, task.n)]
    if "unfinished" in judgement.kinds(task.n):
        left = [task.left, evidence.admissions.get(task.n, ""), *left]
    if "undone" in judgement.kinds(task.n):
        left = [_UNDONE, *left]
    parts[-1].left = "\n".join(filter(None, left))
    parts[-1].gaps = [gap_tests(store, each, task.n) for each in undecided_gaps(store, judgement, task.n)]
    parts[-1].failure = task.last_failure

    if task.is_settled and task.n in evidence.commits and evidence.tip == run.combined.commit:
        parts.append(_settled_part(run, evidence, task.n))  # HEAD may get the task's own branch, which lacks that

    for repair in (store.task(node.n) for node in verdicts.repairs(task.n)):  # HEAD may get the task without it
        for patch in repair.patches:
            parts.append(_part(run, repair, patch, task.n, [describe_gaps(gaps_of(repair, [task.n]))]))
    return parts


def _requests_of(run: Run, task: Task, open_kinds: list[str]) -> list[Part]:
    texts = [*task.follow_ups.values()]
    parts = []
    answered = 0
    for patch in task.patches:
        parts.append(_part(run, task, patch, task.n, texts[answered : patch.follow_up_count]))
        answered = patch.follow_up_count

    is_failure_accepted = task.state in SUCCEEDED and "unfinished" not in open_kinds
    if not parts or (texts[answered:] and not is_failure_accepted):
        parts.append(Part(n=task.n, key="", state="open", follow_ups=texts[answered:]))
        parts[-1].state = "no-change" if task.state == "no-change" else "open"
    return parts


def _settled_part(run: Run, evidence: Evidence, n: int) -> Part:
    """Return a task's commit in the series."""
    commits = [run.head, *evidence.commits.values()]
    commit = evidence.commits[n]
    parent = commits[commits.index(commit) - 1]
    return Part(n=n, key="", state="succeeded", origin=parent, commit=commit, final=evidence.tip, carriers=[commit])


def _part(run: Run, task: Task, patch: Patch, n: int, follow_ups: list[str]) -> Part:
    is_present = task.combined == "yes" or (task.state == "no-change" and not task.combined)
    is_combined = is_present and patch.fate != "reverted"
    has_passed = task.state in (*SUCCEEDED, "no-change") or task.combined == "yes"
    return Part(
        n=n,
        key="",
        state="succeeded" if has_passed else "open",
        origin=patch.start,
        commit=patch.end,
        final=(run.combined.commit if is_combined else None) or task.patches[-1].end,
        carriers=patch.carriers,
        follow_ups=follow_ups,
    )
