"""`backup` and `restore`, and the repair that `doctor --fix store` runs."""

from __future__ import annotations

import contextlib
import os
import pathlib

import click

from fleettrio._util.locks import lock_holder
from fleettrio._util.wallclock import WallClock
from fleettrio.cli.common.operator import require_operator
from fleettrio.cli.common.output import echo
from fleettrio.config.paths import Paths, resolve_paths
from fleettrio.daemon.store import backup as backups
from fleettrio.daemon.store.health import StoreHealth
from fleettrio.daemon.store.integrity import check_store
from fleettrio.daemon.store.repair import repair
from fleettrio.daemon.store.snapshot import pending_work
from fleettrio.errors import FleetTrioError, StoreError
from fleettrio.identity.keys import HostKeyFile, read_host_key

__all__ = ("backup", "fix_store", "restore")

_IN_DOUBT = "older messages to agents may have been delivered already, so they end as unconfirmed instead"


@click.command(epilog="\b\nExample:\n  fleettrio backup ~/backups/fleettrio-$(date +%F).db")
@click.argument("file", type=click.Path(dir_okay=False, path_type=pathlib.Path))
@click.option("--force", is_flag=True, help="Overwrite FILE if it exists.")
def backup(file: pathlib.Path, force: bool) -> int:
    """Copy this host's store to FILE.

    The daemon can keep running. The copy is verified, and holds the agents, messages and claims, but not the keys,
    settings or attached files.
    """
    paths, key = _this_host()
    target = file.resolve()
    if not paths.store.exists():
        raise FleetTrioError(f"there is no store at {paths.store}", hint="the first `fleettrio up` creates it")
    if target.parent == paths.store.parent.resolve() and target.name.startswith(paths.store.name):
        raise FleetTrioError(f"{file} is reserved for the store's own files", hint="choose another folder or name")
    if target.exists() and not (force and target.is_file()):
        raise FleetTrioError(f"{file} exists", hint="choose another name, or overwrite a regular file with --force")
    backups.back_up(paths.store, target, key.host)
    echo(f"backed up the store of {key.host} to {target} ({target.stat().st_size / 2**20:.1f} MiB)")
    return 0


@click.command(epilog="\b\nExample:\n  fleettrio down && fleettrio restore backup.db && fleettrio up")
@click.argument("file", type=click.Path(dir_okay=False, path_type=pathlib.Path))
def restore(file: pathlib.Path) -> int:
    """Replace this host's store with the backup in FILE.

    Stop the daemon first. The present store is kept under another name. Messages that were sent before the restore
    may have been delivered already, so they are never injected: they end as unconfirmed, and pull clients get them
    marked as repeats. To downgrade, restore the copy store.db.vN and then install the older release.
    """
    paths, key = _this_host()
    source = file.resolve()
    if not source.is_file():
        raise FleetTrioError(f"there is no file {file}", hint="name a file that `fleettrio backup` wrote")
    _require_stopped(paths)
    kept = backups.restore(paths.store, source, key.host, key.solo)
    echo(f"restored the store of {key.host} from {source}")
    _print_outcome(paths, kept, is_in_doubt=True)
    return 0


def fix_store() -> int:
    """Repair the store if it is damaged, and close its incidents."""
    paths, key = _this_host()
    try:
        check_store(paths.store)
    except StoreError as error:
        if error.reason != "corrupt":
            raise
        _require_stopped(paths)
        repaired = repair(paths.store, key.host, WallClock().wall())
        echo("rebuilt the store from its readable rows; messages without a body will fail")
        _print_outcome(paths, repaired.damaged_file, is_in_doubt=repaired.lost_state)
    else:
        StoreHealth(paths.store).clear()
        echo("the store is intact, and its earlier problems are no longer reported")
    return 0


def _this_host() -> tuple[Paths, HostKeyFile]:
    """Return the paths and the host key, after checking that the caller is the operator."""
    paths = resolve_paths(os.environ)
    require_operator(paths)
    key = read_host_key(paths)
    if key is None:
        hint = "for a new host, run `fleettrio up`; to recover one, copy its keys folder back first"
        raise FleetTrioError(f"there is no host key in {paths.keys_dir}", hint=hint)
    return paths, key


def _require_stopped(paths: Paths) -> None:
    if lock_holder(paths.store) is not None:
        raise StoreError("the daemon is using the store", reason="locked", hint="run `fleettrio down` first")


def _print_outcome(paths: Paths, previous: pathlib.Path | None, *, is_in_doubt: bool) -> None:
    with contextlib.suppress(StoreError):  # an old backup has to be migrated first
        work = pending_work(paths.store)
        echo(f"  agents: {len(work.agents)}; queued messages: {sum(count for _, count in work.queued)}")
    if previous:
        echo(f"  the previous store is now {previous}", indent="  ")
    if is_in_doubt:
        echo(f"  {_IN_DOUBT}", indent="  ")
    echo("next: fleettrio up")
