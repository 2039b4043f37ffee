"""The three kinds of receipt: stored by the rendezvous, committed to the Maildir, and taken by the consumer."""

import contextlib
import time
from pathlib import Path
from urllib.parse import quote

import msgspec

from fleettrio._util.files import make_folder, publish
from fleettrio.bridge.amq.message import Header, timestamp
from fleettrio.bridge.amq.root import Root
from fleettrio.bridge.envelope import Envelope

COMMITTED = "destination_maildir_committed"


class Receipt(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A transport or commit receipt, in the format of `amq-bridge`."""

    stage: str
    transfer_id: str
    payload_sha256: str
    replayed: bool = False
    source_message_id: str
    committed_path: str = ""
    emitted_at: str


def now_ms() -> int:
    return time.time_ns() // 1_000_000


def receipt_for(envelope: Envelope, stage: str, *, committed_path: str = "", replayed: bool = False) -> Receipt:
    return Receipt(
        stage=stage,
        transfer_id=envelope.transfer_id,
        payload_sha256=envelope.payload_sha256,
        replayed=replayed,
        source_message_id=envelope.source_message_id,
        committed_path=committed_path,
        emitted_at=timestamp(now_ms()),
    )


def write_drained(root: Root, handle: str, header: Header) -> None:
    """Record, in the format of `amq`, that `handle` has taken a message."""
    receipt = {
        "schema": 1,
        "msg_id": header.id,
        "thread": header.thread,
        "sender": header.sender,
        "consumer": handle,
        "stage": "drained",
        "emitted_at": timestamp(now_ms()),
    }
    name = quote(header.id, safe="")[:160]  # the sender chose the id
    write_record(root, root.consumer_receipts(handle) / f"{name}__{handle}__drained.json", receipt)


def write_record(root: Root, path: Path, record: object, *, sync: bool = True) -> None:
    """Atomically write a JSON file, unless it exists."""
    make_folder(root.tmp)
    make_folder(path.parent)
    with contextlib.suppress(FileExistsError):
        publish(path, msgspec.json.format(msgspec.json.encode(record), indent=2) + b"\n", tmp=root.tmp, sync=sync)
