"""`fleettrio claude|codex|opencode` start an attached agent in a pane without changing the user's settings."""

import os
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from fleettrio.testing.agents.headless import VERSIONS
from fleettrio.testing.agents.room import TmuxRoom
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.user_terminal import FLEETTRIO, Workstation


@pytest.fixture
def station(room: TmuxRoom) -> Iterator[Workstation]:
    with Workstation(room) as station:
        yield station


@pytest.fixture
def daemon(station: Workstation) -> None:
    """Start the daemon, which costs less than the automatic start from a pane."""
    station.host.up()


def command_line(pid: int) -> list[str]:
    return Path(f"/proc/{pid}/cmdline").read_bytes().decode().rstrip("\0").split("\0")


def test_two_commands_start_two_agents_that_can_message_each_other(station: Workstation) -> None:
    """The daemon starts automatically. A command in an agent's shell acts as that agent, even without its token."""
    panes = {name: station.terminal() for name in "ab"}
    for name, pane in panes.items():
        station.start(pane, f"claude --name {name}")
    a, b = (station.wait_agent(name) for name in "ab")
    assert (a.takes, a.path.split(", ")[-1], a.wakes, a.harness) == ("push", "tmux", True, "claude")
    for agent in (a, b):
        station.wait_up(agent)
        assert station.events(agent, "begun")[0]["session"] == agent.session
        assert not any("FLEETTRIO_TOKEN" in argument for argument in command_line(agent.pid))
    station.type(panes["a"], f"run env -u FLEETTRIO_TOKEN {FLEETTRIO} send b 'a message for you'")
    station.wait_saw(b, "a message for you")
    assert "a@alpha" in station.saw(b, "a message for you")[0]["text"]
    written = {path.relative_to(station.home).parts[:2] for path in station.home.rglob("*") if path.is_file()}
    assert written <= {(".claude", "sessions"), (".claude", "projects")}, "only the harness's own files are written"


@pytest.mark.release
@pytest.mark.usefixtures("daemon")
def test_session_id_is_an_address_and_clear_keeps_the_gid(station: Workstation) -> None:
    pane = station.terminal()
    station.start(pane, "claude --name a")
    before = station.wait_agent("a")
    station.wait_up(before)
    assert station.host.ok("send", f"session:{before.session}", "by its session").code == 0
    station.wait_saw(before, "by its session")
    station.type(pane, "/clear")
    after = station.wait_agent("a", where=lambda agent: agent.session not in ("", before.session))
    assert (after.gid, after.pid) == (before.gid, before.pid)
    assert station.host.cli("send", f"session:{before.session}", "the old one").code == 3


@pytest.mark.release
def test_six_identical_starts_get_distinct_identities_that_survive_restarts(station: Workstation) -> None:
    def six_running() -> dict[str, str] | None:
        running = {name: agent.gid for name, agent in station.agents().items() if agent.status != "away"}
        return running if len(running) == 6 else None

    def start_six() -> dict[str, str]:
        started = [station.host.popen("claude", "--detach", cwd=station.work) for _ in range(6)]
        for process in started:
            out, err = process.communicate(timeout=300)
            assert process.returncode == 0, (out, err)
        return wait_until("six agents are running", six_running)

    first = start_six()
    assert sorted(first) == ["claude-work", *(f"claude-work-{n}" for n in range(2, 7))]
    assert len(set(first.values())) == 6
    pids = {name: agent.pid for name, agent in station.agents().items()}
    station.kill_daemon()
    station.host.ok("up")
    wanted = {name: (first[name], pids[name]) for name in first}
    wait_until("all agents are restored", lambda: {n: (a.gid, a.pid) for n, a in station.agents().items()} == wanted)
    restored = station.agents()
    short = station.host.ok("send", "claude-work-3", "after the restart", "--json").json()["messages"][0]["short"]
    station.wait_saw(restored["claude-work-3"], "after the restart")
    assert short
    for pid in pids.values():
        os.kill(pid, signal.SIGKILL)
    for name in first:
        station.wait_agent(name, "away")
    assert start_six() == first


