"""Read the outgoing spools, sign their messages and archive them.

The daemon prunes its spool, and another command may be sending too, so any file can vanish at any time.
"""

import contextlib
import os
from collections.abc import Container, Iterator, Sequence
from pathlib import Path

import msgspec

from fleettrio._util.files import list_messages, list_names, make_folder
from fleettrio.bridge.amq.names import is_chunk, is_name
from fleettrio.bridge.amq.parcel import is_expired
from fleettrio.bridge.amq.root import FLEET_HANDLE, TRANSPORT_ACCEPTED, Root
from fleettrio.bridge.amq.spool import read_destination
from fleettrio.bridge.envelope import Envelope, sign
from fleettrio.bridge.keys import Identity, read_identity
from fleettrio.bridge.receipts import now_ms, receipt_for, write_record
from fleettrio.bridge.refusals import Refusal, Refused, read_message
from fleettrio.bridge.settings import Bridge

_CHUNKS_PER_LISTING = 8


class Outgoing(msgspec.Struct, frozen=True):
    """A spooled message and its signed envelope."""

    path: Path
    envelope: Envelope


def spool_handles(root: Root) -> list[str]:
    return [name for name in list_names(root.outboxes) if is_name(name) and root.outbox(name).is_dir()]


def outgoing(
    bridge: Bridge, *, host: str = "", again: bool = False, skip: Container[str] = ()
) -> Iterator[Outgoing | Refusal]:
    """Yield the unexpired messages for `host`, or for the courier's hosts, in id order for each handle.

    Chunks come last. Messages are read one at a time. `again` includes those already sent. A message that cannot be
    sent yields a refusal and stays in the spool. The paths and destinations in `skip` are left out.
    """
    identity = read_identity(bridge.root)
    parts = ("sent", "new") if again else ("new",)
    for handle in spool_handles(bridge.root):
        for path in _in_sending_order(bridge.root.outbox(handle), parts):
            if str(path) in skip:
                continue
            try:
                envelope = _wrap(bridge, identity, handle, path, host, skip)
            except FileNotFoundError:
                continue
            except Refused as error:
                if os.path.lexists(path):
                    yield error.of(path)
            else:
                if envelope is not None:
                    yield Outgoing(path, envelope)


def _in_sending_order(outbox: Path, parts: Sequence[str]) -> Iterator[Path]:
    """Yield a spool's messages and then its chunks. A message that is added meanwhile overtakes the remaining ones."""
    listed = sorted((name, part) for part in parts for name in _list_without_gaps(outbox / part))
    known, chunks = {name for name, _ in listed}, []
    for name, part in listed:
        if _is_chunk(path := outbox / part / name):
            chunks.append(path)
        else:
            yield path
    for count, chunk in enumerate(chunks, 1):
        yield chunk
        if count % _CHUNKS_PER_LISTING == 0:
            added = [outbox / "new" / name for name in _list_without_gaps(outbox / "new") if name not in known]
            known.update(path.name for path in added)
            yield from (path for path in added if not _is_chunk(path))


def _is_chunk(path: Path) -> bool:
    return is_chunk(path.parent.parent.name, path.stem)


def _list_without_gaps(folder: Path) -> list[str]:
    """List a growing spool. A single listing can miss a file that is added meanwhile, yet include a later one."""
    last = max(list_messages(folder), default="")
    return [name for name in list_messages(folder) if name <= last] if last else []


def _wrap(
    bridge: Bridge, identity: Identity, handle: str, path: Path, only_host: str, skip: Container[str]
) -> Envelope | None:
    try:
        destination = read_destination(path)
    except OSError as error:
        raise Refused("unreadable", f"its .dest file cannot be read: {error.strerror}") from None
    host, _, recipient = destination.partition("/")
    if not (is_name(host) and is_name(recipient)):
        raise Refused("malformed", f"the destination {destination!r} is not HOST/HANDLE")
    if (only_host and host != only_host) or destination in skip:
        return None
    if (handle == FLEET_HANDLE) != (recipient == FLEET_HANDLE):
        raise Refused("malformed", f"the handle {FLEET_HANDLE} is reserved for messages between daemons")
    if host not in bridge.settings.peers:
        raise Refused("host-not-allowed", f"{host} is not a peer")
    if not only_host and not bridge.settings.peers[host].courier:
        return None
    message, header = read_message(path)[:2]
    if is_expired(header, now_ms()):
        return None
    return sign(identity, bridge.settings.peers[host].wire, handle, destination, header, message)


def record_accepted(root: Root, item: Outgoing) -> None:
    """Record that the rendezvous has stored a message, then archive it."""
    if not _is_chunk(item.path):
        receipt = receipt_for(item.envelope, TRANSPORT_ACCEPTED)
        write_record(root, root.receipt(receipt.transfer_id, TRANSPORT_ACCEPTED), receipt)
    archive(item.path)


def archive(path: Path) -> None:
    """Move a message to `sent`, or delete it if it is a chunk. It has a `.dest` file beside it at every step.

    Nothing is synced: if a power failure undoes the move, the receiver sees a replay.
    """
    sent, destination = path.parent.with_name("sent"), path.with_suffix(".dest")
    if _is_chunk(path):
        path.unlink(missing_ok=True)
        destination.unlink(missing_ok=True)
        return
    if path.parent == sent:
        return
    make_folder(sent)
    with contextlib.suppress(FileNotFoundError):
        with contextlib.suppress(FileExistsError):
            os.link(destination, sent / destination.name)
        path.rename(sent / path.name)
        destination.unlink()
