"""Run git on a run's own repository, with none of the user's or an agent's settings, hooks or filters."""

import contextlib
import dataclasses
import errno
import io
import os
import re
import subprocess
import tempfile
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import IO, NamedTuple

from fleettrio._util.usertext import escaped
from fleettrio.errors import FleetTrioError
from fleettrio.git.safety import GIT_OPTIONS, git_environment
from fleettrio.runs.git.memory import Memory

_LIMIT_S = 1_800
_SETTINGS = (
    *("core.fsync=objects", "core.fsyncMethod=fsync", "core.fsyncObjectFiles=true"),  # the last is for git before 2.36
    *("core.bigFileThreshold=32m", "core.quotePath=false", "core.safecrlf=false"),
    *("gc.auto=0", "maintenance.auto=false", "index.version=2"),  # `cleaning.renew` edits the index
)
_NO_HOME = {"HOME": os.devnull, "XDG_CONFIG_HOME": os.devnull}
"""Hides the user's ignore and attributes files, and before git 2.32 also their configuration."""
_HOST_FAULTS = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG, errno.EIO, errno.EROFS, errno.ENOMEM, errno.EMFILE)
_CONSTANT = re.compile(
    r"(diff-tree -z --raw( -[\w=-]+)*|ls-tree -z|rev-parse|rev-list -1)( \^?[0-9a-f]{40,}(\^\{tree\})?)+( --)?"
)
"""Commands whose output never changes, since they only read objects by their ids. A recursive listing is too large."""
_RAW = ("--raw", "-r", "--ignore-submodules=none")
_DIFF_OF_COMMIT = re.compile(r"[0-9a-f]+\0((?::[^\0]*\0[^\0]*\0)*+)")
"""A commit's id and its entries, in the output of `diff-tree --stdin -z --raw`."""
_MAX_PREFETCHED = 4 * 2**20


class GitError(FleetTrioError):
    """git refused its input. A fault of the host, such as a full disk, is an `OSError` instead."""


class Change(NamedTuple):
    """One entry of a raw diff. For a merge, the old version is that of the first parent."""

    path: str
    status: str
    old_mode: str
    old: str
    mode: str
    new: str


def lines(items: Iterable[str]) -> str:
    return "".join(f"{item}\n" for item in items)


def terminated(items: Iterable[str]) -> str:
    return "".join(f"{item}\0" for item in items)


class _Process(subprocess.Popen[bytes]):
    def wait(self, timeout: float | None = None) -> int:
        """Wait without the timeout, for which Python may poll. git closes its output only as it exits."""
        return super().wait()