@pytest.mark.release
@pytest.mark.usefixtures("daemon")
def test_exit_marks_agent_away_and_returns_exit_code_and_terminal(station: Workstation) -> None:
    pane = station.terminal()
    station.start(pane, 'opencode --name o; echo "code $?"')
    station.wait_agent("o")
    station.wait_screen(pane, "opencode is here")
    station.type(pane, "quit 7")
    station.wait_screen(pane, "code 7")
    assert not station.wait_agent("o", "away").wakes
    station.start(pane, "claude --name a --detach")
    a = station.wait_agent("a")
    station.start(pane, "send a 'from my prompt'")
    station.wait_saw(a, "from my prompt")
    assert "human@alpha" in station.saw(a, "from my prompt")[0]["text"]


@pytest.mark.release
@pytest.mark.usefixtures("daemon")
def test_message_sent_while_away_is_delivered_on_next_start(station: Workstation) -> None:
    pane = station.terminal()
    # The old composer would be taken for the new program's, which gets only a notice until it has set up the terminal.
    station.start(pane, r'claude --name a; printf "\033[H\033[2Jcode $?\n"')
    before = station.wait_agent("a")
    station.wait_up(before)
    station.type(pane, "/quit")
    station.wait_agent("a", "away")
    station.wait_screen(pane, "code 0")  # The shell is in the foreground again.
    station.host.ok("send", "a", "for later")
    station.start(pane, "claude --name a")
    after = station.wait_agent("a")
    assert (after.gid, after.pid == before.pid) == (before.gid, False)
    station.wait_saw(after, "for later")


@pytest.mark.release
@pytest.mark.usefixtures("daemon")
def test_name_held_by_live_session_requires_take(station: Workstation) -> None:
    panes = station.terminal(), station.terminal()
    station.start(panes[0], "claude --name a")
    held = station.wait_agent("a")
    station.start(panes[1], 'claude --name a; echo "code $?"')
    station.wait_screen(panes[1], "code 3")
    station.wait_screen(panes[1], "--take")
    station.start(panes[1], "claude --name a --take")
    taken = station.wait_agent("a", where=lambda agent: agent.pid != held.pid)
    assert taken.gid == held.gid


@pytest.mark.release
@pytest.mark.usefixtures("daemon")
def test_start_outside_tmux_opens_a_session_that_survives_detaching(station: Workstation) -> None:
    pane = station.terminal()
    station.type(pane, f"env -u TMUX -u TMUX_PANE {FLEETTRIO} opencode --name o; echo code $?")
    agent = station.wait_agent("o")
    station.wait_screen(pane, "opencode is here")
    station.room.tmux("send-keys", "-t", pane, "C-b", "d")
    station.wait_screen(pane, "tmux -L ")  # The command to reattach.
    station.wait_screen(pane, "code 0")
    assert station.wait_agent("o").pid == agent.pid
    station.type(pane, agent.attach)
    wait_until("the session is reattached", lambda: "opencode is here" in station.room.screen(pane))
    station.type(pane, "quit 0")
    station.wait_agent("o", "away")
    station.wait_screen(pane, "[exited]")
    station.type(pane, f"clear; env -u TMUX -u TMUX_PANE {FLEETTRIO} opencode --name o; echo code $?")
    station.wait_screen(pane, "opencode is here")
    station.wait_agent("o")
    station.type(pane, "quit 5")
    station.wait_screen(pane, "code 5")


def test_codex_starts_with_hooks_mcp_tools_and_no_shared_daemon(station: Workstation) -> None:
    started = station.host.ok(
        "codex", "--name", "c", "--detach", "--json", "--", "--model", "m", cwd=station.work
    ).json()
    agent = station.wait_agent("c")
    station.wait_up(agent)  # Until then, the process may not have executed codex yet.
    assert agent.pid == started["pid"]
    argv = command_line(agent.pid)
    assert argv[-2:] == ["--model", "m"]
    assert "--no-daemon" in argv
    assert "--dangerously-bypass-hook-trust" not in argv
    assert {"hooks.Stop", "hooks.state", "mcp_servers.fleet"} <= {argument.partition("=")[0] for argument in argv}
    station.host.ok("send", "c", "a message for codex")
    station.wait_saw(agent, "a message for codex")


@pytest.mark.release
def test_non_session_command_is_passed_through_without_attaching(station: Workstation) -> None:
    assert station.host.ok("claude", "--", "--version").text == f"claude {VERSIONS['claude']}\n"
    assert station.agents() == {}


