"""A tmux driver that reads panes and writes bytes to them. It contains no delivery policy.

The driver works around the following behaviour of tmux (observed with 3.3a):

- Pasting into a dead pane crashes the server and all its panes. In copy mode, a paste loses its brackets and keys are
  discarded with exit code 0. Pastes and keys therefore go through `if-shell -F`, so that the server checks the pane and
  writes to it atomically, and reports whether it did.
- `paste-buffer -p` without `-r` turns line feeds into Enter. `send-keys -l` drops a trailing `;` and rejects long text,
  so text is loaded into a buffer from standard input.
- With `synchronize-panes`, `send-keys` also types into the other panes of the window. `paste-buffer` never does, so a
  synchronised pane gets a key as an unbracketed paste of its control character.
- A pane whose input is disabled (`select-pane -d`) discards a paste with exit code 0.
- In a locale other than UTF-8, the client prints `_` for non-ASCII characters unless it is given `-u`.
- A dialog can open between reading the screen and pressing Enter, and Enter would answer it. Enter can therefore be
  made conditional on a word being on the screen, which the server checks atomically.
- `$TMUX` is unset, because it would make a bare `%3` refer to whichever server the daemon happens to run in.
"""

import contextlib
import os
import re
import secrets
import subprocess
from collections.abc import Mapping, Sequence

import trio

from fleettrio._util.environment import without_secrets
from fleettrio.errors import ConfigError
from fleettrio.panes.terminal import DOUBLE_ESCAPE, EnterForm, PaneFacts, Screen, TerminalError
from fleettrio.panes.tmux_program import tmux_program

COMMAND_LIMIT_S = 10.0
"""Timeout for one tmux call. Typing into a slower server is not safe."""

_TARGET = re.compile(r"(?:(?P<socket>[^:\s]+):)?(?P<pane>%\d{1,9})")
_FIELDS = (
    "pane_id",
    "pane_dead",
    "pane_in_mode",
    "pane_input_off",
    "pane_pid",
    "pane_width",
    "pane_height",
    "cursor_x",
    "cursor_y",
    "alternate_on",
    "bracket_paste_flag",
    "pane_tty",
)
_FORMAT = "|".join([*(f"#{{{field}}}" for field in _FIELDS), "#{s/[|]/_/:pane_current_command}", "#{pane_title}"])
_NOT_FOUND_ERRORS = ("can't find pane", "no server running", "error connecting to")
_WRITABLE = "#{?pane_dead,0,#{?pane_in_mode,0,#{?pane_input_off,0,1}}}"


class TmuxError(TerminalError):
    """A tmux command failed. `may_have_run` is False if it certainly had no effect."""


def parse_target(target: str) -> tuple[str | None, str]:
    """Split `%3` or `socket:%3` into the socket (or None) and the pane id. Raises `ConfigError` if it is malformed."""
    if match := _TARGET.fullmatch(target):
        return match["socket"], match["pane"]
    raise ConfigError(
        [f"{target!r} is not a tmux pane"],
        hint="give a pane id such as %3, or socket:%3 for another server; `tmux display -p '#{pane_id}'` prints it",
    )


