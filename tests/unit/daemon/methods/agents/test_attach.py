"""Permissions for attaching, reclaiming a name and detaching, with a real store and real panes."""

import os
from pathlib import Path

import pytest

from fleettrio import schema
from fleettrio.config.settings import load_config
from fleettrio.daemon.fleet.trust import TrustReloader
from fleettrio.daemon.methods.admin.status import StatusMethods
from fleettrio.daemon.notify import Notifier
from fleettrio.daemon.socket.auth.callers import Caller, Process, lineage
from fleettrio.daemon.socket.auth.processes import read_process
from fleettrio.daemon.socket.jsonrpc import CallError
from fleettrio.daemon.socket.service import Connection
from fleettrio.identity.host import load_identity
from fleettrio.ids import WallMs
from fleettrio.testing.agents.room import TmuxRoom
from tests.support.api.attaching import HARNESS, OPERATOR, ApiFactory, attach_api, in_pane, room
from tests.support.broker_model.session import MemoryBroker
from tests.support.runtime_host import running

__all__ = ("attach_api", "room")  # the fixtures

UNIDENTIFIED = (Process(920_000, 1),)


async def test_caller_without_terminal_token_or_harness_cannot_attach(attach_api: ApiFactory) -> None:
    async with attach_api() as api:
        refused = await api.refused(UNIDENTIFIED, name="x")
        assert (refused.reason, "fleettrio token create" in refused.hint) == ("no-identity", True)
        assert (await api.refused(OPERATOR, "unknown token", name="x")).reason == "no-identity"
        assert api.shell.gateway.roster.by_name("x") is None


async def test_unattached_agent_can_attach_only_itself(attach_api: ApiFactory, room: TmuxRoom) -> None:
    async with attach_api() as api:
        pane = f"{room.socket}:{room.run(['cat'])}"
        assert (await api.refused(HARNESS, name="x", pane=pane)).reason == "not-yours"
        assert (await api.refused(HARNESS, name="x", command=["cat"])).reason == "not-a-person"
        assert (await api.refused(HARNESS, name="x", take=True)).reason == "not-a-person"
        attached = await api.attach(HARNESS, name="x")
        assert api.identify(HARNESS, attached.token).name == "x"
        assert (await api.refused(HARNESS, attached.token, name="y")).reason == "attached-already"


async def test_agent_can_attach_its_own_pane(attach_api: ApiFactory, room: TmuxRoom) -> None:
    async with attach_api() as api:
        pane = room.run(["cat"])
        caller = in_pane(room, pane, "CLAUDECODE")
        await api.attach(caller, name="x", pane=f"{room.socket}:{pane}")
        assert (api.identify(caller).name, api.identify(caller[1:]).name) == ("x", "x")


async def test_missing_process_or_ancestor_of_the_daemon_is_refused(attach_api: ApiFactory) -> None:
    async with attach_api() as api:
        for process in lineage(os.getpid(), read_process):
            assert (await api.refused(OPERATOR, name="x", pid=process.pid)).reason == "bad-pid"
        assert (await api.refused(OPERATOR, name="x", pid=1)).reason == "bad-pid"
        refused = await api.refused(OPERATOR, name="x", pid=2**31 - 1)
        assert (refused.reason, "2147483647" in str(refused)) == ("bad-pid", True)


@pytest.mark.parametrize("role", ["r" * 65, "two\nlines", "\x1b[31mred"])
async def test_overlong_or_unprintable_role_is_refused(attach_api: ApiFactory, role: str) -> None:
    async with attach_api() as api:
        refused = await api.refused(OPERATOR, name="x", role=role)
        assert (refused.exit_code, refused.reason, "64" in str(refused)) == (2, "bad-role", True)


async def test_command_with_a_missing_program_is_refused(attach_api: ApiFactory) -> None:
    async with attach_api() as api:
        refused = await api.refused(OPERATOR, name="batch", command=["cat;", "exit", "3"])
        assert (refused.reason, refused.exit_code) == ("no-program", 2)
        await api.attach(OPERATOR, name="batch", command=["cat"])


async def test_only_the_operator_can_detach(attach_api: ApiFactory) -> None:
    async with attach_api() as api:
        token = (await api.attach(OPERATOR, name="x")).token
        for processes, presented in ((HARNESS, token), (HARNESS, ""), (UNIDENTIFIED, "")):
            with pytest.raises(CallError) as refused:
                await api.detach(processes, "x", presented)
            assert refused.value.reason == "not-a-person"
        await api.detach(OPERATOR, "x")
        assert api.shell.gateway.roster.by_name("x").status == "away"


