"""The private tmux server in which fleettrio starts agents, with one tagged session per agent.

This module works around the following behaviour of tmux:

- A command line is limited to 16 kB, and every user of the machine can read it. Arguments and variables therefore go
  through standard input, as a script for `source-file`.
- The server passes its first client's variables to every pane. It is therefore started with a minimal environment,
  which is cleared before each new session. A pane's PATH comes from the client, and its SHELL from `default-shell`.
- A single-word command is run by a shell, whereas a longer one is executed directly. `#` begins a format string.
- If the working directory cannot be entered, the program silently starts in another. `env -C` fails instead.
- Without `remain-on-exit`, the last screen of a program is lost when it exits.
- When a program exits, tmux 3.3a discards the output that it has not read yet, unless the pane has a pipe. Even then,
  it misses output that the kernel has yet to pass on, if it reaps the program together with another child. That
  happens to about one in a hundred programs that end within milliseconds of their start.
"""

import os
import subprocess
from collections.abc import Mapping, Sequence

import msgspec
import trio

from fleettrio._util.environment import OPERATOR_PANE, session_environment
from fleettrio._util.systemd import scope_prefix
from fleettrio.panes.processes import process_of
from fleettrio.panes.tmux import Tmux, TmuxError
from fleettrio.panes.tmux_program import tmux_program

WIDTH, HEIGHT = 160, 50
"""Initial pane size. Once a user attaches, their terminal sets the size."""
MARK = "@fleettrio"
"""The session option that holds the tag identifying a session's agent."""
_ENV = "/usr/bin/env"
_OPENING_KEYS = {"c": ("new-window",), '"': ("split-window",), "%": ("split-window", "-h")}
"""tmux's default keys for a new pane. Unlike a `tmux` command, a key press comes from a person."""
_DEAD = "Pane is dead"
_FORMAT = f"#{{pane_id}}|#{{pane_pid}}|#{{pane_dead}}|#{{pane_tty}}|#{{session_id}}|#{{{MARK}}}"


class Pane(msgspec.Struct, frozen=True):
    """A pane of the private server. `mark` is the tag passed to `start`, and `session` is tmux's session id."""

    pane: str
    pid: int
    dead: bool
    tty: str
    session: str
    mark: str


class _ExitStatus(msgspec.Struct, frozen=True):
    """The exit status of a pane's program as tmux prints it. `dead` is `1`, `0`, or empty if there is no pane."""

    dead: str
    status: str
    signal: str
    pid: str

    @property
    def is_unreaped(self) -> bool:
        if self.dead == "0":
            return self.pid.isdigit() and process_of(int(self.pid)) is None
        return self.dead == "1" and not self.status and not self.signal


