"""Describe a run for the record that its clone keeps."""

import itertools
from collections.abc import Iterator

import msgspec

from fleettrio.runs.host.store import RunStore
from fleettrio.runs.host.verdicts import open_gaps
from fleettrio.runs.host.views import summary
from fleettrio.runs.model import states
from fleettrio.runs.model.decisions import open_matters
from fleettrio.runs.model.graph import Graph
from fleettrio.runs.model.prompts import REST
from fleettrio.runs.model.records import SUCCEEDED, Run, Task
from fleettrio.runs.model.verification import gaps_of
from fleettrio.runs.model.verification_prompts import describe_gaps
from fleettrio.runs.reading.equal_items import context_of
from fleettrio.schema.runs import Part, RunResults


def page(store: RunStore, host: str, first: int, room: int) -> RunResults:
    """Return the run with the parts from `first` that fit in `room` bytes, and at least one."""
    with store.transaction(writes=False):
        run = store.run()
        graph = store.graph()
        results = RunResults(
            summary=summary(store, host),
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
            head=next((graph[n].sent for n in reversed(run.updates) if graph[n].combined == "yes"), run.base),
            omitted=run.done_before if first <= 1 else [],
            parts=[],
        )
        room -= len(msgspec.msgpack.encode(results)) + 16
        for at, part in itertools.islice(enumerate(_parts(store, run, graph), 1), max(first - 1, 0), None):
            room -= len(msgspec.msgpack.encode(part))
            if room < 0 and results.parts:
                results.next = at
                break
            results.parts.append(part)
    return results


def _parts(store: RunStore, run: Run, graph: Graph) -> Iterator[Part]:
    last: dict[int, int] = {}
    positions = itertools.count()
    for task in (store.task(node.n) for node in graph):
        if task.verifies or (task.sent and (task.dropped_by or not task.follow_ups)):
            continue
        key = "" if task.sent else graph[graph.family(task.n)[0]].key
        added = run.left_before.get(key, "")
        parts = _parts_of(task, key)
        parts[-1].left = "\n".join(filter(None, (parts[-1].left, open_gaps(store, task))))
        if task.verified == "repaired" and not task.dropped_by:  # HEAD may get the task without its repair
            repair = store.task(task.verifier)
            gaps = [describe_gaps(gaps_of(repair, [task.n]))]
            parts.append(
                Part(n=task.n, key=key, state="succeeded", origin=repair.origin, commit=repair.commit, follow_ups=gaps)
            )
        for part in parts:
            part.context = context_of(task.text.removesuffix(added))
            part.is_rest = added.startswith(REST)
            part.after = [last[n] for n in ([task.n] if task.n in last else task.after)]
            part.final = (
                ((task.combined == "yes" or task.verified == "repaired") and run.combined.commit)
                or task.commit
                or part.commit
            )
            if task.is_erased:
                part.follow_ups.clear()
            last[task.n] = next(positions)
            yield part


def _parts_of(task: Task, key: str) -> list[Part]:
    """Return a part for each commit that has answered a request, and one for the requests that none has."""
    matters = open_matters(task)
    if task.dropped_by:
        has_changes = task.commit and task.changes.files
        part = Part(n=task.n, key=key, state="dropped" if task.dropped_by == "review" else "removed")
        return [msgspec.structs.replace(part, origin=task.origin, commit=task.commit) if has_changes else part]
    texts = [*task.follow_ups.values()]
    attempts = (each for each in task.history if states.has_result(each) and each.commit and not each.is_settlement)
    commits = {each.follow_up_count: each.commit for each in attempts}
    has_work = task.commit and (task.files or task.state in SUCCEEDED) and "undone" not in matters
    parts: list[Part] = []
    origin = next((each.origin for each in (*task.earlier, task) if each.origin), None)
    if task.sent:  # only its follow-ups are work that an item could lose
        origin = next(
            (each.commit for each in task.history if states.has_result(each) and not each.follow_up_count), task.sent
        )
    elif not commits:  # 0.5.0 stored none
        commits = {len(texts): task.commit}
    answered = 0
    for count, commit in sorted(commits.items()) if has_work else ():
        part = Part(n=task.n, key=key, state="open", origin=origin, commit=commit, follow_ups=texts[answered:count])
        part.state = "succeeded" if task.state in SUCCEEDED or task.combined == "yes" else "open"
        parts.append(part)
        origin, answered = commit, count
    if not parts or texts[answered:]:
        parts.append(Part(n=task.n, key=key, state="open", follow_ups=texts[answered:]))
        parts[-1].state = "no-change" if task.state == "no-change" else "open"
    parts[-1].left = task.left if "unfinished" in matters else ""
    parts[-1].failure = task.last_failure
    return parts
