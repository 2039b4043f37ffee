"""The process that reads and saves files for one MCP tool call, with the permissions of `fleettrio mcp`.

1. The daemon checks the call and identifies its caller, then sends the proxy a ticket.
2. The proxy starts this process, with the ticket and its own tag on standard input.
3. This process presents the ticket on a new connection, and receives a `Job`.
4. It calls the methods for files or projects as the tool's caller, and finally `done` with its `Outcome`.

If a method for files fails or the tool call is cancelled, the daemon closes the connection and reports the error.
A separate process keeps the proxy small and responsive, and still starts if fleettrio is upgraded during a session.
"""

import contextlib
import os
import socket
import sys
from pathlib import Path
from typing import IO, Any

import msgspec

from fleettrio._util.locations import connect_client
from fleettrio._util.transfers import Call, FileError
from fleettrio.attachments.confined import Confinement
from fleettrio.attachments.handover import handover_instructions
from fleettrio.attachments.outgoing import GitWork, upload_all
from fleettrio.attachments.reading import check_count
from fleettrio.attachments.saving import save
from fleettrio.config.paths import resolve_paths, resolve_socket
from fleettrio.git.projects.fetching import fetch_work
from fleettrio.git.projects.sending import send_project
from fleettrio.integrations.harnesses.programs import DOWNLOAD_PREFIX, TOKEN_VARIABLE
from fleettrio.schema import METHODS, Mcp
from fleettrio.schema.files import Attachment, FileList
from fleettrio.schema.projects import Fetched
from fleettrio.schema.spawns import Spawn, StartPoint

DONE, FAILURE = "done", "failure"


class Failure(msgspec.Struct):
    """Takes the place of a method's result, under the key `FAILURE`."""

    reason: str
    message: str
    hint: str
    exit_code: int


class Job(msgspec.Struct, kw_only=True):
    """Files to attach, a message whose files to `save`, a spawn whose `project` to send, or agents to `fetch`."""

    cwd: str = ""
    paths: list[str] = []
    git: bool = False
    base: str = ""
    to: list[str] = []
    """The recipients, whose commits determine the default base."""
    save: FileList | None = None
    project: Spawn | None = None
    fetch: list[str] = []


class Outcome(msgspec.Struct, kw_only=True):
    """The result of a job. `error` has the reason code, the message and the hint of a failure."""

    files: list[Attachment] = []
    paths: list[str] = []
    notes: list[str] = []
    error: tuple[str, str, str] | None = None
    start: StartPoint | None = None
    fetched: list[Fetched] = []


class _Ended(Exception):
    """The daemon closed the connection."""


class _Daemon:
    """A blocking connection to the daemon."""

    def __init__(self, connection: socket.socket, lines: IO[bytes]) -> None:
        self._connection = connection
        self._lines = lines

    def send(self, method: str, params: msgspec.Struct) -> None:
        line = msgspec.json.encode({"jsonrpc": "2.0", "id": 1, "method": method, "params": params})
        try:
            self._connection.sendall(line + b"\n")
        except OSError:
            raise _Ended from None

    def receive(self, kind: Any) -> Any:
        try:
            result = msgspec.json.decode(self._lines.readline())["result"]
        except OSError, KeyError, msgspec.DecodeError:
            raise _Ended from None
        if FAILURE in result:
            failure = msgspec.convert(result[FAILURE], Failure)
            raise FileError(failure.message, reason=failure.reason, hint=failure.hint, exit_code=failure.exit_code)
        return msgspec.convert(result, kind)

    def call(self, method: str, params: msgspec.Struct) -> Any:
        self.send(method, params)
        return self.receive(METHODS[method][1])


def _attach(call: Call, job: Job, downloads: Path) -> Outcome:
    check_count(len(job.paths))
    paths = resolve_paths(os.environ)
    confinement, git = Confinement(job.cwd, paths, downloads), None
    with contextlib.ExitStack() as opened:
        sources = [confinement.open(path, opened) for path in job.paths]
        if job.git:
            directory = str(confinement.directory())
            git = GitWork(directory=directory, base=job.base, paths=paths, caller="", to=job.to, confined=True)
        files, notes = upload_all(call, sources, git)
    return Outcome(files=files, notes=notes)


def _save(call: Call, listed: FileList, prefix: str) -> Outcome:
    paths = save(call, listed, prefix=prefix)
    instructions = handover_instructions(paths, listed.short)
    return Outcome(paths=list(map(str, paths)), notes=instructions.lines() if instructions else [])


def _move_project(call: Call, job: Job, downloads: Path) -> Outcome:
    paths = resolve_paths(os.environ)
    directory = str(Confinement(job.cwd, paths, downloads).directory())
    if job.project is None:
        return Outcome(fetched=[*fetch_work(call, directory, job.fetch, confined=True)])
    notes: list[str] = []
    sent = send_project(call, directory, job.project, paths, notes.append, confined=True)
    return Outcome(start=sent.start, notes=notes)


def _run(call: Call, job: Job, tag: str) -> Outcome:
    # Saved files can only be attached again if their paths contain no symlink.
    os.environ["TMPDIR"] = os.path.realpath(os.environ.get("TMPDIR") or "/tmp")  # noqa: S108
    downloads = Path(os.environ["TMPDIR"], f"{DOWNLOAD_PREFIX}{tag}-")
    try:
        if job.project or job.fetch:
            return _move_project(call, job, downloads)
        return _save(call, job.save, downloads.name) if job.save else _attach(call, job, downloads)
    except FileError as problem:
        return Outcome(error=(problem.reason, str(problem), problem.hint))


def _main() -> None:
    ticket, tag = sys.stdin.read().split()
    with socket.socket(socket.AF_UNIX) as connection, connection.makefile("rb") as lines, contextlib.suppress(_Ended):
        connect_client(connection, resolve_socket(os.environ))
        daemon = _Daemon(connection, lines)
        daemon.call("mcp", Mcp(token=os.environ.get(TOKEN_VARIABLE, ""), ticket=ticket))
        daemon.send(DONE, _run(daemon.call, daemon.receive(Job), tag))
        lines.readline()  # the daemon closes the connection once it has read the outcome


if __name__ == "__main__":
    _main()
