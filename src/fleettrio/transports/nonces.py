"""Confirmation of deliveries by the markers that reappear in an agent's prompts and transcript.

A frame is marked with a random nonce that is generated for one delivery. A one-line notice is marked with the short id
of its message, which serves the same purpose.

`Nonces` maps recent markers back to their deliveries. `PromptConfirmations` lets a transport wait until the harness's
prompt hook reports a marker, which is the most direct proof that the text became a turn. A prompt can contain any text,
so markers that are not expected are ignored.
"""

import re
import secrets
from collections import OrderedDict
from collections.abc import Iterable

import trio

from fleettrio.ids import Gid, MsgId, short_id

MAX_NONCES = 8_192
_TAG = re.compile(r"\[fleettrio ([0-9a-f]{8})\]")
_SHORT_ID = re.compile(
    r"^(?:\[fleettrio \w+\] (?:end of |(?=\w+ from \S+ answers ))|(?:\[fleettrio \w+\] )?fleettrio: message )"
    r"([0-9a-f]{8}) ",
    re.MULTILINE,
)

MAX_EXPECTED = 1024
"""Maximum number of expected markers. A marker stays after its transport times out, so a late report still counts."""

_MARKER = re.compile(r"\[fleettrio ([0-9a-zA-Z]{1,64})\]|fleettrio: message (\S{1,64}) waits in your inbox")
_FRAME_LINE = re.compile(
    r"^\s*(?:\[fleettrio [0-9a-zA-Z]{1,64}\] |fleettrio: message \S+ waits in your inbox)", re.MULTILINE
)


def short_ids_in(text: str) -> frozenset[str]:
    """Return the short ids of the frames and notices in `text`, except those quoted in a body."""
    return frozenset(_SHORT_ID.findall(text))


def nonces_in(text: str) -> frozenset[str]:
    """Return everything in `text` that has the form of a frame's nonce, whether or not this daemon issued it."""
    return frozenset(_TAG.findall(text))


def new_nonce() -> str:
    """Return an unpredictable nonce without associating it with a delivery."""
    return secrets.token_hex(4)


class Nonces:
    """An in-memory map from the nonces and short ids of recent deliveries to their messages and recipients."""

    def __init__(self) -> None:
        self._issued: OrderedDict[str, tuple[MsgId, Gid]] = OrderedDict()

    def issue(self, msg_id: MsgId, gid: Gid) -> str:
        """Generate and remember a nonce for the delivery of `msg_id` to `gid`."""
        nonce = new_nonce()
        self._issued[nonce] = self._issued[short_id(msg_id)] = (msg_id, gid)
        while len(self._issued) > MAX_NONCES:
            self._issued.popitem(last=False)
        return nonce

    def recipient(self, mark: str) -> Gid | None:
        """Return the agent for which this nonce or short id was issued."""
        return self._issued[mark][1] if mark in self._issued else None

    def delivered(self, nonces: Iterable[str], gid: Gid) -> tuple[MsgId, ...]:
        """Return the ids of the messages to `gid` for which these nonces were issued."""
        found = [self._issued[nonce] for nonce in nonces if nonce in self._issued]
        return tuple(dict.fromkeys(msg_id for msg_id, recipient in found if recipient == gid))


class PromptConfirmations:
    """The markers that transports expect prompt hooks to report. There is one instance per daemon; it never blocks."""

    def __init__(self) -> None:
        self._expected: dict[str, trio.Event] = {}

    def expect(self, mark: str) -> trio.Event:
        """Return an event that is set when a prompt contains `mark`, a frame's nonce or a notice's short id."""
        event = self._expected.setdefault(mark, trio.Event())
        while len(self._expected) > MAX_EXPECTED:
            del self._expected[next(iter(self._expected))]
        return event

    def pending_marker(self, text: str) -> str:
        """Return the first marker in `text` if it is still awaiting confirmation, and otherwise ""."""
        mark = match[1] or match[2] if (match := _MARKER.search(text)) else ""
        return mark if mark in self._expected else ""

    def confirm(self, text: str) -> tuple[str, ...]:
        """Confirm the expected markers in a submitted prompt and return them in order. Each is confirmed only once."""
        found: list[str] = []
        for match in _MARKER.finditer(text):
            mark = match[1] or match[2]
            if (event := self._expected.pop(mark, None)) is not None:
                event.set()
                found.append(mark)
        return tuple(found)


def carries_frame(text: str) -> bool:
    """Return whether a prompt contains a frame line or a notice, so was not typed by a user. Any nonce counts."""
    return _FRAME_LINE.search(text) is not None


def is_typed(prompt: str) -> bool:
    """Return whether the operator wrote this prompt, rather than fleettrio or the harness."""
    return not carries_frame(prompt) and not is_notification(prompt)


def is_notification(prompt: str) -> bool:
    """Return whether the prompt is the output of a background hook or task."""
    return prompt.lstrip().startswith(("<task-notification>", "<system_notification>"))
