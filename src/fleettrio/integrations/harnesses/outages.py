"""Recognise the errors of a model's provider that would fail any task, whichever client passes them on."""

from __future__ import annotations

import re

from fleettrio.core.model.outage import CREDIT, LOGIN, OVERLOADED, USAGE_LIMIT, Outage
from fleettrio.ids import WallMs

__all__ = ("classify",)

_CODES = {
    USAGE_LIMIT: "ratelimit ratelimited ratelimiterror ratelimitexceeded usagelimitexceeded usagelimitreached",
    OVERLOADED: "overloaded overloadederror servererror serveroverloaded serverisoverloaded internalservererror",
    LOGIN: "authenticationfailed authenticationerror invalidapikey unauthorized providerautherror",
    CREDIT: "billingerror insufficientquota usagenotincluded",
}
"""The error types of providers and clients, in lower case and without separators."""
_REASONS = {code: reason for reason, codes in _CODES.items() for code in codes.split()}
_STATUSES = {401: LOGIN, 402: CREDIT, 429: USAGE_LIMIT, **dict.fromkeys((500, 502, 503, 504, 529), OVERLOADED)}
_NO_CREDIT = r"(?i)credit balance is too low|insufficient[_ ]quota|exceeded your current quota|quota exceeded\. check"
"""Anthropic reports this as an invalid request and OpenAI as a rate limit, and some clients pass on only the text."""


def classify(text: str, *, code: str = "", status: int = 0, until_ms: int = 0) -> Outage | None:
    """Return the outage that an error's type or HTTP status shows, or None if the task itself may be at fault.

    `until_ms` is the reset time, if known. The daemon sanitises `text` when it reports the outage.
    """
    reason = _REASONS.get(re.sub("[^a-z]", "", code.lower())) or _STATUSES.get(status)
    if reason in (None, USAGE_LIMIT) and not until_ms and re.search(_NO_CREDIT, text):
        reason = CREDIT
    return Outage(reason, text, WallMs(until_ms if 0 < until_ms < 2**53 else 0)) if reason else None