class Tmux:
    """A stateless client for one tmux server, which runs the `tmux` command for each call.

    `socket` is a name (`tmux -L`), a path (`-S`), or None for the user's default server. `env` extends the environment
    of this process.
    """

    def __init__(self, socket: str | None = None, env: Mapping[str, str] | None = None) -> None:
        self.socket = socket
        merged = without_secrets({**os.environ, **(env or {})})
        self._env = {key: value for key, value in merged.items() if key not in ("TMUX", "TMUX_PANE")}
        server = [] if socket is None else ["-S" if "/" in socket else "-L", socket]
        self._options = ["-u", *server]

    async def resolve(self, target: str) -> str | None:
        """Resolve any tmux target, such as `work:0.1`, to a pane id. Return None if no pane matches."""
        result = await self._run("display-message", "-p", "-t", target, "#{pane_id}")
        return result.stdout.decode().strip() or None

    async def exists(self, pane: str) -> bool:
        return await self.facts(pane) is not None

    async def facts(self, pane: str) -> PaneFacts | None:
        """Return the metadata of `pane`, or None if the pane or the server does not exist."""
        result = await self._run("display-message", "-p", "-t", pane, _FORMAT)
        return _parse_facts(result.stdout.decode("utf-8", "replace").rstrip("\n"))

    async def capture(self, pane: str) -> tuple[str, ...] | None:
        """Return the visible lines with wrapped lines joined, or None if the pane does not exist."""
        screen = await self.snapshot(pane, joined=True)
        return screen.lines if screen else None

    async def history(self, pane: str, lines: int) -> str:
        """Return the screen and up to `lines` lines of scrollback before it, or "" if the pane does not exist."""
        # The scrollback of a full-screen program's pane holds only what was there before the program started.
        screen = f"capture-pane -p -t {pane}"
        result = await self._run("if-shell", "-F", "-t", pane, "#{alternate_on}", screen, f"{screen} -J -S -{lines}")
        return result.stdout.decode("utf-8", "replace")

    async def snapshot(self, pane: str, *, joined: bool) -> Screen | None:
        """Read a pane's metadata and visible lines atomically. Return None if the pane does not exist.

        `joined` merges the rows that tmux wrapped. tmux keeps a row's wrap flag even after a program redraws the row,
        so read full-screen programs without it.
        """
        capture = ("capture-pane", "-p", *(["-J"] if joined else []), "-t", pane)
        result = await self._run("display-message", "-p", "-t", pane, _FORMAT, ";", *capture)
        first, _, rest = result.stdout.decode("utf-8", "replace").partition("\n")
        facts = _parse_facts(first)
        if facts is None:
            return None
        # Strip only ordinary spaces, because some prompts end in a no-break space.
        return Screen(facts, tuple(line.rstrip(" ") for line in rest.split("\n")[: facts.height]))

    async def paste(self, pane: str, data: bytes) -> bool:
        """Paste `data`, bracketed if the program enabled bracketed paste. Return False if nothing was written.

        Raises `TmuxError`, whose `may_have_run` indicates whether bytes may have been written. They may also have been
        written after cancellation.
        """
        name = _buffer_name()
        load, written = ("load-buffer", "-b", name, "-", ";"), False
        try:
            written = await self._guarded(pane, f"paste-buffer -p -r -d -b {name} -t {pane}", _WRITABLE, load, data)
        finally:
            if not written:
                await self._delete_buffer(name)
        return written

    async def send_enter(self, pane: str, form: EnterForm, shown: str = "") -> bool:
        """Press Enter in this pane only, if `shown` (letters, digits and slashes) is on the screen.

        Returns False if it was not pressed. Raises as `paste`.
        """
        test = f"#{{&&:{_WRITABLE},#{{C:{shown}}}}}" if shown else _WRITABLE
        return await self._press(pane, form, b"\r", test)

    async def send_key(self, pane: str, key: str) -> bool:
        """Press `Escape`, `Down` or a control key such as `C-c` in this pane only. See `send_enter` for the result."""
        if key == DOUBLE_ESCAPE:  # in the CSI u encoding, since two plain ones would be read as Alt-Escape
            sent = b"\x1b[27u" * 2
            return await self._press(pane, f"-H {sent.hex(' ')}", sent, _WRITABLE)
        sent = {"Escape": b"\x1b", "Down": b"\x1b[B"}.get(key) or bytes([ord(key[-1]) & 0x1F])
        return await self._press(pane, key, sent, _WRITABLE)

    async def _press(self, pane: str, key: str, sent: bytes, test: str) -> bool:
        name, escaped = _buffer_name(), "".join(f"\\{byte:03o}" for byte in sent)
        as_paste = f'set-buffer -b {name} "{escaped}" ; paste-buffer -d -b {name} -t {pane}'
        as_key = f"send-keys -t {pane} {key}"
        command = f"if-shell -F -t {pane} '#{{pane_synchronized}}' '{as_paste}' '{as_key}'"
        return await self._guarded(pane, command, test)

    async def _guarded(self, pane: str, command: str, test: str, first: Sequence[str] = (), data: bytes = b"") -> bool:
        """Run `first`, which reads `data`, then `command` if the pane passes `test`, which is checked atomically."""
        test = f"#{{&&:#{{==:#{{pane_id}},{pane}}},{test}}}"  # if-shell accepts a target that does not exist
        branches = (f"{command} ; display-message -p done", "display-message -p refused")
        result = await self._run(*first, "if-shell", "-F", "-t", pane, test, *branches, data=data)
        output = result.stdout.decode("utf-8", "replace").split()
        if output == ["done"]:
            return True
        stderr = result.stderr.decode("utf-8", "replace").strip()
        if output == ["refused"] or any(fragment in stderr for fragment in _NOT_FOUND_ERRORS):
            return False
        raise TmuxError(f"tmux did not confirm the command: {stderr or 'no output'}", may_have_run=True)

    async def _delete_buffer(self, name: str) -> None:
        """Delete a buffer that was not pasted, so that the message does not remain in the server."""
        with trio.move_on_after(2, shield=True), contextlib.suppress(TmuxError):
            await self._run("delete-buffer", "-b", name)

    async def _run(
        self, *command: str, data: bytes = b"", env: Mapping[str, str] | None = None, prefix: Sequence[str] = ()
    ) -> subprocess.CompletedProcess[bytes]:
        """Run one tmux client with a timeout. The exit code is not checked, because it is unreliable in tmux 3.3.

        `env` replaces the default environment, and `prefix` is prepended to the command line.
        """
        env = self._env if env is None else env
        try:
            with trio.fail_after(COMMAND_LIMIT_S):
                return await trio.run_process(
                    [*prefix, tmux_program(env), *self._options, *command],
                    stdin=data or subprocess.DEVNULL,
                    capture_stdout=True,
                    capture_stderr=True,
                    check=False,
                    env=env,
                    cwd="/",  # a server started by this client would keep its directory
                )
        except trio.TooSlowError as error:
            raise TmuxError(f"tmux did not respond within {COMMAND_LIMIT_S:.0f} s", may_have_run=True) from error
        except OSError as error:
            raise TmuxError(f"cannot run tmux: {error.strerror}", hint="install the tmux package") from error


def _buffer_name() -> str:
    return f"fleettrio-{secrets.token_hex(8)}"


def _parse_facts(line: str) -> PaneFacts | None:
    parts = line.split("|", len(_FIELDS) + 1)
    if len(parts) != len(_FIELDS) + 2 or not parts[0].startswith("%"):
        return None
    pane, dead, mode, off, pid, width, height, cursor_x, cursor_y, alternate, brackets, tty, command, title = parts
    return PaneFacts(
        pane=pane,
        dead=dead == "1",
        in_mode=mode not in ("", "0"),
        input_disabled=off == "1",
        pid=int(pid or 0),
        width=int(width or 0),
        height=int(height or 0),
        cursor_x=int(cursor_x or 0),
        cursor_y=int(cursor_y or 0),
        alternate=alternate == "1",
        takes_brackets=brackets == "1" if brackets else None,
        tty=tty,
        command=command,
        title=title,
    )
