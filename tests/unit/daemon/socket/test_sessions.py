"""Mapping hook and MCP calls to agents, on a host with a real store."""

import os
from pathlib import Path

from fleettrio.core.model.requests import AttachRequested
from fleettrio.core.model.rows import Entity
from fleettrio.daemon.socket.auth.callers import CallerRules, Process, hash_token
from fleettrio.daemon.socket.auth.processes import read_process
from fleettrio.daemon.socket.service import Connection
from fleettrio.daemon.socket.sessions import Sessions
from fleettrio.wire.gids import derive_gid
from tests.support.broker_model.session import MemoryBroker
from tests.support.runtime_host import RuntimeHost, running

TTY = "/dev/pts/7"
SERVER = Process(60, 40, is_server=True, token=hash_token("first"))


class Hooks:
    """Resolves hook calls with fake ancestors and tokens."""

    def __init__(self, shell: RuntimeHost) -> None:
        self.shell = shell
        self.sessions = Sessions(shell.executor)
        roster, human = shell.gateway.roster, shell.gateway.settings.me.human
        self.rules = CallerRules(uid=os.getuid(), human=human, entities=roster.entities.values, read=read_process)

    async def agent(self, name: str, *, token: str = "", pid: int = 0, program: int = 0, **fields: str) -> Entity:
        me, salt = self.shell.gateway.settings.me, name.encode().ljust(16)
        gid, hashed = derive_gid(me.fleet_id, me.host, salt), hash_token(token) if token else b""
        entity = Entity(gid=gid, name=name, salt=salt, pid=pid, program=program, token_hash=hashed, **fields)  # type: ignore[arg-type]
        await self.shell.executor.handle(AttachRequested(self.shell.executor.calls.new(), entity))
        return entity

    def name(self, *chain: Process, token: str = "", session: str = "", harness: str = "", program: int = 0) -> str:
        connection = Connection(pid=chain[0].pid, uid=os.getuid(), ancestors=chain)
        caller = self.rules.decide(chain, os.getuid(), token)
        found = self.sessions.entity_of(caller, connection, harness=harness, session=session, program=program)
        return found.name if found else ""


async def test_process_takes_precedence_over_session_and_session_over_token(
    tmp_path: Path,
) -> None:
    async with running("alpha", tmp_path, MemoryBroker(), connected=False) as shell:
        hooks = Hooks(shell)
        await hooks.agent("a", pid=40, program=45, session="s-a", token="token-a")
        await hooks.agent("b", session="s-b", token="token-b")
        ours = Process(50, 45), Process(45, 40), Process(40, 1, TTY)
        stranger = Process(70, 1)
        assert hooks.name(*ours, token="token-b", session="s-b") == "a"
        assert hooks.name(stranger, token="token-a", session="s-b") == "b"
        assert hooks.name(stranger, token="token-a", session="s-unknown") == "a"
        assert hooks.name(stranger, session="s-b") == "b"
        assert hooks.name(stranger, session="s-unknown") == ""
        assert hooks.name(Process(71, 1, TTY), session="s-unknown") == "", "the operator is not an agent"


async def test_sessions_of_a_shared_codex_server_do_not_inherit_the_first_identity(tmp_path: Path) -> None:
    async with running("alpha", tmp_path, MemoryBroker(), connected=False) as shell:
        hooks = Hooks(shell)
        await hooks.agent("first", pid=40, program=40, session="s-1", token="first", harness="codex")
        await hooks.agent("second", session="s-2", harness="codex")
        chain = Process(61, 60), SERVER, Process(40, 1, TTY)
        assert hooks.name(*chain, token="first", session="s-1", harness="codex") == "first"
        assert hooks.name(*chain, token="first", session="s-2", harness="codex") == "second"
        assert hooks.name(*chain, token="first", session="s-3", harness="codex") == ""


async def test_nested_harness_is_not_identified_as_the_agent(tmp_path: Path) -> None:
    async with running("alpha", tmp_path, MemoryBroker(), connected=False) as shell:
        hooks = Hooks(shell)
        await hooks.agent("a", pid=40, program=45, harness="claude")
        inner = Process(50, 49), Process(49, 47), Process(47, 45), Process(45, 40), Process(40, 1, TTY)
        assert hooks.name(*inner, program=45) == "a"
        assert hooks.name(*inner, program=47) == ""
        assert hooks.name(*inner, harness="codex") == "", "the agent uses a different harness"


async def test_nested_qwen_without_its_variable_is_found_by_its_script(tmp_path: Path) -> None:
    async with running("alpha", tmp_path, MemoryBroker(), connected=False) as shell:
        hooks = Hooks(shell)
        await hooks.agent("a", pid=40, program=45, harness="qwen")
        outer = Process(46, 45, script="cli.js"), Process(45, 40, script="qwen"), Process(40, 1, TTY)
        assert hooks.name(Process(50, 46), *outer, harness="qwen") == "a"
        assert hooks.name(Process(50, 47), Process(47, 46, script="qwen"), *outer, harness="qwen") == ""


async def test_session_id_survives_a_restart(tmp_path: Path) -> None:
    async with running("alpha", tmp_path, MemoryBroker(), connected=False) as shell:
        hooks = Hooks(shell)
        agent = await hooks.agent("a", session="s-1")
        await hooks.sessions.record(agent.gid, "s-2")
    async with running("alpha", tmp_path, MemoryBroker(), connected=False) as shell:
        found = shell.gateway.roster.of_session("s-2")
        assert found is not None
        assert found.name == "a"
        assert shell.gateway.roster.of_session("s-1") is None
