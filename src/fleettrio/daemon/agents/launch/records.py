"""The private files from which `relaunch` learns which agents to start again, and how.

| File in `launches/` | Written by | Meaning |
|---|---|---|
| `GID.json` | `fleettrio HARNESS`, or the daemon for an agent that it starts | the `LaunchRecord` |
| `.key` | either | the key of the records' hashes, so that a record alone confirms no guess |
| `GID.running` | the daemon | the agent should be running; if it is not, it ended while no daemon ran |
| `GID.exited` | the daemon | the agent has only just exited, perhaps because the system is shutting down |

A daemon deletes `GID.exited` once it has outlived the agent for long enough. If it ends first, the next daemon renames
the file to `GID.running`. Nothing depends on a clean shutdown or on the clock, and further reboots change nothing.
"""

import contextlib
import hashlib
import json
import os
import secrets
from collections.abc import Container

import msgspec

from fleettrio.config.paths import Paths
from fleettrio.errors import ConfigError
from fleettrio.identity.private_files import read_private, write_private

_MAX_BYTES = 4 * 1024 * 1024


class LaunchRecord(msgspec.Struct, frozen=True, kw_only=True):
    """The settings that an agent was started with, as far as its harness's `Resume` keeps them."""

    program: int
    """The pid of the harness, or 0 if the daemon started it. The record is out of date once the agent has another."""
    arguments: list[str]
    dropped: list[str]
    """The names of the options that were not kept."""
    env: dict[str, str]
    """The variables that are plainly no secrets."""
    hashed: dict[str, str] | None = None
    """The hash of each other variable that matters. None if they are unknown, as in a record of release 0.3.0."""
    profile: dict[str, str] = {}
    """For a spawned agent in a terminal, the hash of each part of its profile that matters."""


class LaunchRecords:
    """Reads and changes the files of one home. Methods that read or write a file raise `ConfigError`."""

    def __init__(self, paths: Paths) -> None:
        self.folder = paths.state_dir / "launches"

    def save(self, gid: str, record: LaunchRecord) -> None:
        # Not msgspec's JSON, which rejects the arguments and variables that are not UTF-8.
        write_private(self.folder / f"{gid}.json", json.dumps(msgspec.to_builtins(record)).encode(), replace=True)

    def load(self, gid: str) -> LaunchRecord | None:
        path = self.folder / f"{gid}.json"
        if (data := read_private(path, _MAX_BYTES)) is None:
            return None
        try:
            return msgspec.convert(json.loads(data), LaunchRecord)
        except (ValueError, msgspec.ValidationError) as error:
            raise ConfigError([f"the launch record {path} is damaged: {error}"]) from None

    def hash(self, value: str) -> str:
        path = self.folder / ".key"
        if not path.exists():
            write_private(path, secrets.token_bytes(32), replace=False)
        return hashlib.blake2b(os.fsencode(value), key=read_private(path, 32) or b"", digest_size=16).hexdigest()

    def should_run(self, gid: str) -> bool:
        return (self.folder / f"{gid}.running").exists()

    def mark_running(self, gid: str) -> None:
        if not self.should_run(gid):
            write_private(self.folder / f"{gid}.running", b"", replace=True)
        self.confirm_exit(gid)

    def mark_exited(self, gid: str) -> None:
        with contextlib.suppress(FileNotFoundError):  # it was detached
            (self.folder / f"{gid}.running").rename(self.folder / f"{gid}.exited")

    def confirm_exit(self, gid: str = "*") -> None:
        """Record that the recent exit of this agent, or of any, was not part of a shutdown."""
        for file in self.folder.glob(f"{gid}.exited"):
            file.unlink(missing_ok=True)

    def unmark(self, gid: str) -> None:
        """Record that the agent returns only if the operator names it."""
        (self.folder / f"{gid}.running").unlink(missing_ok=True)
        self.confirm_exit(gid)

    def remove(self, gid: str) -> None:
        self.unmark(gid)
        self.forget(gid)

    def forget(self, gid: str) -> None:
        (self.folder / f"{gid}.json").unlink(missing_ok=True)

    def recover(self, gids: Container[str]) -> None:
        """Count the unconfirmed exits as part of a shutdown, and delete the files of all agents but `gids`."""
        for file in list(self.folder.glob("[!.]*")):
            if file.stem not in gids:
                file.unlink()
            elif file.suffix == ".exited":
                file.rename(file.with_suffix(".running"))
