"""Recognise outages in Claude Code's `stream-json` output, as observed in 2.1.358."""

from collections.abc import Mapping
from typing import Any

from fleettrio.core.model.outage import Outage
from fleettrio.integrations.harnesses.outages import classify


class StreamErrors:
    """Collects what a turn's records say about its error, since the result has only the text and an HTTP status."""

    def __init__(self) -> None:
        self._kind, self._until_ms = "", 0

    def observe(self, record: Mapping[str, Any]) -> None:
        """Apply the next record."""
        match record.get("type"):
            case "rate_limit_event":
                self._until_ms = rejected_until_ms(record.get("rate_limit_info"))
            case "assistant" if not record.get("parent_tool_use_id"):
                self._kind = str(record.get("error") or "")

    def outage(self, result: Mapping[str, Any], text: str) -> Outage | None:
        """Return the outage that has caused a failed result."""
        status = found if isinstance(found := result.get("api_error_status"), int) else 0
        until_ms = self._until_ms if self._kind == "rate_limit" else 0
        return classify(text, code=self._kind, status=status, until_ms=until_ms)


def is_response(record: Mapping[str, Any]) -> bool:
    """Return whether a record is output of the agent's model. An error takes the same form."""
    return record.get("type") == "assistant" and not (record.get("error") or record.get("parent_tool_use_id"))


def rejected_until_ms(rate_limit: object) -> int:
    """Return the reset time of a limit that has rejected a request, or 0."""
    match rate_limit:
        case {"status": "rejected", "resetsAt": int(seconds)}:
            return 1_000 * seconds
    return 0
