"""Read the environment that the user's shell has in a new terminal, for a process that runs in the background.

The shell gets no terminal, because a start-up file might attach it to the user's tmux session. It gets the command that
prints its variables twice: after `-c`, and on its standard input, in case a start-up file hands over to another shell.
"""

import contextlib
import os
import pwd
import shlex
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterable, Mapping
from pathlib import Path

from fleettrio._util.environment import AUTOSTART, LOGIN_PROBLEM, decode_environment, session_environment
from fleettrio._util.own_copy import COMMANDS, own_copy
from fleettrio._util.process_groups import wait_or_kill

_INTERACTIVE_LIMIT_S, _FALLBACK_LIMIT_S = 20.0, 5.0
LOGIN_LIMIT_S = _INTERACTIVE_LIMIT_S + _FALLBACK_LIMIT_S
_PROBE = "FLEETTRIO_READING_SHELL"
"""Set for the shell's start-up files. It names a folder that exists only while the shell is being read."""
LOGIN_FIX = (
    f"make your shell's start-up files skip what exits, waits or needs a terminal when {_PROBE} is set, then run "
    "`fleettrio restart`; or, unless the daemon is a service, run `fleettrio restart --keep-env`"
)
_SELECT_HOME = ("FLEETTRIO_", "XDG_CONFIG_HOME", "XDG_STATE_HOME", "TMUX_TMPDIR")
_MULTIPLEXERS = ("TMUX", "STY", "ZELLIJ")
"""Variables that keep a start-up file from running tmux, screen or Zellij inside itself."""
_MAX_SHELLS = 4
_PRINT = """
import os, sys
shell = ""
if sys.argv[2:]:  # the command was read from standard input: report by which shell
    link = f"/proc/{os.getppid()}/exe"
    shell = os.readlink(link) if os.path.exists(link) else os.popen(f"ps -o comm= -p {os.getppid()}").read()
with open(sys.argv[1], "xb") as file:
    file.write(b"\\0".join([os.fsencode(shell.strip().lstrip("-")), *map(b"=".join, os.environb.items())]))
"""


def is_login_probe(env: Mapping[str, str]) -> bool:
    """Return whether `env` belongs to a command in the start-up files of a shell that is being read."""
    return os.path.isdir(env.get(_PROBE, ""))


def login_environment(caller: Mapping[str, str], programs: Iterable[str] = ()) -> dict[str, str]:
    """Return the environment of a new login shell, with the caller's fleettrio settings. Blocks while the shell runs.

    The absolute folders of the caller's PATH are searched last. In an automatic start, that PATH may be meant for one
    agent, so it adds only the folders of fleettrio's own tools and of `programs`. If the shell could not be read
    completely, the variable `LOGIN_PROBLEM` says why.
    """
    login, problem = _read_login_shell(session_environment(caller) | {"PATH": f"/usr/local/bin:{os.defpath}"})
    env = {name: value for name, value in login.items() if not name.startswith(_SELECT_HOME)}
    env |= {name: value for name, value in caller.items() if name.startswith(_SELECT_HOME) and name != LOGIN_PROBLEM}
    path = env.get("PATH") or os.defpath
    folders = list(filter(os.path.isabs, caller.get("PATH", "").split(os.pathsep)))
    if AUTOSTART in caller:
        missing = (name for name in ("tmux", "git", "fleettrio", *programs) if not shutil.which(name, path=path))
        found = (shutil.which(name, path=os.pathsep.join(folders)) for name in missing)
        folders = [os.path.dirname(program) for program in found if program]
    first = [f"{copy}/{COMMANDS}"] if (copy := own_copy()) else []  # the login shell's tmux may be too old
    env["PATH"] = os.pathsep.join(dict.fromkeys([*first, *path.split(os.pathsep), *folders]))
    source = str(Path(__file__).resolve().parents[2])
    if source in map(os.path.realpath, caller.get("PYTHONPATH", "").split(os.pathsep)):
        env["PYTHONPATH"] = source  # fleettrio runs from a checkout
    return env | ({LOGIN_PROBLEM: problem} if problem else {})


