"""Attach and save files for the Python clients. The work blocks, so the async client does it in a worker thread."""

import contextlib
import os
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any, NamedTuple, TypedDict

import msgspec

from fleettrio import schema
from fleettrio._util.transfers import Call, FileError
from fleettrio.client.effects import Operation
from fleettrio.client.errors import CallFailed
from fleettrio.client.pool import Pool
from fleettrio.config.paths import Paths
from fleettrio.errors import USAGE
lazy from fleettrio.config.decoding import describe_error


class AttachOptions(TypedDict, total=False):
    """Optional arguments of the methods that can send attachments."""

    attach: Iterable[str | os.PathLike[str]] | str | os.PathLike[str]
    attach_git: bool | str | os.PathLike[str]
    """A directory in the worktree to hand over, or true for the working directory."""
    base: str


class _Wanted(NamedTuple):
    paths: list[str | os.PathLike[str]]
    worktree: str
    base: str


def split_options(options: Mapping[str, Any]) -> tuple[_Wanted | None, dict[str, Any]]:
    """Return the requested attachments, if any, and the other options."""
    others = dict(options)
    attach, git, base = others.pop("attach", None), others.pop("attach_git", None), others.pop("base", "")
    if base and not git:
        raise ValueError("base requires attach_git")
    is_single = isinstance(attach, str | os.PathLike) or hasattr(attach, "read")  # a file would yield its lines
    paths: list[Any] = [attach] if is_single else list(attach or ())
    if isinstance(attach, bytes) or not all(isinstance(path, str | bytes | os.PathLike) for path in paths):
        raise TypeError("attach takes a path or a list of paths, not open files or their contents")
    worktree = os.curdir if git is True else os.fspath(git or "")
    return _Wanted(paths, worktree, base) if paths or worktree else None, others


class Files:
    """The file operations of one client. Each imports its module on first use, because most programs use neither."""

    def __init__(self, pool: Pool, paths: Paths) -> None:
        self._pool = pool
        self._paths = paths

    def attach(self, params: schema.Send | schema.Reply, wanted: _Wanted | None) -> Operation[list[str]]:
        """Upload the attachments and add them to `params`. Return the notes on the git work."""
        if wanted is None:
            return []
        _check_before_upload(params)

        def work(call: Call) -> tuple[list[schema.files.Attachment], list[str]]:
            from fleettrio.attachments.outgoing import GitWork, upload_all
            from fleettrio.attachments.reading import open_files

            git = None
            if wanted.worktree:
                to, re = (params.to, "") if isinstance(params, schema.Send) else ((), params.re)
                caller = self._pool.welcome.gid
                git = GitWork(
                    directory=wanted.worktree, base=wanted.base, paths=self._paths, caller=caller, to=to, re=re
                )
            with _client_errors(), open_files(wanted.paths) as sources:
                return upload_all(call, sources, git)

        params.files, notes = yield from self._pool.offload(work)
        return notes

    def save(self, msg_id: str, to: str | os.PathLike[str] | None) -> Operation[list[Path]]:
        """Save the attachments of a message, which may have none."""

        def work(call: Call) -> list[Path]:
            from fleettrio.attachments.saving import list_files, save

            with _client_errors():
                listed = list_files(call, msg_id)
                return save(call, listed, to) if listed.files else []

        return (yield from self._pool.offload(work))


def _check_before_upload(params: schema.Send | schema.Reply) -> None:
    """Raise the error with which the daemon would refuse the message."""
    try:
        msgspec.json.decode(msgspec.json.encode(params), type=type(params))
    except msgspec.ValidationError as problem:
        hint = "correct the value and try again"
        raise CallFailed(describe_error(problem), hint=hint, reason="bad-request", exit_code=USAGE) from None


@contextlib.contextmanager
def _client_errors() -> Iterator[None]:
    try:
        yield
    except FileError as problem:
        raise CallFailed(str(problem), hint=problem.hint, reason=problem.reason, exit_code=problem.exit_code) from None