async def test_terminal_of_an_away_agent_can_reattach_only_that_pane(attach_api: ApiFactory, room: TmuxRoom) -> None:
    async with attach_api() as api:
        pane = room.run(["cat"])
        target, pane_caller = f"{room.socket}:{pane}", in_pane(room, pane)
        await api.attach(OPERATOR, name="worker", pane=target)
        await api.detach(OPERATOR, "worker")
        assert api.identify(pane_caller).hint == "fleettrio attach --name worker --here"
        assert (await api.refused(pane_caller, name="worker")).reason == "no-identity"
        other = f"{room.socket}:{room.run(['cat'])}"
        assert (await api.refused(pane_caller, name="worker", pane=other)).reason == "not-yours"
        again = await api.attach(pane_caller, name="worker", pane=target)
        assert (again.is_new, api.identify(pane_caller).name) == (False, "worker")


async def test_agent_cannot_use_its_token_to_unregister_its_pane(attach_api: ApiFactory, room: TmuxRoom) -> None:
    """A process that escaped the pane presents the token. Unregistering would make the pane the operator's."""
    async with attach_api() as api:
        pane = room.run(["cat"])
        token = (await api.attach(OPERATOR, name="worker", pane=f"{room.socket}:{pane}")).token
        assert (await api.refused(UNIDENTIFIED, token, name="worker")).reason == "name-held"
        assert api.identify(in_pane(room, pane)).name == "worker"


async def test_token_holder_can_reclaim_its_name(attach_api: ApiFactory) -> None:
    async with attach_api() as api:
        first = await api.attach(OPERATOR, name="ci")
        again = await api.attach(UNIDENTIFIED, first.token, name="ci")
        assert (again.gid, again.is_new) == (first.gid, False)
        assert api.identify(UNIDENTIFIED, again.token).name == "ci"


async def test_name_is_live_while_its_token_was_used_recently(attach_api: ApiFactory) -> None:
    async with attach_api() as api:
        home = {"name": "lead", "cwd": "/home/ann/shop"}
        token = (await api.attach(HARNESS, "", **home)).token
        api.identify(UNIDENTIFIED, token)
        api.seconds += 599
        assert (await api.refused(HARNESS, "", **home)).reason == "name-known"
        assert (await api.refused(OPERATOR, "", **home)).reason == "name-held"
        api.seconds += 2
        assert (await api.refused(HARNESS, name="lead", cwd="/elsewhere")).reason == "name-known"
        assert not (await api.attach(HARNESS, "", **home)).is_new


async def test_operator_can_take_over_a_live_name(attach_api: ApiFactory) -> None:
    async with attach_api() as api:
        token = (await api.attach(OPERATOR, name="lead")).token
        api.identify(UNIDENTIFIED, token)
        await api.attach(OPERATOR, name="lead", take=True)
        previous = api.identify(UNIDENTIFIED, token)
        assert (previous.gid, "FLEETTRIO_TOKEN" in previous.problem) == ("", True)


@pytest.mark.parametrize("name", ["worker", ""])
async def test_only_the_operator_can_reload_the_fleet_file(tmp_path: Path, name: str) -> None:
    config = load_config({"FLEETTRIO_HOME": str(tmp_path / "home")})
    async with running("alpha", tmp_path, MemoryBroker(), connected=False) as shell:
        trust = TrustReloader(config, load_identity(config.paths, config), shell.verifier, shell.executor)
        notifier = Notifier(config.notify, shell.executor, {})
        methods = StatusMethods(shell.executor, config, WallMs(0), trust, lambda: None, notifier, {}).methods()
        connection = Connection(pid=1, uid=os.getuid())
        with pytest.raises(CallError) as refused:
            await methods["reload"](schema.Empty(), Caller(gid=name, name=name), connection)
        assert refused.value.reason == "not-a-person"
        reloaded = await methods["reload"](schema.Empty(), Caller("gid", "human", True), connection)
        assert reloaded.fleet_id == shell.gateway.fleet.fleet_id


async def test_only_the_operator_supplies_an_environment(attach_api: ApiFactory, tmp_path: Path) -> None:
    async with attach_api() as api:
        await api.attach(HARNESS, name="a", env=b"PATH=/a")
        await api.attach(OPERATOR, name="b", env=b"PATH=/b")
    assert [file.read_bytes() for file in (tmp_path / "environments").iterdir()] == [b"PATH=/b"]
