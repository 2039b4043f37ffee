"""A provider's errors, as Claude Code 2.1.358 and Codex 0.177.3 pass them on."""

import time
from typing import NamedTuple

__all__ = ("LOGIN", "OVERFLOW", "USAGE_LIMIT", "Failure")

USAGE_LIMIT, LOGIN, OVERFLOW = "usage-limit", "login", "overflow"
_CLAUDE = {
    USAGE_LIMIT: ("rate_limit", "You've hit your 5-hour limit · resets {time} ({zone})"),
    LOGIN: ("authentication_failed", "Not logged in · Please run /login"),
    OVERFLOW: ("invalid_request", "Prompt is too long"),
}
_CODEX = {
    USAGE_LIMIT: ("usage_limit_exceeded", "You’ve hit your usage limit. Try again at {time}."),
    LOGIN: (
        {"http_connection_failed": {"http_status_code": 401}},
        "unexpected status 401 Unauthorized: Incorrect API key provided., url: https://api.openai.com/v1/responses",
    ),
    OVERFLOW: (
        "context_window_exceeded",
        "Codex ran out of room in the model's context window. Start a new thread or clear earlier history.",
    ),
}


class Failure(NamedTuple):
    """An error that ends a turn. An overflow of the context is no outage: the task may be at fault."""

    reason: str = OVERFLOW
    resets_at: int = 0
    """The Unix time at which a usage limit ends."""

    @property
    def directive(self) -> str:
        return f"!fail {self.reason} {self.resets_at}"

    @classmethod
    def parse(cls, line: str) -> Failure | None:
        """Return the failure in a line of the form `!fail [REASON [RESETS_AT]]`."""
        match line.split():
            case ["!fail", reason, resets_at]:
                return cls(reason, int(resets_at))
            case ["!fail", reason]:
                return cls(reason)
            case ["!fail"]:
                return cls()
        return None

    @property
    def claude_code(self) -> str:
        return _CLAUDE[self.reason][0]

    @property
    def claude_text(self) -> str:
        return _CLAUDE[self.reason][1].format(time=self.clock_time, zone=self._local("%Z"))

    @property
    def claude_quota(self) -> dict[str, object]:
        return {"status": "rejected", "resetsAt": self.resets_at, "rateLimitType": "five_hour", "isUsingOverage": False}

    @property
    def codex_error(self) -> dict[str, object]:
        code, text = _CODEX[self.reason]
        return {"message": text.format(time=self._local("%I:%M %p")), "codex_error_info": code}

    @property
    def clock_time(self) -> str:
        return self._local("%I:%M%p").lower()

    def _local(self, form: str) -> str:
        return time.strftime(form, time.localtime(self.resets_at)).lstrip("0")
