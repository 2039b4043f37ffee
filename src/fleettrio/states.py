"""The word that people read for each state of a message, an agent that gets no work and an ssh link.

JSON, the socket API, the wire format and the store have finer states, whose names never change. All text for people
takes its word from here; the dashboard's page gets these tables as `/states.js`. `send` imports this module, so it
imports nothing.
"""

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
    "restored": {"queued": "held", "scheduled": "held"},
    "expired": {"cancelled": "expired"},
}
"""The reasons that replace a word. `held` always means that only an operator can release the message."""

OUTAGE_FIXES = {"login": "log in to its client", "credit": "add credit to its account"}
"""What a person must do for an unavailable agent. The other reasons end by themselves."""

ERASED_TEXT = "[erased]"
"""What people see in place of an erased text."""

ANNOUNCEMENT = "Permission needed"
"""The start of a message whose reply decides a request. Every view shows such a message whole and unformatted."""

LINK_STATES = ("up", "retrying", "needs-login", "host-key", "broken", "off")
LINK_NEEDS_OPERATOR = frozenset({"needs-login", "host-key", "broken"})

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


def via_label(via: str) -> str:
    """Return the display name of the transport or hook that delivered a message."""
    return "a waiting hook" if via == "rewake" else via


def is_worth_a_peek(status: str, duration_ms: float) -> bool:
    """Return whether to suggest `peek` for an agent that has had this status for so long."""
    return status == "blocked" or (status == "working" and duration_ms >= _LONG_TURN_MS)


def outage_text(agent: str, reason: str, text: str = "", until: str = "") -> str:
    """Say why an agent is unavailable. `until` is the formatted reset time, and `text` the client's own message."""
    return f"{agent} is unavailable{until and f' until {until}'} ({reason}{text and f': {text}'})"


def outage_advice(agent: str, reason: str, *, tools: bool = False) -> str:
    """Say what to do about an unavailable agent. With `tools` the reader is a model, which can do neither."""
    host = agent.partition("@")[2] or "its host"  # any other would need the `pause` grant
    fix, resume = OUTAGE_FIXES.get(reason), f"run `fleettrio resume {agent}` on {host}"
    if tools:
        return f"its operator must {fix}" if fix else "it is tried again automatically"
    return f"{fix}, then {resume}" if fix else f"it is tried again automatically; to try now, {resume}"


def link_text(host: str, state: str) -> str:
    """Say what state the ssh link to a host is in."""
    return f"the ssh link to {host} is {state if state in ('up', 'off') else f'down ({state})'}"


def link_advice(destination: str, state: str) -> str:
    """Say what to do about a link that is not up. A destination has nothing that a shell would interpret."""
    connect = f"`fleettrio connect {destination}`"
    if state == "host-key":
        return f"verify the machine's new host key, make `ssh {destination}` accept it, then run {connect}"
    if state == "retrying":
        return f"it returns by itself once `ssh {destination}` works"
    return f"run {connect}"


def inactive_text(address: str) -> str:
    return f"{address} has a task, but shows no activity; if it is stuck, `fleettrio interrupt` ends the task"


def rest_text(agent: str, failures: int, until: str) -> str:
    """Say why a pool member rests. `until` is the formatted time of its next trial."""
    return f"{agent} is resting until {until} ({failures} pool tasks failed in a row)"


def rest_advice(agent: str) -> str:
    return f"`fleettrio inbox --sent --all` shows why; once that is fixed, run `fleettrio resume {agent}`"
