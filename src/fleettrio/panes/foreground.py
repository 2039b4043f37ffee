"""Detection of a terminal's foreground program and of its input mode.

An agent that exits leaves its shell at the prompt, where a pasted message would be executed as commands. An interactive
shell must therefore be distinguished from an agent that happens to be a shell script. The input mode matters because a
terminal in canonical mode silently discards everything beyond `MAX_CANONICAL_LINE` bytes of a line.
"""

import os
import re
import sys
import termios

import msgspec

from fleettrio._util.processes import arguments_of, is_running, status_of
from fleettrio.panes.terminal import PaneFacts

INTERPRETERS = frozenset({"bun", "node", "nodejs", "python"})
MAX_CANONICAL_LINE = 4_095 if sys.platform == "linux" else 1_023
"""Maximum bytes per input line that the kernel keeps in canonical mode."""

SHELLS = frozenset({"ash", "bash", "csh", "dash", "elvish", "fish", "ksh", "mksh", "nu", "sh", "tcsh", "xonsh", "zsh"})


class Foreground(msgspec.Struct, frozen=True):
    """The program that currently receives a terminal's input."""

    group: int
    """The foreground process group, or 0 if unknown."""
    at_shell_prompt: bool
    program_names: tuple[str, ...] = ()
    """The file name of the executable, followed by that of the script if the executable is an interpreter."""


def foreground(facts: PaneFacts) -> Foreground:
    """Identify the program that receives the pane's input. Never raises."""
    status = status_of(facts.pid)
    group = status.foreground_group if status else 0
    argv = [os.fsencode(arg).decode("utf-8", "replace") for arg in arguments_of(group)]
    if not argv:  # the group's leader has exited, is in the middle of an exec or, on macOS, belongs to another user
        is_starting = sys.platform == "linux" and is_running(group)
        return Foreground(group, not is_starting and unwrapped(facts.command.lstrip("-")) in SHELLS, (facts.command,))
    name = unwrapped(argv[0].rpartition("/")[2].lstrip("-"))
    # `sh -c …` and `bash script` run programs. A shell that was given only flags is interactive.
    is_interactive = all(arg.startswith("-") for arg in argv[1:]) and "-c" not in argv
    names = argv[:1]
    if name.lower().rstrip("0123456789.") in INTERPRETERS:  # a framework build on macOS runs as `Python`
        names += [arg for arg in argv[1:] if not arg.startswith("-")][:1]
    return Foreground(group, name in SHELLS and is_interactive, tuple(arg.rpartition("/")[2] for arg in names))


def unwrapped(name: str) -> str:
    """Strip packaging affixes from a program name: `.claude-unwrapped` (Nix) and `claude.exe` (npm) give `claude`."""
    return re.sub(r"(?:-(?:un)?wrapped_*|[.-](?:real|bin)|\.exe|\.[cm]?js)+$", "", name.lstrip("."))


def is_canonical_mode(tty: str) -> bool:
    """Return whether the terminal is in canonical (line-buffered) mode, which rules out pasting. Never raises."""
    try:
        fd = os.open(tty, os.O_RDONLY | os.O_NOCTTY | os.O_NONBLOCK | os.O_CLOEXEC)
    except OSError:
        return False
    try:
        return bool(termios.tcgetattr(fd)[3] & termios.ICANON)
    except termios.error:
        return False
    finally:
        os.close(fd)
