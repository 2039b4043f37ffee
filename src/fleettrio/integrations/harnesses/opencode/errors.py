"""The errors that opencode reports, and the reasons for which its model's response ends."""

import contextlib
import time

from fleettrio._util.answers import OUTPUT_LIMIT
from fleettrio.core.model.outage import CREDIT, LOGIN, OVERLOADED, USAGE_LIMIT, Outage
from fleettrio.ids import WallMs
from fleettrio.integrations.harnesses.dialect import Fields, Unreadable
from fleettrio.integrations.harnesses.outages import classify

OUTAGES = {
    "provider.auth": LOGIN,
    "provider.budget-limit": CREDIT,
    "provider.chatgpt-limit": USAGE_LIMIT,
    "provider.free-limit": USAGE_LIMIT,
    "provider.go-limit": USAGE_LIMIT,
    "provider.internal": OVERLOADED,
    "provider.model-budget-limit": CREDIT,
    "provider.no-route": LOGIN,  # the account lacks the model
    "provider.quota": USAGE_LIMIT,
    "provider.rate-limit": USAGE_LIMIT,
    "provider.timeout": OVERLOADED,
    "provider.transport": OVERLOADED,
}
"""What an error's type means if the provider's own response says nothing more exact."""


def outage_in_error(error: Fields) -> Outage | None:
    """Classify an error. `next` is the time at which opencode tries again, if it does."""
    text, original = error.text("message"), _providers_error(error)
    code = original.text("code") or original.text("type")
    until_ms = _until_ms(error, original)
    if outage := classify(text, code=code, status=error.number("status"), until_ms=until_ms):
        return outage
    if reason := OUTAGES.get(error.text("type")):
        return Outage(reason, text, WallMs(until_ms))
    if error.number("next"):
        return Outage(OVERLOADED, text, WallMs(until_ms))
    return None


def problem_of_finish(finish: str) -> str:
    """Say why a turn whose last response ended in this way has no whole answer, or return an empty string."""
    if finish == "stop":
        return ""
    if finish == "length":
        return OUTPUT_LIMIT
    return f"the model's last response ended as {finish or 'incomplete'}"


def _providers_error(error: Fields) -> Fields:
    body = Fields(error.mapping("response") or {}).text("body")
    with contextlib.suppress(Unreadable):
        return Fields(Fields.parse(body.encode()).mapping("error") or {})
    return Fields({})


def _until_ms(error: Fields, original: Fields) -> int:
    """Return the time at which the model may respond again, or 0."""
    delay_ms = error.number("retryAfterMs")
    after_delay = round(time.time() * 1_000) + delay_ms if delay_ms else 0
    until_ms = error.number("next") or original.number("resets_at") * 1_000 or after_delay
    return until_ms if 0 < until_ms < 2**53 else 0
