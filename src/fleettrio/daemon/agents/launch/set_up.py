"""Run a profile's `setup` in a new worktree: in the profile's sandbox, and without the agent's token."""

from collections.abc import Mapping

import msgspec
import trio

from fleettrio._util.process_trees import end_tree, tree_mark
from fleettrio._util.shell_commands import Result, Wrapper, run_command
from fleettrio.config.paths import Paths
from fleettrio.config.profiles import Profile
from fleettrio.daemon.agents.launch.errors import LaunchError
from fleettrio.daemon.agents.launch.sandbox import agent_command
from fleettrio.daemon.agents.launch.worktree import Worktree
from fleettrio.errors import FleetTrioError
from fleettrio.ids import Gid

LIMIT_S = 1800.0
_LAST_LINES = 4


async def set_up(spawn_id: Gid, profile: Profile, worktree: Worktree, paths: Paths, env: Mapping[str, str]) -> None:
    """Run the command, and end its processes, also if this is cancelled. Raises `LaunchError`."""

    def run() -> Result:
        shell = msgspec.structs.replace(profile, command=Wrapper().argv)
        argv = agent_command(shell, worktree.cwd, worktree, paths, env)
        wrapper = Wrapper(argv, profile.env | tree_mark(_tree(spawn_id)))
        return run_command(profile.setup, worktree.cwd, wrapper, LIMIT_S, _raise_if_cancelled)

    try:
        result = await trio.to_thread.run_sync(run)
    except (OSError, FleetTrioError) as error:
        raise LaunchError("setup", f"the set-up of profile {profile.name} failed: {error}") from error
    if result.code != 0:
        how = "did not finish" if result.code is None else f"exited with code {result.code}"
        lines = tuple(result.output.splitlines()[-_LAST_LINES:])
        raise LaunchError("setup", f"the set-up of profile {profile.name} {how}", screen=lines)


async def end_set_up(spawn_id: Gid) -> None:
    """End a set-up that has outlived its daemon."""
    await trio.to_thread.run_sync(end_tree, _tree(spawn_id), abandon_on_cancel=True)


def _tree(spawn_id: Gid) -> str:
    return f"set-up {spawn_id}"


def _raise_if_cancelled() -> bool:
    trio.from_thread.check_cancelled()
    return False
