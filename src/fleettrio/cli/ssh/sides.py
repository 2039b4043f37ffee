"""Run fleettrio's own commands on either of the two machines, as its operator."""

import os
import re
import shlex
import subprocess
import sys
from collections.abc import Iterable

import msgspec

from fleettrio._util.versions import is_below_floor
from fleettrio.config.settings import load_config
from fleettrio.ssh.description import Description, describe
from fleettrio.ssh.links import operator_script
from fleettrio.ssh.probe import Machine
from fleettrio.ssh.shell import ConnectError, Login, ScriptFailed, last_lines


class Here:
    """This machine. The environment has its operator token."""

    def describe(self) -> Description:
        return describe(load_config(os.environ))

    def run(self, *words: str, given: str = "", shows_progress: bool = False) -> str:
        done = subprocess.run(
            [sys.executable, "-P", "-m", "fleettrio", *words],
            input=given.encode(),
            stdout=subprocess.PIPE,
            stderr=None if shows_progress else subprocess.PIPE,
            check=False,
        )
        if done.returncode:
            raise _explain(words, "this host", done.returncode, os.fsdecode(done.stderr or b""))
        return os.fsdecode(done.stdout)


class There:
    """The other machine."""

    def __init__(self, login: Login, machine: Machine) -> None:
        self._login, self.machine = login, machine
        self._token_file = ""

    def describe(self) -> Description:
        """Describe the host. A damaged copy that `connect` installed counts as none, so that it is replaced."""
        machine, where = self.machine, self._login.destination
        if not machine.command:
            return Description(node=machine.node)
        try:
            if machine.is_users_own:
                self._check_release()
            output = self._ask("remote", "describe")
        except ScriptFailed as error:
            if machine.is_users_own or error.errors.startswith("error: "):
                raise _explain(["remote"], where, error.code, error.errors) from None
            return Description(node=machine.node)
        try:
            described = msgspec.json.decode(output, type=Description)
        except msgspec.DecodeError, UnicodeError:
            message = f"fleettrio on {where} printed something unexpected: {last_lines(output)}"
            raise ConnectError("step-failed", message, f"check {machine.program} there") from None
        self._token_file = described.token_file
        return described

    def run(self, *words: str, given: str = "") -> str:
        where, script = self._login.destination, operator_script(self.machine.command, self._token_file, *words)
        try:
            return self._login.run(f"`fleettrio {words[0]}` on {where}", script, [given.encode()])
        except ScriptFailed as error:
            raise _explain(words, where, error.code, error.errors) from None

    def _check_release(self) -> None:
        """Refuse the user's own installation if it is outdated, before it can create any file."""
        if is_below_floor(self._ask("--version").strip().rpartition(" ")[2]):
            where = self._login.destination
            message = f"the fleettrio that is installed on {where} ({self.machine.program}) is too old for `connect`"
            raise ConnectError("too-old", message, "upgrade it, or remove it so that `connect` installs one")

    def _ask(self, *words: str) -> str:
        return self._login.run(self._login.destination, f"exec {shlex.join((*self.machine.command, *words))}")


def _explain(words: Iterable[str], where: str, code: int, errors: str) -> ConnectError:
    """Turn the `error:` and `hint:` lines of a failed command into an error that says where it ran."""
    said, _, hint = errors.partition("\nhint: ")
    said = last_lines(re.sub(r"(?m)^error: ", "", said)) or f"exit code {code}"
    hint = f"on {where}: {last_lines(hint)}" if hint else "correct that, then run the same command again"
    return ConnectError("step-failed", f"`fleettrio {next(iter(words))}` failed on {where}: {said}", hint)
