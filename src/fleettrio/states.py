"""The word that people read for each state of a message.

JSON, the socket API, the wire format and the store have finer states, whose names never change. All text for people
takes its word from here; the dashboard's page gets these tables as `/states.js`. `send` imports this module, so it
imports nothing.
"""

__all__ = ("WORDS", "WORDS_BY_REASON", "event_word", "is_worth_a_peek", "state_label", "state_word")

WORDS = {
    "deferred": "sending",
    "accepted": "sending",
    "written": "sending",
    "confirmed": "queued",
    "waiting": "queued",
    "held": "queued",
    "injecting": "delivering",
    "offered": "delivering",
    "injected": "delivered",
    "drained": "read",
    "recalled": "cancelled",
    "outcome-unknown": "unknown",
}
"""A state that is not listed is its own word."""

WORDS_BY_REASON = {
    "loop": {"queued": "held"},
    "paused": {"queued": "held"},
    "expired": {"cancelled": "expired"},
}
"""The reasons that replace a word. `held` always means that only an operator can release the message."""

_BROKER_EVENTS = ("accepted", "written", "confirmed")
_LONG_TURN_MS = 5 * 60_000


def state_word(state: str, reason: str = "") -> str:
    """Return the word for a message's state."""
    word = WORDS.get(state, state)
    return WORDS_BY_REASON.get(reason, {}).get(word, word)


def state_label(state: str, reason: str = "") -> str:
    """Return the word followed by the reason code, if that adds anything: `queued`, `held(loop)`."""
    word = state_word(state, reason)
    return f"{word}({reason})" if reason and reason != word else word


def event_word(event: str, reason: str = "") -> str:
    """Return the word for a journal entry. The steps of a publish keep their names, so that each can be timed."""
    return event if event in _BROKER_EVENTS else state_word(event, reason)


def is_worth_a_peek(status: str, duration_ms: float) -> bool:
    """Return whether to suggest `peek` for an agent that has had this status for so long."""
    return status == "blocked" or (status == "working" and duration_ms >= _LONG_TURN_MS)