@dataclasses.dataclass(frozen=True)
class Git:
    """Runs commands in `cwd`. Each inherits `locks`, so a command that outlives the runner still holds them."""

    cwd: Path
    env: Mapping[str, str]
    locks: tuple[int, ...] = ()
    memory: Memory = dataclasses.field(default_factory=Memory, init=False, compare=False)
    """Not shared with a copy, which may be for another repository."""

    def using(self, **variables: Path | str) -> Git:
        """Return a copy with more variables."""
        env = {**self.env, **{name: str(value) for name, value in variables.items()}}
        return Git(Path(env.get("GIT_WORK_TREE", self.cwd)), env, self.locks)

    def __call__(self, *command: str, data: str | IO[bytes] = "", codes: tuple[int, ...] = (0,)) -> str:
        """Return a command's output, from memory if it cannot have changed."""

        def ask() -> str:
            return os.fsdecode(self.run(*command, data=data, codes=codes).stdout).removesuffix("\n")

        is_constant = not data and codes == (0,) and _CONSTANT.fullmatch(" ".join(command))
        return self.memory.recall(command, ask) if is_constant else ask()

    def run(
        self, *command: str, data: str | IO[bytes] = "", codes: tuple[int, ...] = (0,)
    ) -> subprocess.CompletedProcess[bytes]:
        """Run a command, which must exit with one of `codes`."""
        with self._started(command, subprocess.PIPE if isinstance(data, str) else data, subprocess.PIPE) as process:
            try:
                output, errors = process.communicate(os.fsencode(data) if isinstance(data, str) else None, _LIMIT_S)
            except subprocess.TimeoutExpired:
                raise TimeoutError(f"git {command[0]} took more than {_LIMIT_S} s in {self.cwd}") from None
        self._check(command[0], process.returncode, errors, codes)
        return subprocess.CompletedProcess(command, process.returncode, output, errors)

    def copy(self, *command: str, data: str = "", into: IO[bytes], limit: int = 2**60) -> bool:
        """Append a command's output to a file. Stop, and return False, once the file is longer than `limit`."""
        with tempfile.TemporaryFile() as given, tempfile.TemporaryFile() as errors:
            given.write(os.fsencode(data))
            given.seek(0)
            with self._started(command, given, errors) as process:
                assert process.stdout is not None
                while chunk := process.stdout.read(65_536):
                    into.write(chunk)
                    if into.tell() > limit:
                        return False
                process.wait()
            errors.seek(0)
            self._check(command[0], process.returncode, errors.read(65_536), (0,))
        return True

    def fields(self, command: str, *arguments: str, data: str = "") -> list[str]:
        """Run a command with `-z`, and split its output."""
        return self(command, "-z", *arguments, data=data).split("\0")[:-1]

    def changes(self, command: str, *arguments: str, data: str = "") -> list[Change]:
        """Run one of the low-level diff commands."""
        fields = self.fields(command, *_RAW, *arguments, data=data)
        changes = []
        for entry, path in zip(fields[::2], fields[1::2], strict=True):
            *versions, status = entry.lstrip(":").split()
            half = len(versions) // 2
            changes.append(Change(path, status, versions[0], versions[half], versions[half - 1], versions[-1]))
        return changes

    def prefetch_changes(self, spans: list[tuple[str, str]]) -> None:
        """Remember `changes("diff-tree", old, new)` for pairs of commits with one process, unless they are huge."""
        command = ("diff-tree", "-z", *_RAW)
        data, output = lines(f"{new} {old}" for old, new in spans), io.BytesIO()
        if spans and self.copy(*command, "--stdin", "--always", data=data, into=output, limit=_MAX_PREFETCHED):
            for span, diff in zip(spans, _DIFF_OF_COMMIT.findall(os.fsdecode(output.getvalue())), strict=True):
                self.memory.add((*command, *span), diff)

    def commits(self, names: Iterable[str]) -> dict[str, str]:
        """Map those of `names` that lead to a commit to that commit."""
        names = list(names)
        found = self("cat-file", "--batch-check=%(objectname)", data=lines(f"{name}^{{commit}}" for name in names))
        return {name: line for name, line in zip(names, found.splitlines(), strict=True) if " " not in line}

    def contains(self, commit: str, ancestor: str) -> bool:
        return commit == ancestor or not self("rev-list", "-1", ancestor, f"^{commit}", "--")

    @contextlib.contextmanager
    def _started(
        self, command: tuple[str, ...], given: int | IO[bytes], errors: int | IO[bytes]
    ) -> Iterator[subprocess.Popen[bytes]]:
        argv = ["git", *GIT_OPTIONS, *(word for setting in _SETTINGS for word in ("-c", setting)), *command]
        env = {**git_environment(str(self.cwd)), **_NO_HOME, **self.env}
        with _Process(
            argv, stdin=given, stdout=subprocess.PIPE, stderr=errors, cwd=self.cwd, env=env, pass_fds=self.locks
        ) as process:
            try:
                yield process
            finally:
                process.kill()

    def _check(self, name: str, code: int, errors: bytes, codes: tuple[int, ...]) -> None:
        """Raise the error of a command. git reports a system call's error only as text, here in the C locale."""
        if not code:
            return
        text = os.fsdecode(errors).replace("Out of diskspace", os.strerror(errno.ENOSPC))
        causes = (line for line in text.split("\n") if line and not line.startswith("warning:"))
        message = f"git {name} failed in {self.cwd}: {escaped(next(causes, f'exit code {code}'))[:500]}"
        fault = next((number for number in _HOST_FAULTS if f" {os.strerror(number)}\n" in text), 0)
        if fault or code < 0:
            raise OSError(fault or errno.EINTR, message)
        if code not in codes:
            raise GitError(message)
