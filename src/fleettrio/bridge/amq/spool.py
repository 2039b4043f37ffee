"""The outgoing spool of a handle.

A message is the file `new/<id>.md`, and `new/<id>.dest` names its destination as `<host>/<handle>`. The destination is
durable before the message appears. `fleettrio-bridge` moves both files to `sent/` when it pushes or exports them.
"""

import base64
import hashlib
from pathlib import Path

from fleettrio._util.files import make_folder, publish, read_regular, sync_folder

WIRES = (1, 2)
"""The supported versions of the `amq-bridge` envelope."""


def enqueue(outbox: Path, message_id: str, destination: str, message: bytes) -> None:
    """Add a message to a spool, which is created if missing. It is durable after `sync_folder(outbox / "new")`."""
    for part in ("tmp", "new", "sent"):
        make_folder(outbox / part)
    path, tmp = outbox / "new" / f"{message_id}.md", outbox / "tmp"
    publish(path.with_suffix(".dest"), f"{destination}\n".encode(), tmp=tmp)
    try:
        sync_folder(path.parent)
        publish(path, message, tmp=tmp)
    except OSError:
        if not path.exists():
            path.with_suffix(".dest").unlink(missing_ok=True)
        raise


def read_destination(message: Path) -> str:
    """Return the unvalidated destination of a spooled message."""
    return read_regular(message.with_suffix(".dest"), 1024).decode(errors="replace").strip()


def transfer_id(wire: int, source_host: str, source_handle: str, message_id: str, destination: str) -> str:
    """Derive the id under which a message is sent and deduplicated."""
    if wire == 1:
        return "xfer-" + _digest(source_host, message_id, destination)[:16].hex()
    digest = _digest("amq-xfer-v2", source_host, source_handle, message_id, destination)
    return base64.b32encode(digest).decode().rstrip("=").lower()


def _digest(*parts: str) -> bytes:
    return hashlib.sha256("\0".join(parts).encode()).digest()
