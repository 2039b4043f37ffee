"""Continue a finished task, without I/O: for the operator's follow-up, or for a settlement.

A *settlement* merges a task that was left out with the combined work. The task's earlier result stays in
`Task.earlier`, and returns if the settlement fails, or has merged a task that is then dropped.
"""

from collections.abc import Callable

from fleettrio.runs.model import states
from fleettrio.runs.model.graph import Graph
from fleettrio.runs.model.prompts import problem_of
from fleettrio.runs.model.records import SUCCEEDED, Task

LEFT_OUT = ("conflict", "breaks-check")


def resume(task: Task, graph: Graph) -> None:
    """Queue a task again, to continue from its commit."""
    task.earlier_answer = task.answer or task.earlier_answer
    task.earlier_problem = problem_of(task)
    task.last_failure = ""
    states.end_takeover(task)
    task.start = task.commit
    if task.combined in LEFT_OUT:
        task.needs_merge = task.combined
    elif task.sent and not task.contains:  # an agent gets an update only together with the tasks
        task.needs_merge = "conflict"
    forget_unwanted_start(task, graph)
    failure = task.reason if task.state == "failed" else ""
    states.requeue(task)
    task.earlier_failure = failure


def forget_unwanted_start(task: Task, graph: Graph) -> None:
    """Have a task start afresh if its commit has work that was dropped or undone."""
    if any(graph[n].dropped_by or not graph[n].commit for n in task.contains):
        task.start = ""
        task.own_start = None


def begin_settlement(task: Task, graph: Graph) -> None:
    task.earlier.append(task.result())
    task.settled_for.append(task.combined or "")
    resume(task, graph)
    task.is_settling = True


def end_settlement(task: Task) -> None:
    """Accept the result of a settlement whose task has finished, or restore the earlier one."""
    earlier = task.earlier[-1]
    task.is_settling = False
    task.needs_merge = ""
    task.settlement = task.answer if task.answer and task.attempt.is_settlement else ""
    if task.state in SUCCEEDED and task.commit != earlier.commit:
        task.is_settled = True
        task.answer = earlier.answer
        return
    if task.state == "cancelled" and not task.repairs:  # it has not had its chance
        del task.settled_for[-1:]
    task.restore("settlement")
    task.combined = "dropped" if task.dropped_by else earlier.combined


def shed_unwanted_work(task: Task, is_unwanted: Callable[[dict[int, str]], bool]) -> bool:
    """Undo the merges that have brought in unwanted work. Return whether that has also undone a follow-up."""
    follow_ups = len(task.follow_ups)
    while task.earlier and is_unwanted(task.contains):
        follow_ups = task.earlier[-1].follow_up_count
        task.restore("undone")
        task.settled_for = []
        task.combined = None
    return follow_ups != len(task.follow_ups)
