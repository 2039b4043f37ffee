"""Attaching a running agent from its own terminal or another one, and identifying its processes afterwards."""

import json
import os
import shlex
import sys
from pathlib import Path

import pytest

from fleettrio.core.model.rows import Entity
from fleettrio.daemon.methods.agents.names import Location
from fleettrio.daemon.methods.agents.panes import check_free
from fleettrio.daemon.socket.auth.callers import Process
from fleettrio.daemon.socket.jsonrpc import CallError
from fleettrio.panes.processes import process_of
from fleettrio.testing.agents.room import SOURCE, StandIn, TmuxRoom, until
from fleettrio.testing.herdr_server import HerdrServer
from tests.support.api.attaching import HARNESS, OPERATOR, ApiFactory, attach_api, in_pane, room
from tests.support.macos import each_system, macos

__all__ = ("attach_api", "each_system", "macos", "room")  # the fixtures


def claude(room: TmuxRoom, name: str = "claude") -> str:
    """Return a shell command that runs a fake agent under the real program's name, with private settings."""
    log = room.folder / f"{name}.jsonl"
    program = [sys.executable, "-m", "fleettrio.testing.agents.harness", name, "--log", str(log)]
    (room.folder / "settings").mkdir(exist_ok=True)
    env = f"env PYTHONPATH={SOURCE} CLAUDE_CONFIG_DIR={room.folder}/settings"
    return f"{env} bash -c 'exec -a {name} {shlex.join(program)}'"


async def pane_with(room: TmuxRoom, name: str = "claude") -> str:
    pane = room.run(["bash", "-c", f"exec {claude(room, name)}"])
    log = StandIn("", "", room.folder / f"{name}.jsonl")
    await until("the fake agent has started", lambda: log.events("begun"))
    await until("its composer", lambda: "❯" in room.screen(pane) or "›" in room.screen(pane))
    return pane


@pytest.mark.usefixtures("each_system")
async def test_running_harness_is_detected_and_its_processes_are_identified(
    attach_api: ApiFactory, room: TmuxRoom
) -> None:
    pane = await pane_with(room)
    async with attach_api() as api:
        attached = await api.attach(OPERATOR, pane=f"{room.socket}:{pane}", cwd="/srv/shop")
        assert attached.name == "claude-shop"
        assert all(part in attached.found for part in ("claude", f"{room.socket}:{pane}", "idle", "ready"))
        entity = api.shell.gateway.roster.by_name("claude-shop")
        assert entity is not None
        assert (entity.harness, entity.transport, entity.takes, entity.wakes) == ("claude", "tmux", "push", True)
        for process in (in_pane(room, pane), in_pane(room, pane, "CLAUDECODE")):
            assert api.identify(process).name == "claude-shop"
        assert api.identify(OPERATOR).is_operator


@pytest.mark.usefixtures("each_system")
async def test_session_id_is_read_from_claudes_status_file(attach_api: ApiFactory, room: TmuxRoom) -> None:
    pane = await pane_with(room)
    pid = int(room.fact(pane, "pane_pid"))
    file = room.folder / "settings" / "sessions" / f"{pid}.json"
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(json.dumps({"pid": pid, "sessionId": "b7e1-22", "status": "idle", "of": ["a newer one"]}))
    async with attach_api() as api:
        attached = await api.attach(OPERATOR, name="x", pane=f"{room.socket}:{pane}")
        assert "b7e1-22" in attached.found
        entity = api.shell.gateway.roster.by_name("x")
        assert entity is not None
        assert entity.session == "b7e1-22"
        for bad in ("{", '{"sessionId": "two\\nlines"}', '{"sessionId": 7}', '{"sessionId": "other", "pid": 1}'):
            file.write_text(bad)
            assert "session" not in (await api.attach(OPERATOR, name="x", pane=f"{room.socket}:{pane}")).found


@pytest.mark.usefixtures("each_system")
async def test_agent_started_from_a_shell_is_tracked_by_its_own_process(attach_api: ApiFactory, room: TmuxRoom) -> None:
    pane = room.run(["env", "PS1=$ ", "bash", "--norc", "--noprofile", "-i"])
    await until("its prompt", lambda: "$" in room.screen(pane))
    room.tmux("send-keys", "-l", "-t", pane, claude(room))
    room.tmux("send-keys", "-t", pane, "Enter")
    log = StandIn("", "", room.folder / "claude.jsonl")
    await until("the fake agent has started", lambda: log.events("begun"))
    await until("its composer", lambda: "❯" in room.screen(pane))
    async with attach_api() as api:
        await api.attach(OPERATOR, name="x", pane=f"{room.socket}:{pane}")
        entity = api.shell.gateway.roster.by_name("x")
        assert entity is not None
        running = process_of(log.pid)
        assert running is not None
        assert (entity.program, entity.started) == (running.pid, running.started)


