"""Check at the start of a run that its boundary can be what the operator expects."""

import os
from collections.abc import Mapping, Sequence

from fleettrio.config.boundary import boundary_of, require_boundary
from fleettrio.config.paths import Paths
from fleettrio.errors import USAGE, ConfigError
from fleettrio.runs.host.store import RunStore
from fleettrio.runs.model.records import Run, RunError
from fleettrio.runs.model.rights import is_confined
from fleettrio.schema.runs import RunProfile


def check_boundary(run: Run, profiles: Sequence[RunProfile]) -> None:
    """Refuse a run that needs a boundary on a host that can have none."""
    has_commands = (run.options.setup or run.options.check or run.extra.teardown) and not run.options.skip_permissions
    if any(is_confined(run, each.name) or (has_commands and not each.has_sandbox) for each in profiles):
        try:
            require_boundary()
        except ConfigError as error:
            raise RunError("no-boundary", str(error)) from None


def check_paths(run: Run, given: Mapping[str, object]) -> None:
    """Refuse a `given` path that does not exist, because the boundary can allow only what does."""
    for option in given.keys() & {"read", "write"}:
        for path in getattr(run.extra, option):
            if not os.path.exists(real := os.path.expanduser(path)):
                hint = "correct the path, create it there, or give the folder that contains it"
                raise RunError("usage", f"--{option} names {real}, which does not exist on the host", hint, USAGE)


def exposed_state(store: RunStore, paths: Paths) -> str:
    """Return fleettrio's state folder if the run has a boundary that cannot hide it. Blocks briefly."""
    run = store.run()
    if run.options.skip_permissions:
        return ""
    try:
        boundary = boundary_of(store.folder / "checkouts/all", paths, os.environ, run.extra.read, run.extra.write)
    except ConfigError:  # the runner reports that
        return ""
    return "" if boundary.hides(paths.state_dir) else str(paths.state_dir)
