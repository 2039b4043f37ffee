"""Recognise the errors of a model's provider that would fail any task, whichever client passes them on.

Many clients pass on only a text, so the status, the error type and the reset time are also looked for there.
"""

import re
from datetime import UTC, datetime

from fleettrio.core.model.outage import CREDIT, LOGIN, OVERLOADED, USAGE_LIMIT, Outage
from fleettrio.ids import WallMs
from fleettrio.integrations.harnesses.resets import reset_ms_in

_CODES = {
    USAGE_LIMIT: "ratelimit ratelimited ratelimiterror ratelimitexceeded usagelimitexceeded usagelimitreached"
    " resourceexhausted throttlingerror throttlingexception",
    OVERLOADED: "overloaded overloadederror servererror serveroverloaded serverisoverloaded internalservererror"
    " serviceunavailable flexunavailable policycapacityunavailable",
    LOGIN: "authenticationfailed authenticationerror invalidapikey unauthorized providerautherror"
    " cloudcredentialerror oauthorgnotallowed verificationrequired modelnotfound",
    CREDIT: "billingerror insufficientquota usagenotincluded accountonhold apikeyspendlimitexceeded"
    " projectspendlimitexceeded organizationspendlimitexceeded gatewayspendlimitexceeded",
}
"""The error types of providers and clients, in lower case and without separators."""
_REASONS = {code: reason for reason, codes in _CODES.items() for code in codes.split()}
_STATUSES = {401: LOGIN, 402: CREDIT, 429: USAGE_LIMIT, **dict.fromkeys((500, 502, 503, 504, 529), OVERLOADED)}
_STATUS = r"(?i)(?:^|(?:error|status|code|http)\W{1,5})([45]\d\d)\b"
_CODE = r'(?:^|"(?:type|code|status)\W+)(\w[\w ]*)(?=[:"\\])'
"""An error type is the label before the message, or the value of one of these JSON keys."""

_ACCOUNT_TEXTS = {
    CREDIT: "credit balance is too low|insufficient balance|workspace is out of credits|hit your spend cap"
    "|reached your specified (workspace )?API usage limits|organization has been disabled",
    LOGIN: "API key (not valid|expired)|(authentication token|token included in the request) is (expired|invalid)"
    "|access token could not be refreshed|could not load (the default )?credentials|no (API key|credentials) for"
    "|model is not supported when using Codex",
}
"""Problems of an account that providers report as an invalid request or a usage limit."""
_NO_QUOTA = r"(?i)insufficient[_ ]quota|exceeded your current quota|quota exceeded\. check"
"""OpenAI means a lack of credit by this. Google means a temporary limit, and adds a delay."""
_TRANSIENT_TEXTS = {
    USAGE_LIMIT: r"hit your (\w+ )?usage limit|(usage|rate) limit (has been )?(reached|exceeded)|429 too many requests"
    "|resource has been exhausted",
    OVERLOADED: "(model|server)s? (is|are) (currently )?(overloaded|at capacity)|experiencing high demand"
    "|cannot connect to API|error sending request|stream disconnected before completion(?!: Incomplete response)"
    "|workspace routing discovery (failed|timed out)",
}
"""A provider that cannot be reached counts as overloaded."""


def classify(
    text: str, *, code: str = "", status: int = 0, until_ms: int = 0, written_at: datetime | None = None
) -> Outage | None:
    """Return the outage that an error shows, or None if the task itself may be at fault.

    `until_ms` is the reset time, if the client reports one. A delay in the text counts from `written_at`, or from now.
    The daemon sanitises `text` when it reports the outage.
    """
    until_ms = until_ms or reset_ms_in(text, written_at or datetime.now(UTC))
    if not status and (found := re.search(_STATUS, text)):
        status = int(found[1])
    reason = _reason_of(code) or (_STATUSES.get(status) if status else _reason_in(text))
    if reason in (None, USAGE_LIMIT):
        if re.search(_NO_QUOTA, text):
            reason = USAGE_LIMIT if until_ms else CREDIT
        reason = _matching(_ACCOUNT_TEXTS, text) or reason
    return Outage(reason, text, WallMs(until_ms if 0 < until_ms < 2**53 else 0)) if reason else None


def _reason_of(code: str) -> str | None:
    return _REASONS.get(re.sub("[^a-z]", "", code.lower()))


def _reason_in(text: str) -> str | None:
    reasons = filter(None, map(_reason_of, re.findall(_CODE, text)))
    return next(reasons, None) or _matching(_TRANSIENT_TEXTS, text)


def _matching(patterns: dict[str, str], text: str) -> str | None:
    return next((reason for reason, pattern in patterns.items() if re.search(pattern, text, re.IGNORECASE)), None)
