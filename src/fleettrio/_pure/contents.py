"""Parse an AMQP content header for its body size and fleettrio's entries in the header table.

The parser never recurses, and never raises on a publisher's data. Any account that can write to an exchange can put
arbitrary bytes in a content header, and a failing parser would close the connection after every reconnect. So unknown
entries are skipped by their length, and a parse error is recorded as the `problem` of that one message.
"""

import msgspec

from fleettrio._pure.tables import DecodeError, take, take_counted, take_value

_BYTES = frozenset(b"Sx")
_ARRAY = ord("A")
_ENVELOPE_HEADERS = {b"fleet": "fleet", b"sig": "sig", b"proof": "proof", b"hop": "hop"}
_UNIQUE_HEADERS = frozenset({b"fleet", b"sig", b"proof"})
_FLEET_ID_LIMIT = 63
_DEAD_LIMIT = 400


class RawHeaders(msgspec.Struct, frozen=True, gc=False):
    """The entries of an AMQP header table that fleettrio uses.

    `problem` describes why the table is invalid, and is empty otherwise.
    """

    fleet: bytes | None = None
    sig: bytes | None = None
    proof: bytes | None = None
    hop: bytes | None = None
    fleet_id: str = ""
    """An unsigned hint, used only to explain a refusal as `wrong-fleet`."""
    dead: str = ""
    """An unsigned note from the host that reported this dead letter: reason, queue, wall-clock ms and host."""
    has_cc: bool = False
    problem: str = ""
    x_death: bytes = b""
    """The unparsed `x-death` header. The broker writes it when dead-lettering, but a publisher can also set it."""


class ContentHeader(msgspec.Struct, frozen=True):
    """The parsed content header of a delivery or a return."""

    body_size: int
    message_id: str
    """Set by the publisher's AMQP client to match a return to its publish. It is not authenticated."""
    headers: RawHeaders


def read_header_table(table: bytes) -> RawHeaders:
    """Parse an AMQP field table, including its 4-byte length prefix. Never raises; see `RawHeaders.problem`."""
    values: dict[bytes, bytes] = {}
    fleet_id, dead, has_cc, problem, x_death = "", "", False, "", b""
    try:
        payload, end = take_counted(table, 0, 4)
        if end != len(table):
            raise DecodeError(f"{len(table) - end} trailing bytes")
        at = 0
        while at < len(payload):
            key, at = take_counted(payload, at, 1)
            kind, value, at = take_value(payload, at)
            if key in _ENVELOPE_HEADERS:
                if kind not in _BYTES:
                    problem = problem or f"header {key.decode()} is not a byte array"
                elif key not in values:
                    values[key] = value
                elif key in _UNIQUE_HEADERS:
                    problem = problem or f"header {key.decode()} appears twice"
            elif key in (b"CC", b"BCC"):
                has_cc = True
            elif key == b"x-death" and kind == _ARRAY:
                x_death = value
            elif key == b"fleet-id" and kind in _BYTES and not fleet_id:
                fleet_id = value[:_FLEET_ID_LIMIT].decode("ascii", "replace")
            elif key == b"dead" and kind in _BYTES and not dead:
                dead = value[:_DEAD_LIMIT].decode("ascii", "replace")
    except DecodeError as error:
        problem = problem or f"header table: {error}"
    return RawHeaders(
        **{name: values.get(key) for key, name in _ENVELOPE_HEADERS.items()},
        fleet_id=fleet_id,
        dead=dead,
        has_cc=has_cc,
        problem=problem,
        x_death=x_death,
    )


_SHORT, _TABLE = -1, -4
_PROPERTIES = (
    ("content_type", _SHORT),
    ("content_encoding", _SHORT),
    ("headers", _TABLE),
    ("delivery_mode", 1),
    ("priority", 1),
    ("correlation_id", _SHORT),
    ("reply_to", _SHORT),
    ("expiration", _SHORT),
    ("message_id", _SHORT),
    ("timestamp", 8),
    ("type", _SHORT),
    ("user_id", _SHORT),
    ("app_id", _SHORT),
    ("cluster_id", _SHORT),
)
"""The basic properties in flag order from bit 15 down, each with its size or the negated width of its length prefix."""


def read_content_header(payload: bytes) -> ContentHeader:
    """Parse the payload of a content header frame: class, weight, body size, flags and properties.

    Raises `ValueError` only if the payload is shorter than 12 bytes. The broker writes those bytes, not the publisher,
    and without the body size the following frames cannot be parsed.
    """
    if len(payload) < 12:
        raise ValueError(f"a content header of {len(payload)} bytes is too short for AMQP 0-9-1")
    headers, message_id = RawHeaders(), ""
    try:
        flags, at = _read_flags(payload)
        for index, (name, size) in enumerate(_PROPERTIES):
            if not flags & (0x8000 >> index):
                continue
            if name == "headers":
                start = at
                _, at = take_counted(payload, at, -size)
                headers = read_header_table(payload[start:at])
            elif size == _SHORT:
                value, at = take_counted(payload, at, -size)
                if name == "message_id":
                    message_id = value.decode("utf-8", "replace")
            else:
                _, at = take(payload, at, size)
    except DecodeError as error:
        headers = msgspec.structs.replace(headers, problem=headers.problem or f"message properties: {error}")
    return ContentHeader(int.from_bytes(payload[4:12], "big"), message_id, headers)


def _read_flags(payload: bytes) -> tuple[int, int]:
    """Return the first flag word and the offset of the properties. Continuation words are skipped."""
    word, at = take(payload, 12, 2)
    first = int.from_bytes(word, "big")
    while word[1] & 1:
        word, at = take(payload, at, 2)
    return first, at
