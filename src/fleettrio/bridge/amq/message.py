"""The AMQ message file: a line `---json`, a JSON header, a line `---` and the body."""

import datetime as dt
import re
from typing import Any

import msgspec

from fleettrio.errors import MalformedEnvelope

MAX_MESSAGE_BYTES = 10 * 1024 * 1024
_FRONT_MATTER = re.compile(rb"---json\r?\n(.{0,1048576}?)\r?\n---(?:\r?\n|\Z)", re.DOTALL)


class Header(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The header fields that fleettrio uses. Others are ignored. None of them carries authority."""

    schema: int
    id: str
    sender: str = msgspec.field(name="from")
    to: tuple[str, ...]
    thread: str
    subject: str = ""
    created: str
    context: dict[str, Any] | None = None


def timestamp(wall_ms: int) -> str:
    """Format Unix milliseconds as an RFC 3339 time in UTC."""
    time = dt.datetime.fromtimestamp(wall_ms / 1000, dt.UTC)
    return time.isoformat(timespec="milliseconds").replace("+00:00", "Z")


def format_message(header: Header, body: bytes) -> bytes:
    """Return the contents of a message file. As in AMQ, the body is made to end with a newline."""
    front_matter = msgspec.json.format(msgspec.json.encode(header), indent=2)
    return b"---json\n" + front_matter + b"\n---\n" + body + (b"" if body.endswith(b"\n") else b"\n")


def parse_message(data: bytes) -> tuple[Header, bytes]:
    """Split a message file into its header and body, or raise `MalformedEnvelope`."""
    match = _FRONT_MATTER.match(data)
    if match is None:
        raise MalformedEnvelope("not an AMQ message: no `---json` header")
    try:
        return msgspec.json.decode(match[1], type=Header), data[match.end() :]
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise MalformedEnvelope(f"invalid AMQ message header: {error}") from None
