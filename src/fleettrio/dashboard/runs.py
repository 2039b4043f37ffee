"""Read and change runs. The page names a run as `ID@HOST`, and one of its tasks as `ID@HOST/N`."""

from __future__ import annotations

import re
from typing import Literal

from msgspec.structs import replace

from fleettrio.client.connection import CallFailed, Client
from fleettrio.errors import USAGE
from fleettrio.schema.attention import Attention, ShowAttention
from fleettrio.schema.base import Done
from fleettrio.schema.runs import MAX_TASKS, ChangeTask, ListRuns, OneTask, Runs, RunView, ShowRun

__all__ = ("change_task", "read_diff", "read_run", "read_runs")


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
    view.tasks = [replace(task, answer=None) for task in view.tasks]
    return {"run": view, "run_task": client.call("run.task", named) if named.n else None}


def read_diff(client: Client, reference: str) -> object:
    return client.call("run.diff", _parse(reference))


def change_task(
    client: Client, reference: str, action: Literal["again", "drop", "accept"], text: str = "", key: str = ""
) -> Done:
    """Follow up on a task, drop it or accept it, and say what has happened."""
    named = _parse(reference)
    if not named.n:  # which would accept all
        raise CallFailed("this link names no task", hint="choose one of the run's", reason="usage", exit_code=USAGE)
    done: Done = client.call("run.change", ChangeTask(named.host, named.run, named.n, action, text, key))
    return done


def _parse(reference: str) -> OneTask:
    if not (match := re.fullmatch(r"([^@/]+)@([^@/]+)(?:/([0-9]{1,9}))?", reference)):
        raise CallFailed("this link names no run", hint="choose one under Runs", reason="usage", exit_code=USAGE)
    return OneTask(match[2], match[1], int(match[3] or 0))
