"""A private OpenSSH server on loopback, which needs no root and reads nothing from `~/.ssh`."""

import contextlib
import os
import pwd
import shlex
import shutil
import subprocess
from collections.abc import Mapping
from pathlib import Path
from typing import Self

import psutil

from fleettrio.bench.processes import MeasurementFailed
from fleettrio.testing.hosts import end_process
from fleettrio.testing.ports import held_port
from fleettrio.testing.waiting import wait_until

_PRIVILEGE_SEPARATION = "Missing privilege separation directory: "


def write_program(file: Path, *words: str) -> None:
    """Write a script that runs `words` with its own arguments added."""
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(f'#!/bin/sh\nexec {shlex.join(words)} "$@"\n', "utf-8")
    file.chmod(0o700)


def _find(name: str) -> str:
    if program := shutil.which(name, path=os.pathsep.join((*os.get_exec_path(), "/usr/sbin"))):
        return os.path.abspath(program)
    hint = "install OpenSSH's server and client (on Debian: apt install openssh-server); it need not be running"
    raise MeasurementFailed(f"this benchmark needs `{name}`, which is not installed", hint=hint)


class Sshd:
    """A context manager. With the `ssh` in `bin`, any destination logs in as this user, with the variables `env`."""

    def __init__(self, folder: Path, env: Mapping[str, str]) -> None:
        """Raise `MeasurementFailed` if OpenSSH is missing."""
        self._sshd, self._ssh, self._keygen, self.scp = map(_find, ("sshd", "ssh", "ssh-keygen", "scp"))
        self._folder, self._env = folder, env
        self.bin = folder / "bin"
        self.port = 0
        self._stack = contextlib.ExitStack()

    def __enter__(self) -> Self:
        folder = self._folder
        write_program(self.bin / "ssh", self._ssh, "-F", str(folder / "ssh_config"))
        for key in ("host", "user"):
            subprocess.run([self._keygen, "-q", "-t", "ed25519", "-N", "", "-f", folder / key], check=True)
        (folder / "known_hosts").write_text(f"bench {(folder / 'host.pub').read_text()}")
        with held_port() as holder:
            self.port = holder.getsockname()[1]
        variables = " ".join(_quoted(f"{name}={value}") for name, value in self._env.items())
        (folder / "sshd_config").write_text(
            f"ListenAddress 127.0.0.1:{self.port}\nHostKey {_quoted(folder / 'host')}\nPidFile none\n"
            f"AuthorizedKeysFile {_quoted(folder / 'user.pub')}\nAuthenticationMethods publickey\nStrictModes no\n"
            f"PermitUserRC no\nSubsystem sftp internal-sftp\nSetEnv {variables}\n"
        )
        self.route_through(self.port)
        with contextlib.ExitStack() as stack, (folder / "log").open("wb") as log:
            command = [self._sshd, "-D", "-e", "-f", str(folder / "sshd_config")]
            self._server = subprocess.Popen(command, stdin=subprocess.DEVNULL, stderr=log, start_new_session=True)
            stack.callback(self._stop)
            wait_until("sshd listens", self._is_listening)
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self._stack.close()

    def route_through(self, port: int) -> None:
        """Make later logins connect to `port`."""
        (self._folder / "ssh_config").write_text(
            f"HostName 127.0.0.1\nPort {port}\nUser {pwd.getpwuid(os.getuid()).pw_name}\nHostKeyAlias bench\n"
            f"UserKnownHostsFile {_quoted(self._folder / 'known_hosts')}\nIdentityAgent none\nBatchMode yes\n"
            f"IdentityFile {_quoted(self._folder / 'user')}\n"
        )

    def sessions(self) -> list[psutil.Process]:
        """Return the processes of the logins: the server's own, and the commands that they run."""
        return psutil.Process(self._server.pid).children(recursive=True)

    def _is_listening(self) -> bool:
        has_exited, said = self._server.poll() is not None, (self._folder / "log").read_text().strip()
        if has_exited:
            hint = "create that directory, or run as another user than root" if _PRIVILEGE_SEPARATION in said else ""
            raise MeasurementFailed(f"sshd does not start: {said}", hint=hint)
        return "listening" in said

    def _stop(self) -> None:
        if self._server.poll() is None:
            for process in self.sessions():
                with contextlib.suppress(psutil.NoSuchProcess):
                    process.kill()
        end_process(self._server)


def _quoted(value: object) -> str:
    return '"' + str(value).replace("\\", "\\\\").replace('"', '\\"') + '"'
