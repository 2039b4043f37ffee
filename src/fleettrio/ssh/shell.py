"""Run scripts on another machine through the user's own `ssh`.

The login shell there sees only the word `sh`. The script goes to its standard input and starts by printing a marker, so
that the output of start-up files can be ignored.
"""

import contextlib
import hashlib
import os
import re
import shlex
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import IO, NamedTuple

from fleettrio.config.paths import Paths
from fleettrio.errors import FleetTrioError
from fleettrio.identity.private_files import make_private_folder
from fleettrio.transports.text.sanitise import one_line

MARKER = b"fleettrio-begins-here\n"
MARKER_LIMIT_S = 60.0
_IDLE_S = 300
"""How long the shared login stays open while nothing uses it, as during a restart of the daemon."""
_OPTIONS = (
    *("ClearAllForwardings=yes", "RemoteCommand=none", "PermitLocalCommand=no"),
    *("ServerAliveInterval=10", "ServerAliveCountMax=3"),
)
_SHARED = ("-oControlMaster=auto", f"-oControlPersist={_IDLE_S}", "-oServerAliveCountMax=30")
"""ssh's limit on silence also applies while the server waits for an approval in a browser, so this allows 5 minutes.
The daemon notices a dead link sooner, and then closes the login.
"""
_DESTINATION = re.compile(r"(?!.*(?:^|[@/\[])-)(?:ssh://)?(?:[\w.@%+\\-]+@)?[\w.:%+/\[\]-]+")
"""ssh passes a destination to `ProxyCommand` and `Match exec`, so it may have nothing that a shell would interpret."""
SSH_FAILED = 255
_OUTPUT_LIMIT = 1 << 20
_POLL_S = 0.01


class ConnectError(FleetTrioError):
    """A step of `fleettrio connect` failed or was refused. `reason` is the code in its JSON output."""

    def __init__(self, reason: str, message: str, hint: str = "") -> None:
        super().__init__(message, hint=hint)
        self.reason = reason


class ScriptFailed(ConnectError):
    """A script ran, and exited with `code`. `errors` is what it wrote to standard error."""

    def __init__(self, step: str, code: int, errors: str) -> None:
        message = f"{step} failed: {last_lines(errors) or f'exit code {code}'}"
        super().__init__("step-failed", message, "correct that, then run the same command again")
        self.code, self.errors = code, errors


def is_destination(text: str) -> bool:
    """Return whether `text` can be given to ssh as a destination."""
    return len(text) <= 255 and _DESTINATION.fullmatch(text) is not None


def framed(script: str, *, marks_errors: bool = True) -> bytes:
    """Return the input for `sh`. It reads all of this before it prints the marker, so later input reaches `script`."""
    mark = f"echo {MARKER.decode().strip()}"
    marks = f"{mark} >&2; {mark}" if marks_errors else mark
    return os.fsencode(f"{{ {marks}; set -e; {script}\nexit; }}\n")


def last_lines(output: str) -> str:
    """Return the end of a program's output, after any marker, as one line that is safe to print."""
    text = output.rpartition(MARKER.decode())[2].strip()
    return one_line(text if len(text) <= 600 else f"…{text[-600:]}", 601)


class _Proxy(NamedTuple):
    shell: str
    errors: IO[str]


@contextlib.contextmanager
def _proxy_errors(parent: Path) -> Iterator[_Proxy | None]:
    """Yield a SHELL for ssh that saves what a jump host or proxy command says, or None if `parent` forbids programs.

    With ControlPersist, ssh discards those messages, which may be a refusal or the address at which to approve a login.
    """
    with tempfile.TemporaryDirectory(dir=parent) as folder:
        script = Path(folder, "shell")
        saved = f"{folder}/errors"
        shell = shlex.quote(os.environ.get("SHELL") or "/bin/sh")
        script.write_bytes(os.fsencode(f'#!/bin/sh\nSHELL={shell}; exec "$SHELL" "$@" 2>> {shlex.quote(saved)}\n'))
        script.chmod(0o700)
        with open(saved, "w+", encoding="utf-8", errors="replace") as errors:
            yield _Proxy(str(script), errors) if os.access(script, os.X_OK) else None