@pytest.mark.release
def test_invalid_name_is_rejected_before_anything_starts(station: Workstation) -> None:
    for name in ("No Name", "human"):
        done = station.host.cli("claude", "--detach", "--name", name, cwd=station.work)
        assert (done.code, repr(name) in done.err) == (2, True), done.err
    assert not station.host.paths.socket.exists(), "the daemon was not started"


@pytest.mark.release
def test_missing_harness_is_reported_with_install_command(station: Workstation) -> None:
    (station.bin / "claude").unlink()
    done = station.host.cli("claude", env={"PATH": "/usr/bin:/bin"})
    assert done.code == 3
    assert {"claude", "PATH"} <= set(done.err.split())
    assert "npm install" in done.err


@pytest.mark.release
def test_start_without_a_terminal_suggests_detach(station: Workstation) -> None:
    done = station.host.cli("claude", "--name", "a")
    assert done.code == 3
    assert "--detach" in done.err


@pytest.mark.release
@pytest.mark.real_exec
def test_script_without_terminal_or_token_can_start_detached_agent(station: Workstation) -> None:
    started = station.host.ok("claude", "--name", "s", "--detach", "--json", token="", cwd=station.work).json()
    assert station.wait_agent("s").pid == started["pid"]
    refused = station.host.cli("claude", "--name", "t", "--detach", token="none-of-ours", cwd=station.work)
    assert (refused.code, "FLEETTRIO_TOKEN" in refused.err) == (3, True), refused.err
    assert set(station.agents()) == {"s"}


@pytest.mark.release
def test_concurrent_up_commands_start_one_daemon_without_errors(station: Workstation) -> None:
    starting = [station.host.popen("up") for _ in range(3)]
    outputs = [process.communicate(timeout=300)[0].decode() for process in starting]
    assert len({text.rpartition("process ")[2] for text in outputs}) == 1, outputs
    assert [process.returncode for process in starting] == [0, 0, 0]
    assert "error" not in station.host.log.casefold()


def test_agent_cannot_start_another_agent_and_is_pointed_to_spawn(station: Workstation) -> None:
    started = station.host.ok("claude", "--name", "a", "--detach", "--json", cwd=station.work).json()
    agent = station.wait_agent("a")
    station.wait_up(agent)
    pane = started["attach"].rpartition(" ")[2]
    server = started["attach"].split()[2]
    for keys in (["-l", f"run {FLEETTRIO} claude --name b --detach"], ["Enter"]):
        station.room.tmux("-L", server, "send-keys", "-t", pane, *keys)
    wait_until("the agent's command has finished", lambda: station.events(agent, "command"))
    assert "fleettrio spawn" in station.events(agent, "command")[0]["out"]
    assert list(station.agents()) == ["a"]


@pytest.mark.release
@pytest.mark.parametrize("code", [0, 7])
def test_detached_client_that_fails_while_starting_leaves_its_last_screen(station, code):
    listed = station.folder / "listed"
    start = '#!/bin/sh\n[ "$1" = --version ] && exec echo 1.12.0'
    station.program("pi", f"{start}\nuntil [ -e {listed} ]; do sleep 0.05; done; echo not a function; exit {code}\n")
    with station.host.popen("pi", "--name", "p", "--detach", cwd=station.work) as process:
        station.wait_agent("p")
        listed.touch()
        err = process.communicate(timeout=300)[1]
    assert (process.returncode, b"not a function" in err) == ((3, True) if code else (0, False)), err


@pytest.mark.release
def test_client_without_hooks_is_refused_or_starts_with_a_warning(station):
    station.program("qwen", "#!/bin/sh\n")
    env = {"QWEN_CODE_SIMPLE": "1", "CLAUDE_CODE_SIMPLE": "1"}
    refused, warned = (station.host.cli(name, "-d", env=env, cwd=station.work) for name in ("qwen", "claude"))
    assert (refused.code != 0, "QWEN_CODE_SIMPLE" in refused.err) == (True, True)
    assert (warned.code, "CLAUDE_CODE_SIMPLE" in warned.err) == (0, True)
    assert [*station.agents()] == ["claude-work"]
