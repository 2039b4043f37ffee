"""The reasons for which the bridge refuses one envelope or spooled message, and continues with the next."""

import errno
from pathlib import Path

import msgspec

from fleettrio._util.files import read_regular
from fleettrio.bridge.amq.message import MAX_MESSAGE_BYTES, Header, parse_message
from fleettrio.errors import FleetTrioError, MalformedEnvelope

HINTS = {
    "not-a-file": "replace it with a regular file, or remove it",
    "unreadable": "check the path and its permissions",
    "too-large": "remove it, and send a smaller message",
    "truncated": "wait for the copy to finish, or copy the file again",
    "malformed": "check that it is an unmodified envelope or message; if it is not, remove it",
    "version": "have the sender use wire 1 or 2",
    "digest": "copy the file again, or resend it with `--again`",
    "wrong-host": "apply it on the host that it is addressed to",
    "handle-not-allowed": "allow the handle with `fleettrio-bridge init --agents HANDLE`",
    "host-not-allowed": "add the host with `fleettrio-bridge trust add LINE`, and check any `--allow-source-host`",
    "untrusted": "install the host's key with `fleettrio-bridge trust add --replace LINE`",
    "key-generation": "install the new key with `fleettrio-bridge trust add --replace LINE`, or resend with `--again`",
    "signature": "compare `fleettrio-bridge trust list` with `fleettrio-bridge identity public` on the sender",
    "conflict": "send the changed message under a new id",
    "rejected": "check the limits of the rendezvous and its proxy, or carry the message with `fleettrio-bridge export`",
    "quota": "start the destination's courier; if it no longer exists, run `fleettrio-bridge purge HOST/HANDLE`",
}
"""Every reason code, and what the operator can do about it."""
_READ_REASONS: dict[int | None, str] = {errno.EINVAL: "not-a-file", errno.ENXIO: "not-a-file", errno.EFBIG: "too-large"}


class Refusal(msgspec.Struct, frozen=True):
    """A refused item. `item` and `detail` may quote untrusted text."""

    item: str
    reason: str
    detail: str
    quarantined: bool = False


class Refused(FleetTrioError):
    """One item is invalid or not allowed. `reason` is a key of `HINTS`."""

    def __init__(self, reason: str, detail: str) -> None:
        super().__init__(_printable(detail[:400]), hint=HINTS[reason])
        self.reason = reason

    def of(self, item: str | Path) -> Refusal:
        return Refusal(_printable(str(item)), self.reason, str(self))


def _printable(text: str) -> str:
    """Escape control characters, and the surrogates that stand for undecodable bytes in a file name."""
    return text if text.isprintable() else repr(text)[1:-1]


def read_item(path: Path, limit: int) -> bytes:
    """Read an untrusted file. Raise `FileNotFoundError` if it is gone, and `Refused` for any other failure."""
    try:
        return read_regular(path, limit)
    except FileNotFoundError:
        raise
    except OSError as error:
        if error.errno == errno.ELOOP:
            raise Refused("not-a-file", "symlinks are not followed") from None
        raise Refused(_READ_REASONS.get(error.errno, "unreadable"), str(error.strerror)) from None


def read_message(path: Path) -> tuple[bytes, Header, bytes]:
    """Return the contents, header and body of an untrusted AMQ message. Fails like `read_item`."""
    data = read_item(path, MAX_MESSAGE_BYTES)
    try:
        return data, *parse_message(data)
    except MalformedEnvelope as error:
        raise Refused("malformed", str(error)) from None
