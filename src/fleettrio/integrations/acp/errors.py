"""Recognise outages in the errors of ACP programs, which share few codes."""

import contextlib
from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Any

from fleettrio.core.model.outage import Outage
from fleettrio.integrations.harnesses.dialect import Fields
from fleettrio.integrations.harnesses.opencode.errors import outage_in_error
from fleettrio.integrations.harnesses.outages import classify
from fleettrio.integrations.harnesses.resets import reset_ms_in
from fleettrio.integrations.harnesses.stream_errors import rejected_until_ms

AUTH_REQUIRED = -32000
FINAL_CODES = (AUTH_REQUIRED, -32002, -32600, -32601, -32602)
"""Errors that another attempt would meet again: no login, no such resource, or an invalid request."""
UNAVAILABLE_CODES = (-32003, -32004)
"""A quota is exceeded, or the provider is overloaded."""
_STATUSES = {
    AUTH_REQUIRED: 401,
    -32003: 429,
    -32004: 529,
    -31001: 429,
    -31002: 401,  # Vibe
    **{status: status for status in (401, 402, 429, 502, 503, 504, 529)},  # Gemini and Qwen; 500 is their default
}
"""The HTTP status for which a JSON-RPC error code stands."""


def outage_of(error: Mapping[str, Any], text: str, quota_ms: int = 0) -> Outage | None:
    """Return the outage that a JSON-RPC error shows. `quota_ms` is the reset time of a limit that names none."""
    data = found if isinstance(found := error.get("data"), dict) else {}
    status = _STATUSES.get(number, 0) if isinstance(number := error.get("code"), int) else 0
    code = str(data.get("errorKind") or data.get("codexErrorInfo") or "")
    if isinstance(message := data.get("message") or error.get("message"), str) and (code or status):
        text = message
    until_ms = _iso_ms(data.get("resetsAt")) or rejected_until_ms(data.get("rateLimit"))
    until_ms = until_ms or reset_ms_in(text, datetime.now(UTC))
    is_limit = status == _STATUSES[-32003] or code == "rate_limit"
    return classify(text, code=code, status=status, until_ms=until_ms or (quota_ms if is_limit else 0))


def is_still_starting(error: Mapping[str, Any]) -> bool:
    """Return whether opencode has refused a request because its plugins took over 5 s to load, as on a busy host."""
    return error.get("data") == {"errorName": "ServiceUnavailableError"}


def quota_reset_ms(status: Mapping[str, Any]) -> int:
    """Return the earliest time at which an exhausted pool of a `quota/status_update` is usable again, or 0."""
    resets = []
    with contextlib.suppress(LookupError, TypeError, AttributeError):
        for pool in status["pools"]:
            meters = (meter for meter in pool["meters"] if meter.get("status") == "exceeded")
            resets.append(max((_iso_ms(meter.get("resetsAt")) for meter in meters), default=0))
    return min(filter(None, resets), default=0)


def outage_in_retry(notice: Any) -> Outage | None:
    """Return the outage for which Vibe or `codex-acp` says that it is trying again.

    It has no reset time, because a delay in the text says only when the next of many tries is.
    """
    match notice:
        case {"category": str(code)}:
            text = notice.get("detail")
        case {"willRetry": True}:
            text = notice.get("additionalDetails") or notice.get("message")
            code = str(notice.get("codexErrorInfo"))
        case _:
            return None
    outage = classify(str(text or ""), code=code)
    return Outage(outage.reason, outage.text) if outage else None


def outage_in_opencodes_retry(retry: Mapping[str, Any]) -> Outage | None:
    """Return the outage for which opencode says that it is trying again. It lasts until the next try."""
    error = found if isinstance(found := retry.get("error"), dict) else {}
    return outage_in_error(Fields(error | {"next": _iso_ms(retry.get("nextRetryAt"))}))


def _iso_ms(value: object) -> int:
    try:
        return int(datetime.fromisoformat(str(value)).timestamp() * 1_000)
    except ValueError, OverflowError:
        return 0
