"""Which delivery a nonce was drawn for: the latest of them, in memory. What an agent shows again names it.

A notice that only says that a message waits names it by its short id, which is a mark as good as a nonce here.

Marks of deliveries that a prompt hook gives back: the plainest evidence that a text became a turn.

A frame carries a nonce drawn for one delivery, a notice the short id of its message. Whoever puts a text in expects its
mark; the hook that the harness runs with the prompt says what it saw. A mark nobody expects is nobody's evidence: a
prompt may hold any text.
"""

from __future__ import annotations

import re
import secrets
from collections import OrderedDict
from collections.abc import Iterable

import trio

from fleettrio.ids import Gid, MsgId, short_id

__all__ = ("Echoes", "Nonces", "carries_frame", "fresh", "nonces_in", "short_ids_in")

MOST = 8_192
_TAG = re.compile(r"\[fleettrio ([0-9a-f]{8})\]")
_SHORT_ID = re.compile(r"^(?:\[fleettrio \w+\] )?(?:(?<=\] )end of|fleettrio: message) ([0-9a-f]{8}) ", re.MULTILINE)

MAX_ECHOES = 1024
"""Marks expected at once. A transport that gave up leaves its mark, so that a late echo still counts."""

_mark = re.compile(r"\[fleettrio ([0-9a-zA-Z]{1,64})\]|fleettrio: message (\S{1,64}) waits in your inbox")
_frame = re.compile(
    r"^\s*(?:\[fleettrio [0-9a-zA-Z]{1,64}\] |fleettrio: message \S+ waits in your inbox)", re.MULTILINE
)


def short_ids_in(text: str) -> frozenset[str]:
    """Return the short ids of the frames and notices in `text`, except those quoted in a body."""
    return frozenset(_SHORT_ID.findall(text))


def nonces_in(text: str) -> frozenset[str]:
    """What stands in `text` where a frame has its nonce; nobody says that it was drawn here."""
    return frozenset(_TAG.findall(text))


def fresh() -> str:
    """One that nobody could know before, and that is no evidence of anything."""
    return secrets.token_hex(4)


class Nonces:
    def __init__(self) -> None:
        self._drawn: OrderedDict[str, tuple[MsgId, Gid]] = OrderedDict()

    def draw(self, msg_id: MsgId, gid: Gid) -> str:
        """A new one for this delivery."""
        nonce = fresh()
        self._drawn[nonce] = self._drawn[short_id(msg_id)] = (msg_id, gid)
        while len(self._drawn) > MOST:
            self._drawn.popitem(last=False)
        return nonce

    def recipient(self, mark: str) -> Gid | None:
        """Return the agent for which this nonce or short id was drawn."""
        return self._drawn[mark][1] if mark in self._drawn else None

    def delivered(self, nonces: Iterable[str], gid: Gid) -> tuple[MsgId, ...]:
        """The messages that these nonces were drawn for, of those delivered to `gid`."""
        found = [self._drawn[nonce] for nonce in nonces if nonce in self._drawn]
        return tuple(dict.fromkeys(msg_id for msg_id, recipient in found if recipient == gid))


class Echoes:
    """One for the daemon. Nothing here blocks."""

    def __init__(self) -> None:
        self._expected: dict[str, trio.Event] = {}

    def expect(self, mark: str) -> trio.Event:
        """Set once a prompt with `mark` was heard: the nonce of a frame, or the short id that a notice names."""
        event = self._expected.setdefault(mark, trio.Event())
        while len(self._expected) > MAX_ECHOES:
            del self._expected[next(iter(self._expected))]
        return event

    def awaited(self, text: str) -> str:
        """Return the first mark in `text` if it is expected and no prompt has echoed it yet."""
        mark = match[1] or match[2] if (match := _mark.search(text)) else ""
        return mark if mark in self._expected else ""

    def heard(self, text: str) -> tuple[str, ...]:
        """A prompt became a turn: the expected marks in it, each given back once, in the order they stand there."""
        found: list[str] = []
        for match in _mark.finditer(text):
            mark = match[1] or match[2]
            if (event := self._expected.pop(mark, None)) is not None:
                event.set()
                found.append(mark)
        return tuple(found)


def carries_frame(text: str) -> bool:
    """True for a prompt with a line of our frame, or our notice: no person typed it, whoever drew its nonce."""
    return _frame.search(text) is not None
