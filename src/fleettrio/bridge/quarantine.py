"""A bounded folder of refused envelopes: `<hash>.json` holds the bytes, and `<hash>.reason` the latest refusal.

A full quarantine evicts nothing, because it may hold the only copy of a message. New items then stay at their source.
"""

import contextlib
import hashlib
import os
from collections.abc import Iterable
from pathlib import Path

import msgspec

from fleettrio._util.files import locked, make_folder, publish, read_regular, sync_folder
from fleettrio.bridge.amq.root import Root
from fleettrio.bridge.receipts import write_record
from fleettrio.bridge.refusals import Refusal

MAX_ITEMS = 256
MAX_BYTES = 64 * 1024 * 1024


def add(root: Root, data: bytes, refusal: Refusal) -> Refusal:
    """Store a refused envelope if there is room. `quarantined` in the result says whether the copy is durable."""
    path, stored = path_of(root, data), msgspec.structs.replace(refusal, quarantined=True)
    try:
        with locked(root.quarantine):
            if not path.exists():
                sizes = [entry.stat().st_size for entry in os.scandir(root.quarantine) if entry.name.endswith(".json")]
                if len(sizes) >= MAX_ITEMS or sum(sizes) + len(data) > MAX_BYTES:
                    return refusal
                make_folder(root.tmp)
                publish(path, data, tmp=root.tmp)
            path.touch()  # retention starts at the latest refusal
            path.with_suffix(".reason").unlink(missing_ok=True)
            write_record(root, path.with_suffix(".reason"), stored)
            sync_folder(root.quarantine)
    except OSError:
        return refusal
    return stored


def discard(root: Root, paths: Iterable[Path]) -> None:
    """Remove the copies, if any, of envelopes that have now been delivered."""
    for path in filter(Path.exists, paths):
        with locked(root.quarantine):
            path.with_suffix(".reason").unlink(missing_ok=True)
            path.unlink(missing_ok=True)


def files(root: Root) -> list[Path]:
    return sorted(root.quarantine.glob("*.json"))


def refusals(root: Root) -> list[Refusal]:
    """Return the latest refusal of each quarantined envelope."""
    found = []
    for path in files(root):
        with contextlib.suppress(OSError, ValueError, msgspec.DecodeError):
            refusal = msgspec.json.decode(read_regular(path.with_suffix(".reason"), 65536), type=Refusal)
            found.append(msgspec.structs.replace(refusal, item=str(path)))
    return found


def path_of(root: Root, data: bytes) -> Path:
    return root.quarantine / f"{hashlib.sha256(data).hexdigest()[:32]}.json"
