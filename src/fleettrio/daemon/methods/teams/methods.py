"""Assemble the package's handlers."""

from fleettrio.config.paths import Paths
from fleettrio.daemon.agents.spawning import LaunchRunner
from fleettrio.daemon.methods.messages.heads import Heads
from fleettrio.daemon.methods.teams.keeping import KeepMethods
from fleettrio.daemon.methods.teams.members import MemberMethods
from fleettrio.daemon.methods.teams.places import PlaceMethods
from fleettrio.daemon.methods.teams.projects import ProjectMethods
from fleettrio.daemon.methods.teams.work import WorkMethods
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.socket.host_calls import HostCalls
from fleettrio.daemon.socket.service import Handler


def team_methods(
    paths: Paths, executor: Executor, calls: HostCalls, launches: LaunchRunner, heads: Heads
) -> dict[str, Handler]:
    """Serve the host calls, and return the socket methods."""
    return {
        **MemberMethods(executor, calls, launches.launcher, heads).methods(),
        **ProjectMethods(executor, calls, launches, paths.packs_dir / "in").methods(),
        **WorkMethods(executor, calls, launches, paths).methods(),
        **KeepMethods(executor, calls, launches).methods(),
        **PlaceMethods(executor, calls, paths).methods(),
    }
