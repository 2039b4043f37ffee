"""Message kinds and their lifetimes."""

import enum
from collections.abc import Mapping

__all__ = (
    "CONTROL_KINDS",
    "FILE_KINDS",
    "MESSAGE_KINDS",
    "NEVER_PLAIN",
    "RECEIPT_KINDS",
    "Kind",
    "default_lifetime_ms",
    "format_duration_ms",
    "longest_lifetime_ms",
)


class Kind(enum.StrEnum):
    """The type of a message, sent in the `kind` header field."""

    # Messages: to an agent, or to a contact.
    SEND = "SEND"
    REPLY = "REPLY"
    ASK = "ASK"
    ANSWER = "ANSWER"
    BROADCAST = "BROADCAST"
    COORD = "COORD"
    # Control: to a host.
    SPAWN = "SPAWN"
    STOP = "STOP"
    RECALL = "RECALL"
    QUERY = "QUERY"
    TRACE = "TRACE"
    TRACED = "TRACED"
    ROSTER_ASK = "ROSTER_ASK"
    ROSTER = "ROSTER"
    PING = "PING"
    PONG = "PONG"
    RPC = "RPC"
    PAUSE = "PAUSE"
    DIRECTORY = "DIRECTORY"
    FLEET_FILE = "FLEET_FILE"
    WANT = "WANT"
    NO_FILES = "NO_FILES"
    STEER = "STEER"
    STEERED = "STEERED"
    # A part of an attached file: to the gid of a gateway.
    CHUNK = "CHUNK"
    # Receipts: to the host that sent an earlier message.
    INJECTED = "INJECTED"
    FAILED = "FAILED"
    NO_WAITER = "NO_WAITER"
    TOO_LATE = "TOO_LATE"
    ABANDONED = "ABANDONED"
    OUTCOME = "OUTCOME"
    # To every host.
    PRESENCE = "PRESENCE"


MESSAGE_KINDS = frozenset({Kind.SEND, Kind.REPLY, Kind.ASK, Kind.ANSWER, Kind.BROADCAST, Kind.COORD})
RECEIPT_KINDS = frozenset({Kind.INJECTED, Kind.FAILED, Kind.NO_WAITER, Kind.TOO_LATE, Kind.ABANDONED, Kind.OUTCOME})
CONTROL_KINDS = frozenset(Kind) - MESSAGE_KINDS - RECEIPT_KINDS - {Kind.PRESENCE, Kind.CHUNK}
FILE_KINDS = frozenset({Kind.CHUNK, Kind.WANT, Kind.NO_FILES})
NEVER_PLAIN = FILE_KINDS | {Kind.STEER, Kind.STEERED}
"""Kinds that are refused unless they are sealed."""

_SECOND = 1000
_MINUTE = 60 * _SECOND
_HOUR = 60 * _MINUTE
_DAY = 24 * _HOUR
_LONG = 14 * _DAY

_LIFETIMES: Mapping[str, tuple[int, int]] = {
    Kind.PRESENCE: (15 * _SECOND, 60 * _SECOND),
    **dict.fromkeys(
        (Kind.PING, Kind.PONG, Kind.QUERY, Kind.TRACE, Kind.TRACED, Kind.ROSTER_ASK, Kind.ROSTER, Kind.RPC),
        (30 * _SECOND, 5 * _MINUTE),
    ),
    **dict.fromkeys((Kind.STEER, Kind.STEERED), (30 * _SECOND, 5 * _MINUTE)),
    **dict.fromkeys((Kind.ASK, Kind.ANSWER, Kind.SPAWN, Kind.STOP), (10 * _MINUTE, _HOUR)),
    Kind.BROADCAST: (_HOUR, _DAY),
}
"""(default, maximum) in ms. Other kinds get 14 days for both, except for the special cases of SEND below."""


def default_lifetime_ms(kind: str, when: str = "idle", takes: str = "push") -> int:
    """Return the lifetime used when the sender sets none. `takes` is the recipient's delivery mode."""
    if when == "now" and kind == Kind.SEND:
        return 10 * _MINUTE
    if takes == "push" and kind == Kind.SEND:
        return 8 * _HOUR
    return _LIFETIMES.get(kind, (_LONG, _LONG))[0]


def longest_lifetime_ms(kind: str, when: str = "idle") -> int:
    """Return the maximum of `expiresAt - ts` for `kind`. An unknown kind gets the longest lifetime of any kind."""
    if kind == Kind.SEND and when == "now":
        return _DAY
    return _LIFETIMES.get(kind, (_LONG, _LONG))[1]


def format_duration_ms(span_ms: int) -> str:
    """Format a duration in the largest unit that divides it exactly, such as `14 d` or `90 s`."""
    units = ((_DAY, "d"), (_HOUR, "h"), (_MINUTE, "min"))
    size, unit = next((u for u in units if span_ms >= u[0] and span_ms % u[0] == 0), (_SECOND, "s"))
    return f"{span_ms // size} {unit}"