class Login:
    """The login to one destination, which `connect` opens and shares with the daemon."""

    def __init__(self, paths: Paths, destination: str) -> None:
        self.destination = destination
        self.folder = paths.ssh_dir
        """The working directory for `argv`. The control socket's path is relative, as ssh limits and expands it."""
        self._socket = f"login-{hashlib.sha256(destination.encode()).hexdigest()[:12]}"

    @property
    def is_open(self) -> bool:
        return Path(self.folder, self._socket).exists()

    def argv(self, *options: str) -> list[str]:
        """Return the command that runs `sh` on the other machine, through the shared login if that is open."""
        own = (f"-o{each}" for each in _OPTIONS)
        return ["ssh", "-T", "-a", "-x", "-S", self._socket, *options, *own, "--", self.destination, "sh"]

    @contextlib.contextmanager
    def opened(self) -> Iterator[None]:
        """Log in, unless the login is open, and keep it open during the block. ssh may ask the user questions."""
        make_private_folder(self.folder)
        with contextlib.ExitStack() as session:
            with _proxy_errors(self.folder) as proxy:
                session.enter_context(self._session("exec cat > /dev/null", None, *_SHARED, proxy=proxy))
            yield

    def close(self) -> None:
        """End the shared login, and all that uses it."""
        if self.is_open:
            with contextlib.suppress(OSError, subprocess.TimeoutExpired):
                argv = ["ssh", "-F", os.devnull, "-S", self._socket, "-O", "exit", "--", "shared"]
                subprocess.run(argv, cwd=self.folder, input=b"", capture_output=True, timeout=5, check=False)
            Path(self.folder, self._socket).unlink(missing_ok=True)

    def run(self, step: str, script: str, given: Iterable[bytes] = ()) -> str:
        """Run `script` with `sh -e` and return its output. `given` is its input, and `step` names it in errors."""
        with tempfile.TemporaryFile() as errors, self._session(script, errors, "-oControlMaster=no") as (ssh, output):
            assert ssh.stdin is not None
            with contextlib.suppress(BrokenPipeError), ssh.stdin:
                ssh.stdin.writelines(given)
            code, said = ssh.wait(), os.fsdecode(_read(errors).rpartition(MARKER)[2])
            if code == SSH_FAILED:
                message = f"{step} failed: the connection to {self.destination} was lost"
                raise ConnectError("ssh", message, "run the same command again")
            if code:
                raise ScriptFailed(step, code, said)
            return os.fsdecode(_read(output).partition(MARKER)[2])

    @contextlib.contextmanager
    def _session(
        self, script: str, errors: IO[bytes] | None, *options: str, proxy: _Proxy | None = None
    ) -> Iterator[tuple[subprocess.Popen[bytes], IO[bytes]]]:
        """Yield ssh and its output once `script` has begun."""
        env = {**os.environ, "SHELL": proxy.shell} if proxy else None
        was_open = self.is_open
        with tempfile.TemporaryFile() as output:
            try:
                ssh = subprocess.Popen(
                    self.argv(*options), cwd=self.folder, env=env, stdin=subprocess.PIPE, stdout=output, stderr=errors
                )
            except FileNotFoundError:
                raise ConnectError("ssh", "ssh is not installed on this machine", "install OpenSSH's client") from None
            assert ssh.stdin is not None
            try:
                with contextlib.suppress(BrokenPipeError):
                    ssh.stdin.write(framed(script, marks_errors=errors is not None))
                    ssh.stdin.flush()
                self._await_marker(ssh, output, errors, proxy, was_open=was_open)
                yield ssh, output
            finally:
                ssh.kill()  # a terminated client of a shared login may wait for a dead link
                ssh.wait()
                with contextlib.suppress(BrokenPipeError):
                    ssh.stdin.close()

    def _await_marker(
        self,
        ssh: subprocess.Popen[bytes],
        output: IO[bytes],
        errors: IO[bytes] | None,
        proxy: _Proxy | None,
        *,
        was_open: bool,
    ) -> None:
        since = time.monotonic()
        while True:
            code = ssh.poll()
            if proxy:
                sys.stderr.write(proxy.errors.read())
                sys.stderr.flush()
            if MARKER in (printed := _read(output)):
                return
            if not self.is_open:
                since = time.monotonic()  # the user may be typing a password
            if code is not None or time.monotonic() - since > MARKER_LIMIT_S:
                break
            time.sleep(_POLL_S)
        said = last_lines(os.fsdecode(printed + (_read(errors) if errors else b"")))
        if code is None and was_open and not said:
            self.close()
            raise ConnectError("ssh", f"the connection to {self.destination} was lost", "run the same command again")
        if code == SSH_FAILED:
            message = f"`ssh {self.destination}` failed"
            hint = (
                f"make `ssh {self.destination}` work, then try again; "
                "paths in your ssh configuration, such as IdentityFile, must be absolute or start with ~/"
            )
        else:
            message = f"the login shell on {self.destination} did not run `sh`"
            hint = f"make its start-up files neither wait nor exit: `echo date | ssh {self.destination} sh` must work"
        raise ConnectError("ssh" if code == SSH_FAILED else "no-shell", f"{message}: {said}" if said else message, hint)


def _read(file: IO[bytes]) -> bytes:
    """Return the end of a file, without moving the offset at which ssh writes."""
    return os.pread(file.fileno(), _OUTPUT_LIMIT, max(0, os.fstat(file.fileno()).st_size - _OUTPUT_LIMIT))
