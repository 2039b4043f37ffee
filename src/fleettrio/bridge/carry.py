"""Transfer envelopes as files: export them to a folder, and apply them from one."""

import contextlib
import errno
import os
import re
import secrets
import time
from collections.abc import Iterable, Iterator
from pathlib import Path

from fleettrio._util.files import flush_to_disk, list_names, sync_folder
from fleettrio._util.observe import failpoint
from fleettrio.bridge.apply import Applied, apply, confirm
from fleettrio.bridge.envelope import MAX_ENVELOPE_BYTES, Envelope, encode, parse
from fleettrio.bridge.outgoing import archive, outgoing
from fleettrio.bridge.refusals import Refusal, Refused, read_item
from fleettrio.bridge.settings import Bridge
from fleettrio.errors import FleetTrioError

_COPY_GRACE_S = 60
"""An incomplete file that changed this recently may still be growing."""


def export_files(bridge: Bridge, host: str, folder: Path, *, again: bool = False) -> Iterator[Path | Refusal]:
    """Write each message for `host` to `folder`, and archive it once the file is durable."""
    folder.mkdir(parents=True, exist_ok=True)
    for item in outgoing(bridge, host=host, again=again):
        if isinstance(item, Refusal):
            yield item
            continue
        path = folder / _file_name(item.envelope)
        try:
            _write_portable(path, encode(item.envelope))
        except OSError as error:
            raise FleetTrioError(
                f"cannot write to {folder}: {error.strerror}",
                hint="the files already there are complete; export the rest to a writable folder with free space",
            ) from None
        failpoint("bridge-exported")
        archive(item.path)
        yield path


def _file_name(envelope: Envelope) -> str:
    """Return a name that is valid on FAT, is unique regardless of case, and sorts in id order."""
    message_id = re.sub(r"[^A-Za-z0-9_.-]", "_", envelope.source_message_id[:24])
    return f"{envelope.source_host}-to-{envelope.dest_host}-{message_id}-{envelope.transfer_id[-20:]}.json"


def _write_portable(path: Path, data: bytes) -> None:
    """Write a file atomically without hard links or modes, which removable media may lack."""
    temporary = path.with_name(f".tmp-{secrets.token_hex(8)}")
    try:
        with temporary.open("xb") as file:
            file.write(data)
            file.flush()
            flush_to_disk(file.fileno())
        temporary.replace(path)
    finally:
        temporary.unlink(missing_ok=True)
    try:
        sync_folder(path.parent)
    except OSError as error:
        if error.errno not in (errno.EINVAL, errno.ENOTSUP):  # some shares cannot sync a folder
            raise


def find_envelopes(bridge: Bridge, sources: Iterable[Path]) -> tuple[list[Path], int]:
    """Expand files and folders into files in id order. Also return how many were skipped as meant for other hosts.

    A folder other than `drop` may be a drive with unrelated files, and with envelopes for both directions.
    """
    order: dict[Path, str] = {}
    skipped = 0
    for source in sources:
        is_folder = source.is_dir()
        is_shared = is_folder and not _is_drop(bridge, source)
        for path in [source / name for name in list_names(source)] if is_folder else [source]:
            if is_shared and path.suffix.lower() != ".json":
                continue
            try:
                envelope = parse(read_item(path, MAX_ENVELOPE_BYTES))
            except Refused, FileNotFoundError:
                order[path] = ""  # reported when it is applied
                continue
            if is_shared and envelope.dest_host != bridge.host:
                skipped += 1
            else:
                order[path] = envelope.source_message_id
    return sorted(order, key=order.__getitem__), skipped


def apply_files(bridge: Bridge, paths: Iterable[Path]) -> Iterator[Applied | Refusal]:
    """Apply each file. One in `drop` is removed once it is delivered or quarantined; others are only read."""
    for path in paths:
        is_dropped = _is_drop(bridge, path.parent)
        try:
            data = _read_complete(path)
        except FileNotFoundError:
            continue  # another process has applied it
        except Refused as error:
            yield error.of(path)
            continue
        [result] = apply(bridge, [(str(path), data)])
        if isinstance(result, Applied):
            confirm(bridge.root, result)
            failpoint("bridge-confirmed")
        if is_dropped and (isinstance(result, Applied) or result.quarantined):
            with contextlib.suppress(FileNotFoundError, Refused):
                if read_item(path, len(data)) == data:  # the next envelope may have been copied over it
                    path.unlink()
        yield result


def _read_complete(path: Path) -> bytes:
    """Read a file, but refuse one that may still be being copied, so that it stays where it is."""
    data = read_item(path, MAX_ENVELOPE_BYTES)
    if not data.rstrip().endswith(b"}") and abs(time.time() - path.lstat().st_mtime) < _COPY_GRACE_S:
        try:
            parse(data)
        except Refused as error:
            if error.reason == "truncated":
                raise
    return data


def _is_drop(bridge: Bridge, folder: Path) -> bool:
    return os.path.realpath(folder) == os.path.realpath(bridge.root.drop)
