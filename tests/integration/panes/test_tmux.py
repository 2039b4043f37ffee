"""The tmux driver against a real server: writes are all-or-nothing, and no call crashes the server."""

from pathlib import Path

import msgspec
import pytest

from fleettrio.panes.foreground import foreground
from fleettrio.panes.terminal import PaneFacts
from fleettrio.panes.tmux import Tmux, TmuxError, parse_target
from fleettrio.testing.agents.room import TmuxRoom, until
from fleettrio.transports.harness import harness_of
from tests.support.macos import each_system  # noqa: F401 - a fixture


def driver(room: TmuxRoom) -> Tmux:
    return Tmux(room.socket, room.env)


async def facts(room: TmuxRoom, pane: str) -> PaneFacts:
    found = await driver(room).facts(pane)
    assert found is not None
    return found


def test_target_is_a_pane_id_with_an_optional_socket() -> None:
    assert parse_target("%3") == (None, "%3")
    assert parse_target("work:%12") == ("work", "%12")
    assert parse_target("/tmp/tmux-0/default:%0") == ("/tmp/tmux-0/default", "%0")


async def test_pane_metadata_is_reported(room: TmuxRoom) -> None:
    pane = room.run(["cat"])
    await until("cat is in the foreground", lambda: room.fact(pane, "pane_current_command") == "cat")
    room.tmux("select-pane", "-t", pane, "-T", "a|b ✳ title")
    found = await facts(room, pane)
    assert (found.pane, found.dead, found.in_mode, found.command) == (pane, False, False, "cat")
    assert (found.width, found.height, found.title) == (110, 40, "a|b ✳ title")
    assert found.pid == int(room.fact(pane, "pane_pid"))
    assert found.tty.startswith("/dev/")
    assert await driver(room).exists(pane)
    assert await driver(room).resolve(pane) == pane


async def test_missing_pane_gives_none_and_is_not_written_to(room: TmuxRoom) -> None:
    tmux = driver(room)
    assert await tmux.facts("%999") is None
    assert await tmux.capture("%999") is None
    assert await tmux.resolve("nowhere:9") is None
    assert not await tmux.exists("%999")
    assert not await tmux.paste("%999", b"x")
    assert not await tmux.send_enter("%999", "Enter")
    assert room.tmux("list-buffers") == ""


async def test_missing_server_gives_none_and_is_not_written_to(room: TmuxRoom) -> None:
    tmux = Tmux(f"{room.socket}-none", room.env)
    assert await tmux.facts("%0") is None
    assert not await tmux.send_enter("%0", "C-m")
    assert not await tmux.paste("%0", b"x")


async def test_wide_characters_and_wrapped_lines_are_captured_exactly(room: TmuxRoom) -> None:
    line = "漢字 👩🏽 and " + "long " * 40 + "end"
    pane = room.run(["sh", "-c", 'printf "%s\\n❯\\302\\240\\n" "$1"; exec cat', "sh", line])
    await until("it is printed", lambda: "end" in room.screen(pane))
    lines = await driver(room).capture(pane)
    assert lines is not None
    assert lines[0] == line
    assert lines[1] == "❯\xa0"


@pytest.mark.parametrize("condition", ["dead", "copy mode", "input disabled"])
async def test_unwritable_pane_receives_nothing_and_the_server_survives(room: TmuxRoom, condition: str) -> None:
    pane = room.run(["true"] if condition == "dead" else ["cat"])
    if condition == "dead":
        await until("it is dead", lambda: room.fact(pane, "pane_dead") == "1")
    elif condition == "input disabled":
        room.tmux("select-pane", "-d", "-t", pane)
    else:
        room.tmux("copy-mode", "-t", pane)
    tmux = driver(room)
    assert not await tmux.paste(pane, b"words\n")
    assert not await tmux.send_enter(pane, "Enter")
    found = await facts(room, pane)
    assert (found.dead, found.in_mode) == (condition == "dead", condition == "copy mode")
    assert "words" not in room.screen(pane)
    assert room.tmux("list-buffers") == ""


@pytest.mark.parametrize("ending", [";", "\\;", " ;", "'", "-", "#{pane_id}"])
async def test_a_paste_is_exact_and_leaves_no_buffer_behind(room: TmuxRoom, ending: str) -> None:
    agent = await room.start()
    tmux = driver(room)
    text = "-t %0 first\n\tsecond 漢字 " + ending
    assert await tmux.paste(agent.pane, text.encode())
    await until("the paste is visible", lambda: "second" in room.screen(agent.pane))
    assert await tmux.send_enter(agent.pane, "C-m")
    assert await until("a turn", agent.turns) == [text]
    assert room.tmux("list-buffers") == ""


async def test_missing_tmux_program_is_reported(room: TmuxRoom, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", str(room.folder))
    tmux = Tmux(room.socket, {**room.env, "PATH": str(room.folder)})
    with pytest.raises(TmuxError) as caught:
        await tmux.paste("%0", b"x")
    assert isinstance(caught.value.__cause__, FileNotFoundError)
    assert not caught.value.may_have_run


@pytest.mark.parametrize(
    ("argv", "at_prompt"),
    [
        (["bash", "--norc", "--noprofile", "-i"], True),
        (["sh"], True),
        (["sh", "-c", "echo started; cat; true"], False),
        (["cat"], False),
    ],
)
@pytest.mark.usefixtures("each_system")
async def test_interactive_shell_is_distinguished_from_other_programs(
    room: TmuxRoom, argv: list[str], at_prompt: bool
) -> None:
    pane = room.run(argv)
    command_line = Path("/proc", room.fact(pane, "pane_pid"), "cmdline")
    # Wait until the shell that tmux uses to start the program has replaced itself with it.
    await until(
        "the program is running",
        lambda: command_line.read_bytes().split(b"\0")[:-1] == [word.encode() for word in argv],
    )
    assert foreground(await facts(room, pane)).at_shell_prompt is at_prompt


async def test_script_that_replaces_itself_is_never_a_shell_prompt(room: TmuxRoom, tmp_path: Path) -> None:
    """Linux shows no arguments during an exec, and tmux then still reports the wrapper's shell."""
    script = tmp_path / "wrapper"
    script.write_text(': >> "$0.ran"; exec sh "$0"')
    pane = room.run(["sh", str(script)])
    await until("the script is running", script.with_suffix(".ran").exists)
    found = msgspec.structs.replace(await facts(room, pane), command="sh")
    try:
        assert not any(foreground(found).at_shell_prompt for _ in range(1_000))
    finally:
        script.write_text("")


@pytest.mark.parametrize(
    ("command", "harness"),
    [
        (".claude-unwrapped cat", "claude"),
        ("/nix/store/x/bin/..codex-wrapped-wrapped_ cat", "codex"),
        ("claude.exe cat", "claude"),
        ("opencode.real cat", "opencode"),
        ("node cat -u - /usr/lib/codex.js", "codex"),
        ("/Python.app/Contents/MacOS/Python cat -u - /bin/codex", "codex"),
        ("claude-monitor cat", ""),
    ],
)
@pytest.mark.usefixtures("each_system")
async def test_wrapped_programs_are_recognised(room: TmuxRoom, command: str, harness: str) -> None:
    pane = room.run(["bash", "-c", f"exec -a {command}"])
    command_line = Path("/proc", room.fact(pane, "pane_pid"), "cmdline")
    await until("the program is running", lambda: command_line.read_text().startswith(command.split(maxsplit=1)[0]))
    assert harness_of(foreground(await facts(room, pane)).program_names) == harness
