"""Queue the verifiers of the combined work, and then their repairs, one at a time so that those cannot conflict."""

import math
from collections import Counter
from collections.abc import Iterable

from fleettrio._util.answers import shorten
from fleettrio.runs.host.consequences import changing_tasks
from fleettrio.runs.host.edits import cancel
from fleettrio.runs.host.store import RunStore
from fleettrio.runs.model import states
from fleettrio.runs.model.graph import Graph
from fleettrio.runs.model.records import UNFINISHED, Footing, Run, Task
from fleettrio.runs.model.verification import Verdicts, answered_count, obstacle_of, ready_verifiers
from fleettrio.runs.model.verification_prompts import gaps_prompt, verifier_prompt
from fleettrio.runs.reading.task_file import CONTEXT
from fleettrio.runs.wording.status import task_list

_GROUP = 8


def queue_verification(store: RunStore) -> bool:
    """Queue the next repair, or else all verifiers that are due. Return False if there is nothing to wait for."""
    with changing_tasks(store) as run:
        if not run.verifiers or run.combined_revision != run.revision or store.numbers(*UNFINISHED):
            return False
        graph = store.graph()
        verdicts = Verdicts(run, graph, store.evidence())
        if not any(
            _queue_repair(store, run, graph, verdicts, task) for task in store.tasks("verified") if task.repairs
        ):
            _queue_verifiers(store, run, graph, verdicts)
        return bool(store.numbers("queued"))


def end_verification(store: RunStore, reason: str) -> None:
    """Cancel the verifiers and the repairs, including those that await their turn."""
    with changing_tasks(store):
        for task in store.tasks(*UNFINISHED, "verified"):
            if task.verifies and not task.is_cancelled:
                cancel(task)
                task.unverified = reason if task.is_verifying else ""
                store.put(task)


def _queue_verifiers(store: RunStore, run: Run, graph: Graph, verdicts: Verdicts) -> None:
    """Queue a verifier for each group of the tasks that have had none in their present form."""
    if obstacle_of(run):
        return

    due = [node.n for node in graph if verdicts.needs_verdict(node) and not (node.is_erased or verdicts.latest(node.n))]
    combined = [node for node in graph if node.combined == "yes" and not (node.is_own or node.continues)]
    count = math.ceil(len(due) / _GROUP)
    for at in range(count):
        numbers = due[len(due) * at // count : len(due) * (at + 1) // count]
        nearest = sorted(combined, key=lambda node: abs(node.n - numbers[-1]))
        others = [node.title for node in nearest if node.n not in numbers]
        written = _written(map(store.task, numbers))

        n = store.next_own_number()
        verification = Task(
            n=n,
            key=f"verification:{n}",
            title=f"Verify {task_list(numbers)}",
            text=verifier_prompt(run.head, numbers, _texts(store, verdicts, numbers), others),
            footing=Footing(origin=run.head, start=run.head, onto=run.head),
            verifies=numbers,
            subjects={each: verdicts.form(each) for each in numbers},
            is_verifying=True,
            verified_commit=run.combined.commit or run.head,
            costs={profile: written[profile] for profile in ready_verifiers(run)},
        )
        store.put(verification)


def _queue_repair(store: RunStore, run: Run, graph: Graph, verdicts: Verdicts, repair: Task) -> bool:
    """Turn a verification into its repair, or return False if it can have none."""
    # A task that has changed since gets its own verifier.
    numbers = [n for n in repair.repairs if graph[n].is_present and repair.subjects.get(n) == verdicts.form(n)]
    if run.is_stopped or not (numbers and run.extra.verify):
        repair.state = "cancelled"
        store.put(repair)
        return False

    states.requeue(repair)
    repair.repairs = numbers
    repair.after = [member.n for n in numbers for member in verdicts.members(n)]
    subject = f'"{shorten(graph[numbers[0]].title, 150)}"' if len(numbers) == 1 else task_list(numbers)
    repair.title = f"Close the gaps in {subject}"

    gaps = [claim for claim in repair.claims if claim.is_beside or (claim.is_shown and claim.n in numbers)]
    repair.text = gaps_prompt(gaps, repair.output, _texts(store, verdicts, sorted({claim.n for claim in gaps})))
    written = _written(map(store.task, numbers))
    repair.costs = {profile: -written[profile] for profile in run.team}
    store.put(repair)
    return True


def _written(tasks: Iterable[Task]) -> Counter[str]:
    """Estimate how many lines each profile has written."""
    written = Counter[str]()
    for task in tasks:
        authors = {each.profile for each in task.history if each.commit and not each.is_settlement}
        written.update(dict.fromkeys(authors, 1 + task.changes.insertions))
    return written


def _texts(store: RunStore, verdicts: Verdicts, numbers: Iterable[int]) -> str:
    """Return each task's text with its follow-ups. A context that several have comes once."""
    first_with: dict[str, int] = {}
    texts = []
    for task in map(store.task, numbers):
        own, _, context = task.text.partition(CONTEXT)
        first = first_with.setdefault(context, task.n)
        text = f"{own}\n\nIts context is that of task {first}." if context and first != task.n else task.text
        texts.append(f"=== Task {task.n} ===\n{text}")
        for member in verdicts.members(task.n):
            asked = [*member.follow_ups.values()][: answered_count(member)]
            texts += (f"The operator has since asked for this, which takes precedence:\n{each}" for each in asked)
    return "\n\n".join((*texts, "=== End of the tasks ==="))
