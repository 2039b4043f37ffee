"""The clone's record of its runs' options and results. It outlasts `prune`, and the run on its host."""

import contextlib
import hashlib
import secrets
from pathlib import Path

import msgspec

from fleettrio._util.files import list_names, make_folder, write_atomic
from fleettrio._util.transfers import Call, FileError
from fleettrio.errors import FAILED
from fleettrio.git.scratch_repository import ScratchRepository
from fleettrio.schema.runs import RunResults, ShowRun

_FOLDER = "fleettrio-results"


def local_name(run_id: str) -> str:
    """Return the name of a run's files and refs, in which its host has no say."""
    return f"run-{hashlib.sha256(run_id.encode()).hexdigest()[:16]}"


def fetch_results(call: Call, repo: ScratchRepository, host: str, run_id: str) -> RunResults:
    """Record a run as its host has it now."""
    results: RunResults = call("run.results", ShowRun(host, run_id))
    while results.next:
        page: RunResults = call("run.results", ShowRun(host, run_id, results.next))
        if page.revision != results.revision:
            return fetch_results(call, repo, host, run_id)
        if not page.parts:
            break
        results.parts += page.parts
        results.next = page.next
    if any(not 0 <= earlier < at for at, part in enumerate(results.parts) for earlier in part.after):
        raise FileError(f"{host} sent tasks out of order", reason="malformed", hint="try again", exit_code=FAILED)
    results.summary.host = host
    path = repo.common_dir / _FOLDER / local_name(run_id)
    if results.summary.state not in ("starting", "refused"):
        with contextlib.suppress(PermissionError):  # nothing can be fetched into a read-only clone either
            make_folder(path.parent)
            write_atomic(path, msgspec.json.encode(results), path.with_suffix(f".{secrets.token_hex(4)}"), replace=True)
    return results


def load_results(repo: ScratchRepository, name: str) -> RunResults | None:
    """Return the record with this `local_name`, if there is one."""
    path = repo.common_dir / _FOLDER / name
    try:
        return msgspec.json.decode(path.read_bytes(), type=RunResults)
    except FileNotFoundError:
        return None
    except ValueError as error:
        hint = "delete it, and tick the tasks of that run which you have merged"
        raise FileError(f"the record {path} is damaged: {error}", reason="damaged", hint=hint) from None


def recorded_results(repo: ScratchRepository) -> list[RunResults]:
    """Return all records, oldest first."""
    names = (name for name in list_names(repo.common_dir / _FOLDER) if not Path(name).suffix)
    return sorted(filter(None, (load_results(repo, name) for name in names)), key=lambda each: each.summary.created_at)
