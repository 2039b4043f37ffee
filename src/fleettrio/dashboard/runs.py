"""Read and change runs. The page names a run as `ID@HOST`, and one of its tasks as `ID@HOST/N`."""

import re
from typing import Literal

from msgspec.structs import asdict, replace

from fleettrio.client.connection import CallFailed, Client
from fleettrio.errors import USAGE
from fleettrio.runs.wording.decisions import Decision, lists_of
from fleettrio.runs.wording.remarks import remarks_of
from fleettrio.runs.wording.status import ranges, status_of, verdict_of
from fleettrio.runs.wording.usage import describe_usage, describe_window, total_usage
from fleettrio.runs.wording.verification import coverage_of, describe_verification
from fleettrio.schema.attention import Attention, ShowAttention
from fleettrio.schema.base import Done
from fleettrio.schema.runs import (
    MAX_TASKS,
    MAX_TEXT,
    ChangeTask,
    ListRuns,
    OneRun,
    OneTask,
    Runs,
    RunTask,
    RunView,
    ShowRun,
)


def read_runs(client: Client) -> dict[str, object]:
    """List the runs of this host and of those that it manages, and say why any may be missing."""
    attention: Attention = client.call("attention", ShowAttention())
    found: Runs = client.call("run.list", ListRuns())
    unreached = (item for item in attention.items if item.kind == "unreached")
    missing = {item.host: item.preview for item in unreached if item.reason != "host-silent"}
    for host in sorted(attention.managed - missing.keys()):
        try:
            more: Runs = client.call("run.list", ListRuns(host))
        except CallFailed as error:
            missing[host] = str(error)
        else:
            found.runs += (replace(run, host=host) for run in more.runs)
            found.omitted += more.omitted
    found.runs.sort(key=lambda run: -run.created_at)
    return {"runs": found, "runs_missing": missing}


def read_run(client: Client, reference: str) -> dict[str, object]:
    """Return a run with all its tasks, and the details of the one that `reference` may name."""
    named = _parse(reference)
    view: RunView = client.call("run.show", ShowRun(named.host, named.run))
    for _ in range(MAX_TASKS):  # another host's pages might never end
        if not view.next:
            break
        page: RunView = client.call("run.show", ShowRun(named.host, named.run, view.next))
        view.tasks += page.tasks
        view.next = page.next
    detail = client.call("run.task", named) if named.n else None
    return {"run": _worded_run(view), "run_task": detail and asdict(detail) | {"task": _worded_task(detail.task)}}


def _worded_run(view: RunView) -> dict[str, object]:
    """Add the words of `fleettrio review`, and omit the answers."""
    usage = total_usage(view)
    return asdict(view) | {
        "status": status_of(view),
        "verdict": verdict_of(view),
        "coverage": [*coverage_of(view)],
        "tokens": usage and describe_usage(usage),
        "quota": [{"text": describe_window(window), "resets_at": window.resets_at} for window in view.quota],
        "lists": {heading: [*map(_worded_decision, decisions)] for heading, decisions in lists_of(view).items()},
        "tasks": [_worded_task(replace(task, answer=None)) for task in view.tasks],
    }


def _worded_decision(decision: Decision) -> dict[str, object]:
    return {"tasks": [task.n for task in decision.tasks], "reason": decision.reason, "quote": decision.quote}


def _worded_task(task: RunTask) -> dict[str, object]:
    """The remarks omit the verifier's verdict, which the page shows as a badge."""
    tokens = task.usage and describe_usage(task.usage)
    on_badge = (task.verified, "unverified")
    remarks = (remark for remark in remarks_of(replace(task, verified=None)) if remark not in on_badge)
    words = {"remarks": ", ".join(remarks), "order": ranges(task.after), "tokens": tokens}
    return asdict(task) | words | {"finding": describe_verification(task)}


def stop_run(client: Client, reference: str) -> object:
    named = _parse(reference)
    return client.call("run.stop", OneRun(named.host, named.run))


def read_diff(client: Client, reference: str) -> object:
    return client.call("run.diff", _parse(reference))


def change_task(
    client: Client,
    reference: str,
    action: Literal["again", "drop", "accept"],
    text: str = "",
    key: str = "",
    *,
    dry_run: bool = False,
) -> Done:
    """Follow up on a task, drop it or accept it, and say what has changed or would change."""
    named = _parse(reference)
    if not named.n:  # which would accept all
        raise CallFailed("this link names no task", hint="choose one of the run's", reason="usage", exit_code=USAGE)
    if len(text) > MAX_TEXT:
        problem = f"the follow-up has {len(text):,} characters, but the limit is {MAX_TEXT:,}"
        raise CallFailed(problem, hint="say briefly what to change", reason="too-large", exit_code=USAGE)
    change = ChangeTask(named.host, named.run, named.n, action, text, key, dry_run=dry_run)
    done: Done = client.call("run.change", change)
    return done


def _parse(reference: str) -> OneTask:
    if not (match := re.fullmatch(r"([^@/]+)@([^@/]+)(?:/([0-9]{1,9}))?", reference)):
        raise CallFailed("this link names no run", hint="choose one under Runs", reason="usage", exit_code=USAGE)
    return OneTask(match[2], match[1], int(match[3] or 0))
