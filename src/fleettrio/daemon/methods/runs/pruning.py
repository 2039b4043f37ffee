"""The runs among the results of `prune`."""

import trio

from fleettrio.daemon.methods.runs.runners import Runners
from fleettrio.errors import FleetTrioError
from fleettrio.runs.host.store import RunStore
from fleettrio.runs.host.upkeep import describe_remains
from fleettrio.schema import Orphan, Prune


async def prune_runs(runners: Runners, params: Prune) -> list[Orphan]:
    """Prune the runs of a project, or all. A damaged one may be of any project."""
    runs = await trio.to_thread.run_sync(runners.summaries)
    chosen = (run for run in runs if not params.project or run.project in ("", params.project))
    return [await prune_run(runners, run.id, remove=params.take) for run in chosen]


async def prune_run(runners: Runners, run_id: str, *, remove: bool, is_named: bool = False) -> Orphan:
    """Describe a run. With `remove`, delete it unless it is still needed."""
    folder = runners.folder / run_id
    orphan = Orphan("run", str(folder), "")
    try:
        if damage := await runners.halt_if_damaged(run_id):
            orphan.detail = f"{damage}; {damage.hint}"
        else:
            orphan.detail = await trio.to_thread.run_sync(describe_remains, RunStore(folder))
            orphan.gone = remove and await runners.remove(run_id, is_named=is_named)
    except (OSError, FleetTrioError) as error:
        orphan.detail = str(error)
    return orphan
