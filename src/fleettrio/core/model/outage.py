"""Why an agent's model cannot be used. Such an agent is *unavailable* (`core.tasks.availability`)."""

import msgspec

from fleettrio.ids import WallMs

USAGE_LIMIT, OVERLOADED, LOGIN, CREDIT = REASONS = ("usage-limit", "overloaded", "login", "credit")
MAX_TEXT = 300


class Outage(msgspec.Struct, frozen=True, omit_defaults=True):
    """An error of the model's provider that would fail any task."""

    reason: str
    text: str = ""
    """The client's own message, as one sanitised line."""
    until: WallMs = WallMs(0)
    """The reset time, or 0 if it is unknown."""
    resumes: bool = False
    """The client has ended its turn, and continues the work by itself after the reset."""

    @property
    def is_transient(self) -> bool:
        """Whether it ends without anybody's help."""
        return self.reason in (USAGE_LIMIT, OVERLOADED)
