"""Verify incoming envelopes and commit each to its Maildir exactly once. Files and the courier share this path.

A transfer is staged, then recorded in `seen`, then renamed into the Maildir. Each step is durable before the next, so
the state after a crash does not depend on what the consumer has done with the message since:

    seen  staged
    no    either  not accepted: stage it again
    yes   yes     accepted but not delivered: rename it
    yes   no      delivered: a replay

The `seen` record, the `uncertain` marker and the receipt are hard links to one file. With the payload, that makes two
fsyncs per envelope. A batch issues them together, and shares those of the folders.

Files are named by the derived transfer id. An id that the sender chose could imitate the file names of another host, so
it appears only inside receipts.
"""

import contextlib
import os
from collections.abc import Collection, Iterable
from pathlib import Path

import msgspec

from fleettrio._util.files import exists, list_names, locked, make_folder, publish, sync_files, sync_folder
from fleettrio._util.observe import failpoint
from fleettrio.bridge import quarantine
from fleettrio.bridge.amq.message import MAX_MESSAGE_BYTES
from fleettrio.bridge.amq.names import is_chunk, source_host_of
from fleettrio.bridge.amq.root import Root
from fleettrio.bridge.amq.spool import WIRES
from fleettrio.bridge.envelope import Envelope, parse, verify
from fleettrio.bridge.keys import read_trusted
from fleettrio.bridge.receipts import COMMITTED, Receipt, receipt_for, write_record
from fleettrio.bridge.refusals import Refusal, Refused, read_item
from fleettrio.bridge.settings import Bridge
from fleettrio.errors import ConfigError


class Applied(msgspec.Struct, frozen=True):
    """A durably committed transfer, which may be acknowledged."""

    source_host: str
    dest_alias: str
    receipt: Receipt


class _Transfer(msgspec.Struct, frozen=True):
    digest: str
    handle: str
    staged: Path
    marker: Path
    seen: Path
    target: Path


def apply(bridge: Bridge, items: Iterable[tuple[str, bytes]]) -> list[Applied | Refusal]:
    """Apply a batch of `(label, envelope)` pairs, and return their results in order. Refused items are quarantined.

    After an `OSError`, acknowledge nothing. It is always safe to apply the same items again.
    """
    root = bridge.root
    results: list[Applied | Refusal] = []
    batch: dict[str, _Transfer] = {}
    accepted = []
    with locked(root.staged):
        make_folder(root.tmp)
        for label, data in items:
            try:
                results.append(_stage(root, _authenticate(bridge, parse(data)), batch))
                accepted.append(quarantine.path_of(root, data))
            except Refused as error:
                results.append(quarantine.add(root, data, error.of(label)))
        if batch:
            _commit(root, batch.values())
    quarantine.discard(root, accepted)
    return results


def confirm(root: Root, *applied: Applied) -> None:
    """Record that transfers have been acknowledged. Until then, `status` reports them as uncertain."""
    with locked(root.staged):
        for each in applied:
            (root.uncertain / Path(each.receipt.committed_path).stem).unlink(missing_ok=True)


def forget_chunks(root: Root, *applied: Applied) -> None:
    """Delete the records of chunks that the rendezvous no longer has. The daemon ignores a chunk that it gets twice."""
    with locked(root.staged):
        for each in applied:
            if is_chunk(each.dest_alias.partition("/")[2], each.receipt.source_message_id):
                transfer_id = _derived_id(each)
                root.receipt(transfer_id, COMMITTED).unlink(missing_ok=True)
                root.seen(each.source_host, transfer_id).unlink(missing_ok=True)


def unconfirmed(bridge: Bridge, handle: str) -> list[Applied]:
    """Return the transfers to `handle` that are completely committed, but not known to be acknowledged."""
    root, found = bridge.root, []
    for name in list_names(root.uncertain):
        with contextlib.suppress(FileNotFoundError, ValueError):
            receipt = msgspec.json.decode((root.uncertain / name).read_bytes(), type=Receipt)
            applied = Applied(source_host_of(f"{name}.md"), f"{bridge.host}/{handle}", receipt)
            is_committed = root.receipt(_derived_id(applied), COMMITTED).exists()  # the last step of a commit
            if is_committed and Path(receipt.committed_path).is_relative_to(root.inbox(handle)):
                found.append(applied)
    return found


def make_mailbox(root: Root, handle: str) -> None:
    for part in ("tmp", "new", "cur"):
        make_folder(root.inbox(handle) / part)


def _derived_id(applied: Applied) -> str:
    return Path(applied.receipt.committed_path).stem.removeprefix(f"xfer-{applied.source_host}-")


