"""One attempt to open a link: run ssh, read the greeting, run the tunnel, and say why it ended."""

import contextlib
import os
import re
import signal
import subprocess
from collections.abc import Callable, Mapping

import msgspec
import trio

from fleettrio.config.settings import Config
from fleettrio.ssh.far_end import Greeting, local_end
from fleettrio.ssh.links import Link, operator_script
from fleettrio.ssh.shell import MARKER, MARKER_LIMIT_S, SSH_FAILED, Login, framed, last_lines
from fleettrio.ssh.tunnel import PROTOCOL, Ending, run_tunnel

_UNATTENDED = ("-oBatchMode=yes", "-oControlMaster=no", "-oControlPersist=no", "-oConnectTimeout=20", "-oLogLevel=INFO")
"""ControlPersist would hide a jump host's errors, and a lower log level the server's banner."""
_CHANGED_KEY = re.compile("HOST IDENTIFICATION HAS CHANGED|Host key verification failed")
_REFUSED_LOGIN = re.compile(r"Permission denied \(|Too many authentication failures|Authentication failed")
_HELD_LOGIN = re.compile(r"\S(?<!during banner exchange)\s*Connection to \S+ port \d+ timed out")
"""The server has shown a text and then waited, as Tailscale does for an approval in a browser."""
_KEPT_BYTES = 16_384
_EXIT_LIMIT_S = 2.0
_PIPE_ERRORS = (trio.BrokenResourceError, trio.ClosedResourceError)


class Failure(msgspec.Struct, frozen=True):
    """The state in which an attempt leaves its link."""

    state: str
    detail: str
    is_login_dead: bool = False
    """Whether the shared login, if there is one, has stopped carrying data."""


class Attempt:
    """One run of ssh."""

    def __init__(self, config: Config, host: str, link: Link, on_up: Callable[[Greeting], None]) -> None:
        self._config, self._host, self._link, self._on_up = config, host, link, on_up
        self._printed = b""
        self._errors = b""
        self._has_begun = False

    async def run(self, env: Mapping[str, str]) -> Failure:
        """Return when the link has ended. ssh gets no terminal, and no program with which to ask questions."""
        login, pipe = Login(self._config.paths, self._link.ssh), subprocess.PIPE
        try:
            ssh = await trio.lowlevel.open_process(
                login.argv(*_UNATTENDED),
                cwd=login.folder,
                # BatchMode does not reach the ssh for a jump host.
                env={**env, "SSH_ASKPASS_REQUIRE": "never", "DISPLAY": ""},
                start_new_session=True,
                stdin=pipe,
                stdout=pipe,
                stderr=pipe,
            )
        except OSError as error:
            return Failure("broken", f"cannot run ssh: {error.strerror}")
        assert ssh.stdio is not None
        assert ssh.stderr is not None
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._collect_errors, ssh.stderr)
                ending = await self._converse(ssh.stdio)
                nursery.cancel_scope.relative_deadline = _EXIT_LIMIT_S if ending.reason == "closed" else 0
                await ssh.wait()
            return self._explain(ending, ssh.returncode)
        finally:
            with trio.CancelScope(shield=True):
                if ssh.returncode is None:
                    with contextlib.suppress(ProcessLookupError, PermissionError):
                        os.killpg(ssh.pid, signal.SIGKILL)  # with its proxy command
                await ssh.stdio.aclose()
                await ssh.stderr.aclose()
                await ssh.wait()

    async def _collect_errors(self, stream: trio.abc.ReceiveStream) -> None:
        async for data in stream:
            self._errors = (self._errors + data)[-_KEPT_BYTES:]

    async def _converse(self, wire: trio.abc.Stream) -> Ending:
        link = self._link
        words = ("remote", "tunnel", str(PROTOCOL), self._host, link.fleet)
        try:
            with trio.fail_after(MARKER_LIMIT_S):
                await wire.send_all(framed(operator_script(link.command, link.token_file, *words)))
                await self._read_until(wire, MARKER)
                self._has_begun = True
                greeting = msgspec.json.decode(await self._read_until(wire, b"\n"), type=Greeting)
        except trio.TooSlowError:
            return Ending("no-greeting", f"fleettrio did not start there within {MARKER_LIMIT_S:.0f} s")
        except _PIPE_ERRORS:
            return Ending("closed")
        except msgspec.DecodeError:
            return Ending("malformed", "the other end sent no valid greeting")
        if _CHANGED_KEY.search(self._ssh_errors):  # StrictHostKeyChecking=no only warns
            return Ending("changed-key")
        return await run_tunnel(wire, local_end(self._config), lambda: self._on_up(greeting))

    async def _read_until(self, wire: trio.abc.Stream, end: bytes) -> bytes:
        """Read up to `end` and no further, since frames may follow it."""
        self._printed = b""
        while not self._printed.endswith(end):
            if not (byte := await wire.receive_some(1)):
                raise trio.BrokenResourceError
            self._printed = self._printed[-_KEPT_BYTES:] + byte
        line, self._printed = self._printed, b""
        return line

    @property
    def _ssh_errors(self) -> str:
        """What was written to standard error before the script began."""
        return os.fsdecode(self._errors.partition(MARKER)[0])

    def _explain(self, ending: Ending, code: int | None) -> Failure:
        output = last_lines(os.fsdecode(self._printed + self._errors))
        if _CHANGED_KEY.search(self._ssh_errors):
            return Failure(
                "host-key", f"ssh does not accept the host key of {self._link.ssh}: it is new or has changed"
            )
        needs_user = _REFUSED_LOGIN.search(self._ssh_errors) or _HELD_LOGIN.search(self._ssh_errors)
        if code == SSH_FAILED and not self._has_begun and needs_user:
            return Failure("needs-login", output)
        if ending.reason in ("no-greeting", "malformed", "failed"):
            detail = f"{ending.detail}; last output: {output}" if output else ending.detail
            return Failure("broken", detail, is_login_dead=ending.reason == "no-greeting")
        if ending.reason == "closed" and code is not None and (0 < code < 128 or (code == 0 and not self._has_begun)):
            return Failure("broken", output or f"the command there exited with code {code}")
        detail = ending.detail or output or "the connection was closed"
        return Failure("retrying", detail, is_login_dead=ending.reason == "silent")
