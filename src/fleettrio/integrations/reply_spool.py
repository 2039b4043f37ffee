"""The files in which `reply` leaves a reply that cannot reach the daemon (`methods.messages.spooled_replies`).

The folder is in the state folder, which sandboxes hide:

    agents/SIGNER    an empty file for each worker token (`transports.worker_token`) whose replies the daemon collects
    TIME.SIGNER      a reply: its MAC, a line of JSON and the body

SIGNER and the MAC are derived from the token, which is not stored. Whoever can write here can therefore reply only as
an agent whose token it has.
"""

import hmac
import re
import time
from pathlib import Path

import msgspec

from fleettrio._util.files import sync_folder, write_atomic

FOLDER, AGENTS = "replies", "agents"
FILE_NAME = re.compile(r"\d{20}\.([0-9a-f]{32})")


class SpooledReply(msgspec.Struct, frozen=True):
    """The arguments of a reply. The key makes sending it again harmless."""

    re: str
    key: str
    may_be_sent: bool = False
    """An attempt without that key was cut off, and may have succeeded."""
    failed: bool = False


def signer_of(token: str) -> str:
    """Return the name under which a token's replies are saved."""
    return _mac(token, b"signer", b"").decode()[:32]


def save_reply(folder: Path, token: str, reply: SpooledReply, body: bytes) -> bool:
    """Save a reply durably. Return False if no daemon would collect it, or if it cannot be written."""
    signer, content = signer_of(token), msgspec.json.encode(reply) + b"\n" + body
    name = f"{time.time_ns():020}.{signer}"
    try:
        (folder / AGENTS / signer).stat()
        write_atomic(folder / name, _mac(token, b"reply", content) + b"\n" + content, folder / f".{name}", replace=True)
        sync_folder(folder)
    except OSError:
        return False
    return True


def read_reply(data: bytes, token: str) -> tuple[SpooledReply, bytes]:
    """Return a saved reply and its body. Raise `ValueError` unless the holder of `token` wrote it."""
    mac, _, content = data.partition(b"\n")
    if not token or not hmac.compare_digest(mac, _mac(token, b"reply", content)):
        raise ValueError("no agent of this host has signed it")
    header, _, body = content.partition(b"\n")
    return msgspec.json.decode(header, type=SpooledReply), body


def _mac(token: str, purpose: bytes, content: bytes) -> bytes:
    return hmac.digest(token.encode("utf-8", "replace"), purpose + b"\0" + content, "sha256").hex().encode()
