"""Find a project's run and its host.

A repository records the runs that were started from it, so that an offline host cannot make an older one seem newest.
"""

import contextlib
import secrets
from collections.abc import Callable, Iterable

import msgspec

from fleettrio._util.files import locked, write_atomic
from fleettrio._util.phrases import name_list
from fleettrio._util.transfers import Call, FileError
from fleettrio.client.errors import CallFailed
from fleettrio.errors import FAILED
from fleettrio.git.projects.packs import first_commit
from fleettrio.git.projects.pieces import is_transient, persist
from fleettrio.git.scratch_repository import ScratchRepository
from fleettrio.runs.host.views import UNREADABLE
from fleettrio.runs.laptop.saved_reviews import discard_review
from fleettrio.runs.model.records import now_ms
from fleettrio.schema.runs import Combined, ListRuns, RunSummary, RunView, ShowRun

_FILE = "fleettrio-runs.json"
_MAX_KNOWN = 200


class KnownRun(msgspec.Struct):
    """A run that was started from this repository."""

    id: str
    name: str
    host: str
    base: str
    source: str = ""
    """As in `RunRequest`, unless 0.5.0 wrote the record."""


def known_runs(repo: ScratchRepository) -> list[KnownRun]:
    """Return the recorded runs, beginning with the one that was last started or updated."""
    try:
        return msgspec.json.decode((repo.common_dir / _FILE).read_bytes(), type=list[KnownRun])
    except OSError, ValueError:
        return []


def matching_runs(repo: ScratchRepository, address: str) -> list[KnownRun]:
    """Return those of `known_runs` that match `[NAME][@HOST]`."""
    name, _, host = address.partition("@")
    return [run for run in known_runs(repo) if name in ("", run.name) and host in ("", run.host)]


def remember(repo: ScratchRepository, run: KnownRun) -> None:
    _replace(repo, run.id, [run])


def forget(repo: ScratchRepository, run_id: str) -> None:
    _replace(repo, run_id, [])
    discard_review(repo, run_id)


def _replace(repo: ScratchRepository, run_id: str, new: list[KnownRun]) -> None:
    path = repo.common_dir / _FILE
    with contextlib.suppress(OSError), locked(repo.common_dir):  # without a record, the hosts are asked
        runs = [*new, *(run for run in known_runs(repo) if run.id != run_id)][:_MAX_KNOWN]
        write_atomic(path, msgspec.json.encode(runs), path.with_suffix(f".{secrets.token_hex(4)}"), replace=True)


def find_run(
    call: Call, repo: ScratchRepository | None, address: str, hosts: Iterable[str], warn: Callable[[str], object]
) -> RunSummary:
    """Return the newest run on `hosts` that matches `[NAME][@HOST]`. Without `repo`, it may be of any one project."""
    name, _, host = address.partition("@")
    recorded = _first_existing(call, repo, matching_runs(repo, address), warn) if repo else None
    if recorded and name:
        return recorded
    project = first_commit(repo) if repo and repo.head else ""
    runs, unreached = _ask_hosts(call, host, hosts, project)
    for each, problem in unreached.items():
        if is_transient(problem) and not recorded and not any(name in ("", run.name) for run in runs):
            runs += _list(lambda method, params: persist(call, method, params), each, project)
        else:
            warn(f"{each} may have a newer run, but cannot be asked: {problem}")
    older = {run.id for run in known_runs(repo)} if repo and recorded else set()
    found = [*filter(None, [recorded]), *(run for run in runs if name in ("", run.name) and run.id not in older)]
    if not found:
        text = "this project has no run" if repo else "there is no run"
        if name:
            text += f" named {name}"
        hint = f"the runs are: {name_list({run.name for run in runs})}" if runs else "start one: fleettrio run FILE"
        raise FileError(text, reason="no-such-run", hint=hint, exit_code=FAILED)
    if name and len(found) > 1:
        places = name_list([f"{run.project_name} on {run.host}" for run in found])
        hint = f"run this command in the project's repository, and name the run as {name}@HOST"
        raise FileError(f"several runs are named {name}: {places}", reason="ambiguous", hint=hint)
    return max(found, key=lambda run: run.created_at)


def _ask_hosts(
    call: Call, host: str, hosts: Iterable[str], project: str
) -> tuple[list[RunSummary], dict[str, CallFailed]]:
    """Return the runs on `host`, or else on all `hosts`, and the error of each host that has not answered."""
    runs: list[RunSummary] = []
    unreached: dict[str, CallFailed] = {}
    for each in [host] if host else hosts:
        try:
            runs += _list(call, each, project)
        except CallFailed as error:
            if error.reason == "not-a-person" or (host and not is_transient(error)):
                raise
            unreached[each] = error
    return runs, unreached


def _list(call: Call, host: str, project: str) -> list[RunSummary]:
    return [msgspec.structs.replace(run, host=host) for run in call("run.list", ListRuns(host, project)).runs]


def _unreadable(run: KnownRun) -> RunSummary:
    return RunSummary(
        id=run.id,
        name=run.name,
        host=run.host,
        project="",
        project_name="",
        base=run.base,
        state=UNREADABLE,
        reason="store",
        created_at=now_ms(),  # no older run may take its place
        since=0,
        fetched_at=0,
        counts={},
        combined=Combined(),
        exit_code=FAILED,
    )


def _first_existing(
    call: Call, repo: ScratchRepository, runs: list[KnownRun], warn: Callable[[str], object]
) -> RunSummary | None:
    for run in runs:
        try:
            view: RunView = persist(call, "run.show", ShowRun(run.host, run.id, 0))
        except CallFailed as error:
            if error.reason in ("store", "damaged"):  # it can still be stopped
                return _unreadable(run)
            if error.reason not in ("no-such-run", "no-such-host"):
                raise
            warn(f"the run {run.name} is no longer on {run.host}")
            forget(repo, run.id)
        else:
            return msgspec.structs.replace(view.summary, host=run.host)
    return None
