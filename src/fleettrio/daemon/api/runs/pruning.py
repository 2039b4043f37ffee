"""The runs among the results of `prune`."""

from __future__ import annotations

import trio

from fleettrio.daemon.api.runs.runners import Runners
from fleettrio.errors import FleetTrioError
from fleettrio.runs.host.store import RunStore, run_folders
from fleettrio.runs.host.upkeep import describe, unsaved_work
from fleettrio.schema import Orphan

__all__ = ("prune_runs",)


async def prune_runs(runners: Runners, remove: bool) -> list[Orphan]:
    """List the runs. With `remove`, delete those that have nothing left to fetch."""
    found = []
    for folder in await trio.to_thread.run_sync(run_folders, runners.folder):
        orphan = Orphan("run", str(folder), "")
        try:
            if damage := await runners.halt_if_damaged(folder.name):
                orphan.detail = f"{damage}; {damage.hint}"
            else:
                run = await trio.to_thread.run_sync(RunStore(folder).run)
                unsaved = await trio.to_thread.run_sync(unsaved_work, folder)
                orphan.detail = describe(run) + f"; {unsaved}" * bool(unsaved)
                orphan.gone = remove and await runners.remove(folder.name)
        except (OSError, FleetTrioError) as error:
            orphan.detail = str(error)
        found.append(orphan)
    return found