def test_pane_stays_occupied_by_an_agent_stored_without_a_start_time(macos) -> None:
    program = process_of(os.getpid())
    stored = Entity(gid="g", name="x", salt=b"", transport="tmux", target="%1", program=program.pid, status="idle")
    with pytest.raises(CallError) as refused:
        check_free(Location("tmux", "%1", program=program), "y", [stored])
    assert refused.value.reason == "place-held"


async def test_attach_reports_the_agents_state_and_draft(attach_api: ApiFactory, room: TmuxRoom) -> None:
    agent = await room.start("--draft", "half typed")
    async with attach_api() as api:
        attached = await api.attach(OPERATOR, name="x", pane=agent.target, harness="script")
        assert all(part in attached.found for part in ("script", agent.target, "idle", "draft"))
        assert [event["event"] for event in agent.events()] == ["begun"], "nothing was typed"


async def test_harness_mismatch_is_rejected(attach_api: ApiFactory, room: TmuxRoom) -> None:
    pane = f"{room.socket}:{await pane_with(room)}"
    async with attach_api() as api:
        refused = await api.refused(OPERATOR, name="x", pane=pane, harness="codex")
        assert refused.reason == "wrong-harness"
        assert all(part in str(refused) for part in ("claude", pane, "codex"))
        assert "--harness claude" in refused.hint
        assert api.shell.gateway.roster.by_name("x") is None


async def test_shell_prompt_is_not_accepted_as_a_harness(attach_api: ApiFactory, room: TmuxRoom) -> None:
    bare = room.run(["env", "PS1=$ ", "bash", "--norc", "--noprofile", "-i"])
    await until("its prompt", lambda: "$" in room.screen(bare))
    pane = f"{room.socket}:{bare}"
    async with attach_api() as api:
        refused = await api.refused(OPERATOR, name="x", pane=pane, harness="claude")
        assert refused.reason == "wrong-harness"
        assert pane in str(refused)
        assert "fleettrio claude" in refused.hint
        attached = await api.attach(OPERATOR, name="x", pane=pane)
        assert "shell" in attached.found


async def test_unknown_program_is_attached_with_a_harness_hint(attach_api: ApiFactory, room: TmuxRoom) -> None:
    pane = room.run(["cat"])
    await until("the program is running", lambda: room.fact(pane, "pane_current_command") == "cat")
    async with attach_api() as api:
        attached = await api.attach(OPERATOR, name="x", pane=f"{room.socket}:{pane}")
        assert all(part in attached.found for part in ("nothing", "fleettrio acp", "--harness"))


async def test_unknown_program_is_promised_a_notice_only_at_a_prompt(attach_api: ApiFactory, room: TmuxRoom) -> None:
    pane = room.run(["sh", "-c", "printf '> '; cat"])
    await until("its prompt", lambda: ">" in room.screen(pane))
    async with attach_api() as api:
        attached = await api.attach(OPERATOR, name="x", pane=f"{room.socket}:{pane}")
        assert ("notice" in attached.found, "nothing" in attached.found) == (True, False)


@pytest.mark.parametrize(("harness", "what"), [("claude", "claude"), ("", "agent")])
async def test_shell_can_attach_its_own_pane_before_starting_the_agent(
    attach_api: ApiFactory, room: TmuxRoom, harness: str, what: str
) -> None:
    bare = room.run(["env", "PS1=$ ", "bash", "--norc", "--noprofile", "-i"])
    await until("its prompt", lambda: "$" in room.screen(bare))
    pane = f"{room.socket}:{bare}"
    async with attach_api() as api:
        attached = await api.attach(in_pane(room, bare), name="x", pane=pane, harness=harness)
        assert pane in attached.found
        assert what in attached.found
        assert "shell" not in attached.found, "the caller's own shell is not reported as an obstacle"
        entity = api.shell.gateway.roster.by_name("x")
        assert entity is not None
        assert entity.harness == harness


@pytest.mark.parametrize("pane", ["%4711", "no-such-server:%1"])
async def test_missing_pane_is_rejected(attach_api: ApiFactory, room: TmuxRoom, pane: str) -> None:
    async with attach_api() as api:
        refused = await api.refused(OPERATOR, name="x", pane=pane)
        assert refused.reason == "no-pane"
        assert pane in str(refused)