class _ShellError(Exception):
    """A shell did not print its variables."""


def _read_login_shell(base: Mapping[str, str]) -> tuple[dict[str, str], str]:
    """Return as many of the variables of the user's shell as can be read, and the reason if some may be missing."""
    shell = base.get("SHELL") or _account_shell()
    if os.path.basename(shell) in ("nologin", "false", "true"):  # such an account has no terminal to compare with
        shell = "/bin/sh"
    env: dict[str, str] = {}
    problem, deadline = "", time.monotonic() + _INTERACTIVE_LIMIT_S
    for in_multiplexer in (False, True):
        try:
            env, successor = _run(shell, ("-l", "-i"), base, deadline, in_multiplexer=in_multiplexer)
            for _ in range(_MAX_SHELLS):
                if not successor:
                    break
                # It had no terminal, so it has not read its interactive start-up file.
                env, successor = _run(successor, ("-i",), env, deadline, in_multiplexer=in_multiplexer)
        except _ShellError as error:
            problem = problem or f"the login shell could not be read, so its variables may be missing: {error}"
        else:
            return env, ""
    if not env:
        with contextlib.suppress(_ShellError):
            fallback = shell if shutil.which(shell, path=base["PATH"]) else "/bin/sh"
            env, _ = _run(fallback, ("-l",), base, time.monotonic() + _FALLBACK_LIMIT_S)
    return env or dict(base), problem


def _account_shell() -> str:
    try:
        return pwd.getpwuid(os.getuid()).pw_shell or "/bin/sh"
    except KeyError:
        return "/bin/sh"


def _run(
    shell: str, flags: tuple[str, ...], env: Mapping[str, str], deadline: float, *, in_multiplexer: bool = False
) -> tuple[dict[str, str], str]:
    """Return the variables that `shell` exports, and the shell that read the command from standard input, if any."""
    name = shlex.join([shell, *flags])
    too_slow = _ShellError(f"`{name}` did not finish starting within {_INTERACTIVE_LIMIT_S:.0f} s")
    if time.monotonic() >= deadline:
        raise too_slow
    try:
        with tempfile.TemporaryDirectory(prefix="fleettrio-") as folder:
            script, stdin, output = (Path(folder, file) for file in ("print.py", "stdin", "output"))
            script.write_text(_PRINT)
            command = shlex.join([sys.executable, "-I", "-S", str(script), str(output)])
            # The empty lines answer a start-up file's questions.
            stdin.write_bytes(b"\n" * 8 + os.fsencode(f"{command} stdin\nexit\n"))
            is_csh_login = shell.endswith("csh") and "-l" in flags  # csh accepts -l only as its sole argument
            argv = [shell, "-l"] if is_csh_login else [shell, *flags, "-c", f"exec {command}"]
            marks = {_PROBE: folder} | dict.fromkeys(_MULTIPLEXERS if in_multiplexer else (), f"{folder}/no/socket")
            code = _wait_for(argv, {**env, **marks}, stdin, deadline)
            successor, _, entries = (output.read_bytes() if output.exists() else b"").partition(b"\0")
    except OSError as error:
        raise _ShellError(f"cannot run {shell}: {error.strerror}; check SHELL and TMPDIR") from None
    if not entries:
        raise too_slow if code is None else _ShellError(f"`{name}` exited with code {code} in a start-up file")
    exported = {key: value for key, value in decode_environment(entries).items() if key not in marks}
    return exported, os.fsdecode(successor)


def _wait_for(argv: list[str], env: Mapping[str, str], stdin: Path, deadline: float) -> int | None:
    """Run a shell and return its exit code. At `deadline`, kill it with its children and return None."""
    quiet = subprocess.DEVNULL
    with stdin.open("rb") as file:
        shell = subprocess.Popen(argv, stdin=file, stdout=quiet, stderr=quiet, env=env, cwd="/", start_new_session=True)
    return wait_or_kill(shell, deadline - time.monotonic())