class PrivateTmuxServer(Tmux):
    """The private tmux server named `socket`."""

    def __init__(self, socket: str, env: Mapping[str, str]) -> None:
        super().__init__(socket, env)
        # Do not load the user's tmux configuration.
        self._options += ["-f", "/dev/null"]

    async def start(self, name: str, mark: str, argv: Sequence[str], cwd: str, env: Mapping[str, str]) -> Pane:
        """Run `argv` in a new session `name` tagged with `mark`, with exactly `env` plus the variables tmux sets.

        Raises `TmuxError`. After cancellation, use `find` to check whether the session was created.
        """
        if not await trio.Path(cwd).is_dir() or not os.access(cwd, os.X_OK):
            raise TmuxError(f"cannot enter the working directory {cwd}", hint="check that it exists, and its mode")
        words = [*argv] if len(argv) > 1 else ["env", *argv]
        if "=" not in argv[0] and await _env_changes_directory():
            words = [_ENV, "-C", cwd, "--", *argv]
        client = session_environment(self._env) | {"PATH": env.get("PATH", os.defpath)}
        listed = os.fsdecode((await self._run("show-environment", "-g")).stdout).split("\n")
        inherited = {*client, "PWD", "INVOCATION_ID", *(line.partition("=")[0] for line in listed)} - {""}
        shell = env.get("SHELL") or "/bin/sh"
        variables = (word for key, value in env.items() for word in ("-e", f"{key}={value}"))
        session = (
            *("new-session", "-d", "-P", "-F", _FORMAT, "-s", name, "-x", str(WIDTH), "-y", str(HEIGHT)),
            *(*variables, "-c", cwd.replace("#", "##"), "--", *words),
        )
        tag = ("set-option", "-t", f"={name}:", MARK, mark)
        drain = ("pipe-pane", "-t", f"={name}:", "exec cat > /dev/null")
        lines = [
            *(_quote("set-environment", "-g", "-u", "--", variable) for variable in inherited),
            _quote("set-option", "-g", "remain-on-exit", "on"),
            _quote("set-option", "-g", "update-environment", ""),
            _quote("set-option", "-g", "default-shell", shell),
            *(_quote("bind-key", key, *opens, "-e", f"{OPERATOR_PANE}=1") for key, opens in _OPENING_KEYS.items()),
            # On one line, so that an existing session of this name is not marked when new-session fails.
            f"{_quote(*session)} ; {_quote(*tag)} ; {_quote(*drain)}",
        ]
        script = "".join(f"{line}\n" for line in lines).encode()
        command = ("start-server", ";", "source-file", "-")
        prefix = await trio.to_thread.run_sync(scope_prefix, self._env, abandon_on_cancel=True)
        result = await self._run(*command, data=script, env=client, prefix=prefix)
        pane = _parse_pane(result.stdout.decode("utf-8", "replace"))
        if pane is None:
            output = (result.stderr or result.stdout).decode("utf-8", "replace").strip() or "no output"
            raise TmuxError(f"tmux could not start the program: {output}", may_have_run=True)
        return msgspec.structs.replace(pane, mark=mark)

    async def panes(self) -> tuple[Pane, ...]:
        """List all panes, or none if the server is not running."""
        result = await self._run("list-panes", "-a", "-F", _FORMAT)
        lines = result.stdout.decode("utf-8", "replace").splitlines()
        return tuple(pane for line in lines if (pane := _parse_pane(line)) is not None)

    async def find(self, mark: str) -> Pane | None:
        """Return the pane of the session tagged with `mark`, if any."""
        return next((pane for pane in await self.panes() if pane.mark == mark), None)

    async def last_lines(self, pane: str, count: int) -> tuple[str, ...]:
        """Return the last `count` non-empty lines of a pane, even if its program has exited."""
        # Include scrollback, because tmux's "Pane is dead" line can push the program's output off the screen.
        result = await self._run("capture-pane", "-p", "-J", "-S", f"-{HEIGHT}", "-t", pane)
        lines = [line.rstrip() for line in result.stdout.decode("utf-8", "replace").splitlines()]
        return tuple([line for line in lines if line and not line.startswith(_DEAD)][-count:])

    def attach_command(self, pane: Pane) -> list[str]:
        """Return the command line that attaches the current terminal to `pane`."""
        return [tmux_program(self._env), *self._options, "attach-session", "-t", pane.pane]

    async def detach_clients(self, pane: Pane) -> None:
        """Detach all clients from the pane's session."""
        await self._run("detach-client", "-s", pane.session)

    async def exit_code(self, pane: str) -> int | None:
        """Return the exit code of the pane's program: None while it runs, and 0 if the pane no longer exists."""
        end = await self._exit_status(pane)
        if end.is_unreaped:
            # tmux missed the exit of its child. It reaps the child as soon as another one exits.
            await self._run("run-shell", "true")
            end = await self._exit_status(pane)
        if end.dead == "0":
            return None
        return int(end.status or 0) if not end.signal.isdigit() else 128 + int(end.signal)

    async def _exit_status(self, pane: str) -> _ExitStatus:
        template = "#{pane_dead}|#{pane_dead_status}|#{pane_dead_signal}|#{pane_pid}"
        result = await self._run("display-message", "-p", "-t", pane, template)
        return _ExitStatus(*[*result.stdout.decode().strip().split("|"), "", "", "", ""][:4])

    async def keep_screen(self, pane: Pane, *, keep: bool) -> None:
        """Set whether the pane and its last screen remain after the program exits."""
        await self._run("set-option", "-p", "-t", pane.pane, "remain-on-exit", "on" if keep else "off")

    async def end(self, pane: Pane) -> None:
        """Kill the pane's session, which hangs up the programs in it."""
        await self._run("kill-session", "-t", pane.session)


async def _env_changes_directory() -> bool:
    """Return whether `env` has the option `-C`, which BusyBox and older BSD systems lack."""
    try:
        probe = await trio.run_process([_ENV, "-C", "/", _ENV], env={}, stderr=subprocess.DEVNULL, check=False)
    except OSError:
        return False
    return probe.returncode == 0


def _quote(*words: str) -> str:
    """Quote one command of a tmux script. Octal escapes keep the parser from interpreting any byte."""
    return " ".join('"' + "".join(f"\\{byte:03o}" for byte in os.fsencode(word)) + '"' for word in words)


def _parse_pane(text: str) -> Pane | None:
    parts = text.strip("\n").split("|", 5)
    if len(parts) != 6 or not parts[0].startswith("%"):
        return None
    pane, pid, dead, tty, session, mark = parts
    return Pane(pane, int(pid or 0), dead == "1", tty, session, mark)