def _authenticate(bridge: Bridge, envelope: Envelope) -> Envelope:
    source = envelope.source_host
    if envelope.dest_host != bridge.host:
        raise Refused("wrong-host", f"addressed to {envelope.dest_host}, but this host is {bridge.host}")
    if envelope.dest_handle not in bridge.settings.receive:
        raise Refused("handle-not-allowed", f"{envelope.dest_handle} is not listed in `receive`")
    if source not in bridge.sources:
        raise Refused("host-not-allowed", f"{source} is not an allowed source host")
    try:
        key = read_trusted(bridge.root, source)  # never cached, so that revocation is immediate
    except ConfigError as error:
        raise Refused("untrusted", str(error)) from None
    if key is None:
        raise Refused("untrusted", f"{source} has no trusted key")
    verify(envelope, key)
    failpoint("bridge-verified")
    return envelope


def _stage(root: Root, envelope: Envelope, batch: dict[str, _Transfer]) -> Applied:
    """Add a transfer to `batch`, and write its payload unless it is a replay."""
    known_id = _known_id(root, envelope, batch)
    transfer_id = known_id or envelope.id_on(envelope.version)
    name, inbox = f"xfer-{envelope.source_host}-{transfer_id}", root.inbox(envelope.dest_handle)
    transfer = _Transfer(
        digest=envelope.payload_sha256,
        handle=envelope.dest_handle,
        staged=root.staged / name,
        marker=root.uncertain / name,
        seen=root.seen(envelope.source_host, transfer_id),
        target=inbox / f"new/{name}.md",
    )
    if known_id:
        is_delivered = transfer_id in batch or not exists(transfer.staged)
    else:
        is_delivered = any(_is_in_maildir(inbox, each, envelope) for each in {transfer_id, envelope.transfer_id})
    receipt = receipt_for(envelope, COMMITTED, committed_path=str(transfer.target), replayed=is_delivered)
    if not known_id:
        transfer.staged.unlink(missing_ok=True)
        transfer.marker.unlink(missing_ok=True)
        if not is_delivered:
            publish(transfer.staged, envelope.payload, tmp=root.tmp, sync=False)
        write_record(root, transfer.marker, receipt, sync=False)
    batch[transfer_id] = transfer
    return Applied(envelope.source_host, envelope.dest_alias, receipt)


def _known_id(root: Root, envelope: Envelope, batch: dict[str, _Transfer]) -> str:
    """Return the id under which this message was accepted, if it was. The sender may have changed wires since."""
    for wire in WIRES:
        transfer_id = envelope.id_on(wire)
        earlier = batch.get(transfer_id)
        digest = earlier.digest if earlier else _recorded_digest(root.seen(envelope.source_host, transfer_id))
        if digest == envelope.payload_sha256:
            return transfer_id
        if digest and wire == envelope.version:
            raise _conflict(envelope)
    return ""


def _recorded_digest(seen: Path) -> str:
    try:
        return msgspec.json.decode(seen.read_bytes(), type=Receipt).payload_sha256
    except FileNotFoundError:
        return ""
    except msgspec.DecodeError, UnicodeDecodeError:
        raise Refused("conflict", f"the transfer was seen before, but its record {seen} is damaged") from None


def _is_in_maildir(inbox: Path, transfer_id: str, envelope: Envelope) -> bool:
    """Look for a message that has no `seen` record, such as one that `amq-bridge` committed."""
    name = f"xfer-{envelope.source_host}-{transfer_id}.md"
    for part in ("new", "cur"):  # the order in which a consumer moves it
        with contextlib.suppress(FileNotFoundError):
            if read_item(inbox.joinpath(part, name), MAX_MESSAGE_BYTES) != envelope.payload:
                raise _conflict(envelope)
            return True
    return False


def _conflict(envelope: Envelope) -> Refused:
    return Refused("conflict", f"{envelope.source_host} already sent {envelope.source_message_id} with other contents")


def _commit(root: Root, transfers: Collection[_Transfer]) -> None:
    """Complete whichever steps remain. Replays are synced too, since a crash may have preceded their fsync."""
    seen_folders, handles = {each.seen.parent for each in transfers}, {each.handle for each in transfers}
    for folder in (root.receipts, *seen_folders):
        make_folder(folder)
    for handle in handles:
        make_mailbox(root, handle)
    sync_files([path for each in transfers for path in (each.staged, each.marker) if path.exists()])
    sync_folder(root.staged)
    failpoint("bridge-staged")

    _link_missing((each.marker, each.seen) for each in transfers)
    for folder in seen_folders:
        sync_folder(folder)
    failpoint("bridge-recorded")

    for each in transfers:
        if exists(each.staged):
            each.staged.rename(each.target)
            failpoint("bridge-published")
    for folder in (*(root.inbox(handle) / "new" for handle in handles), root.staged):
        sync_folder(folder)

    _link_missing((each.seen, root.receipt(each.seen.name, COMMITTED)) for each in transfers)
    sync_folder(root.receipts)
    failpoint("bridge-receipted")


def _link_missing(links: Iterable[tuple[Path, Path]]) -> None:
    for source, target in links:
        if not target.exists():
            os.link(source, target)