async def test_dead_pane_and_malformed_target_are_rejected(attach_api: ApiFactory, room: TmuxRoom) -> None:
    agent = await room.start()
    room.tmux("send-keys", "-t", agent.pane, "C-d")
    await until("the pane is dead", lambda: room.fact(agent.pane, "pane_dead") == "1")
    async with attach_api() as api:
        dead = await api.refused(OPERATOR, name="x", pane=agent.target)
        assert (dead.reason, dead.exit_code) == ("no-pane", 3)
        assert agent.target in str(dead)
        refused = await api.refused(OPERATOR, name="x", pane="main:0.1")
        assert (refused.reason, refused.exit_code) == ("no-pane", 2)


async def test_two_agents_cannot_share_a_pane(attach_api: ApiFactory, room: TmuxRoom) -> None:
    agent = await room.start()
    async with attach_api() as api:
        await api.attach(OPERATOR, name="first", pane=agent.target, harness="script")
        refused = await api.refused(OPERATOR, name="second", pane=agent.target, harness="script")
        assert refused.reason == "place-held"
        assert all(part in str(refused) for part in ("first", agent.target))
        assert "fleettrio detach first" in refused.hint
        assert not (await api.attach(OPERATOR, name="first", pane=agent.target, harness="script")).is_new
        await api.detach(OPERATOR, "first")
        await api.attach(OPERATOR, name="second", pane=agent.target, harness="script")


# --- herdr ----------------------------------------------------------------------------------------


async def test_herdr_agent_is_attached_by_terminal_id(attach_api: ApiFactory, room: TmuxRoom) -> None:
    with HerdrServer() as server:
        agent = server.add(session="b7e1")
        server.process = (int(room.fact("%0", "pane_pid")), "")
        async with attach_api() as api:
            attached = await api.attach(
                OPERATOR, transport="herdr", target=f"{server.socket}#{agent.pane}", cwd="/srv/shop"
            )
            assert attached.name == "claude-shop"
            assert all(part in attached.found for part in ("claude", agent.pane, "0.8.2", "idle", "ready", "b7e1"))
            entity = api.shell.gateway.roster.by_name("claude-shop")
            assert entity is not None
            assert (entity.transport, entity.target, entity.session) == ("herdr", server.target(agent), "b7e1")
            again = await api.refused(OPERATOR, name="y", transport="herdr", target=server.target(agent))
            assert again.reason == "place-held"
            inside = Process(999_999, 1, room.fact("%0", "pane_tty"), (), server.process[0])
            assert api.identify((inside,)).name == "claude-shop"


async def test_invalid_herdr_target_and_harness_mismatch_are_rejected(attach_api: ApiFactory, tmp_path: Path) -> None:
    with HerdrServer() as server:
        agent = server.add()
        async with attach_api() as api:
            for target, expected in (
                (f"{server.socket}#w9:p9", "w9:p9"),
                (f"{tmp_path}/none.sock#w1:p1", "none.sock"),
                ("w1:p1", "SOCKET#TERMINAL"),
            ):
                refused = await api.refused(OPERATOR, name="x", transport="herdr", target=target)
                assert expected in str(refused)
                assert refused.reason == "no-agent"
            refused = await api.refused(
                OPERATOR, name="x", transport="herdr", target=server.target(agent), harness="codex"
            )
            assert refused.reason == "wrong-harness"


async def test_agent_cannot_attach_another_agents_terminal(attach_api: ApiFactory) -> None:
    with HerdrServer() as server:
        agent = server.add()
        async with attach_api() as api:
            with pytest.raises(CallError) as refused:
                await api.attach(HARNESS, name="x", transport="herdr", target=server.target(agent))
            assert refused.value.reason == "not-yours"


async def test_an_agent_attaches_its_own_herdr_pane(attach_api: ApiFactory, room: TmuxRoom) -> None:
    with HerdrServer() as server:
        server.process = (int(room.fact("%0", "pane_pid")), "")
        caller = in_pane(room, "%0", "CLAUDECODE")
        async with attach_api() as api:
            await api.attach(caller, name="x", transport="herdr", target=server.target(server.add()))
            assert api.identify(caller).name == "x"


async def test_attach_fails_when_the_herdr_agent_is_found_gone(attach_api: ApiFactory) -> None:
    with HerdrServer() as server:
        target = server.target(server.add("murmur"))
        async with attach_api() as api:
            refused = await api.refused(OPERATOR, name="x", transport="herdr", target=target, harness="claude")
            assert refused.reason == "no-agent"
