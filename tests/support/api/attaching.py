"""Fixtures that call `attach` and `detach` on behalf of fake processes."""

import os
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from fleettrio import schema
from fleettrio.config.paths import Paths
from fleettrio.daemon.methods.agents.attach import AttachMethods
from fleettrio.daemon.socket.auth.callers import Caller, CallerRules, Process, TokenUse
from fleettrio.daemon.socket.auth.processes import read_process
from fleettrio.daemon.socket.jsonrpc import CallError
from fleettrio.daemon.socket.service import Connection
from fleettrio.testing.agents.room import TmuxRoom
from fleettrio.transports.environments import Environments
from tests.support.broker_model.session import MemoryBroker
from tests.support.runtime_host import RuntimeHost, running

HARNESS = (
    Process(900_002, 900_001, "", ("CLAUDECODE",)),
    Process(900_001, 900_000),
    Process(900_000, 1, "/dev/pts/900"),
)
"""A command run by a harness (900001) that was started from the operator's shell (900000)."""
OPERATOR = (Process(910_000, 1, "/dev/pts/910"),)


class AttachApi:
    """Calls `attach` and `detach` on behalf of fake processes and tokens."""

    def __init__(self, shell: RuntimeHost, folder: Path) -> None:
        self.shell = shell
        self.seconds = 1_000.0
        uses = TokenUse(lambda: self.seconds)
        self.agents = AttachMethods(shell.executor, uses, Environments(Paths(folder, folder, folder), os.environ))
        roster = shell.gateway.roster
        human = shell.gateway.settings.me.human
        self.rules = CallerRules(
            uid=os.getuid(), human=human, entities=roster.entities.values, read=read_process, uses=uses
        )

    def identify(self, processes: tuple[Process, ...], token: str = "") -> Caller:
        return self.rules.decide(processes, os.getuid(), token)

    async def attach(self, processes: tuple[Process, ...], token: str = "", **params: Any) -> schema.Attached:
        connection = Connection(pid=processes[0].pid, uid=os.getuid(), ancestors=processes)
        request = schema.Attach(**params)
        return await self.agents.attach(request, self.identify(processes, token), connection)

    async def detach(self, processes: tuple[Process, ...], name: str, token: str = "") -> schema.Done:
        connection = Connection(pid=processes[0].pid, uid=os.getuid(), ancestors=processes)
        return await self.agents.methods()["detach"](schema.Detach(name), self.identify(processes, token), connection)

    async def refused(self, processes: tuple[Process, ...], token: str = "", **params: Any) -> CallError:
        with pytest.raises(CallError) as refused:
            await self.attach(processes, token, **params)
        return refused.value


@pytest.fixture
def attach_api(tmp_path: Path) -> Callable[[], AbstractAsyncContextManager[AttachApi]]:
    @asynccontextmanager
    async def open_api() -> AsyncIterator[AttachApi]:
        async with running("alpha", tmp_path, MemoryBroker(), connected=False) as shell:
            yield AttachApi(shell, tmp_path)

    return open_api


@pytest.fixture
def room(monkeypatch: pytest.MonkeyPatch) -> Iterator[TmuxRoom]:
    with TmuxRoom() as room:
        monkeypatch.setenv("TMUX_TMPDIR", str(room.folder))
        yield room


ApiFactory = Callable[[], AbstractAsyncContextManager[AttachApi]]


def in_pane(room: TmuxRoom, pane: str, *marks: str) -> tuple[Process, ...]:
    """Return the ancestry of a command started by the pane's first process."""
    tty, pid = room.fact(pane, "pane_tty"), int(room.fact(pane, "pane_pid"))
    return Process(900_003, pid, tty, marks, pid), Process(pid, 1, tty, (), pid)
