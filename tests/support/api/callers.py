"""Callers for tests that call socket methods directly."""

import trio

from fleettrio.daemon.methods.agents.spawn import SpawnMethods
from fleettrio.daemon.socket.auth.callers import Caller
from fleettrio.daemon.socket.host_calls import HostCalls
from fleettrio.daemon.socket.service import Connection
from tests.support.runtime_host import RuntimeHost

CONNECTION = Connection(pid=1, uid=0)


def caller_of(shell: RuntimeHost, name: str) -> Caller:
    return Caller(shell.gid(name), name, name == "human")


def spawn_methods(shell: RuntimeHost) -> SpawnMethods:
    return SpawnMethods(shell.executor, HostCalls(shell.executor), refresh_profiles=trio.lowlevel.checkpoint)
