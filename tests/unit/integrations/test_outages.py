"""The classification of providers' errors."""

import tomllib
from datetime import UTC, datetime
from pathlib import Path

import pytest

from fleettrio.integrations.harnesses.outages import classify

FORMS = tomllib.loads(Path(__file__).with_name("error_forms.toml").read_text())
NOW = datetime(2027, 1, 5, 10, tzinfo=UTC)


@pytest.mark.parametrize(("reason", "form"), [(reason, form) for reason, forms in FORMS.items() for form in forms])
def test_an_error_has_its_reason_and_reset_time(reason, form):
    outage = classify(form["text"], code=form.get("code", ""), written_at=NOW)
    until = round(1_000 * (NOW.timestamp() + form["reset_s"])) if "reset_s" in form else 0
    assert ((outage.reason, outage.until) if outage else ("none", 0)) == (reason, until)


@pytest.mark.parametrize("zone", ["", "Z", "+08:00"])
def test_a_time_without_a_zone_is_tried_in_each_zone_that_it_may_have(zone):
    tries = [NOW]
    while until := classify("429 Your limit will reset at 2027-01-06 10:00:00", written_at=tries[-1]).until:
        tries.append(datetime.fromtimestamp(until / 1_000, UTC))
    assert datetime.fromisoformat(f"2027-01-06 10:00{zone}").astimezone() in tries


@pytest.mark.parametrize(
    ("text", "fields", "reason"),
    [
        ("", {"code": "usageLimitExceeded"}, "usage-limit"),
        ("", {"code": "insufficient_quota", "status": 429}, "credit"),
        ("You exceeded your current quota, please check your plan", {"status": 429}, "credit"),
        ("You exceeded your current quota, please check your plan", {"status": 429, "until_ms": 1}, "usage-limit"),
        ("Your credit balance is too low", {"code": "invalid_request_error", "status": 400}, "credit"),
        ("", {"code": "APIError", "status": 401}, "login"),
        ("Your workspace is out of credits.", {"code": "usage_limit_exceeded", "until_ms": 1}, "credit"),
        ("", {"code": "projectSpendLimitExceeded"}, "credit"),
        ("", {"code": "organization_spend_limit_exceeded", "status": 429}, "credit"),
        ("", {"code": "flexUnavailable"}, "overloaded"),
        ("", {"status": 529}, "overloaded"),
        ("prompt is too long", {"code": "invalid_request", "status": 400}, None),
        ("", {"status": 403}, None),
    ],
)
def test_only_errors_that_would_fail_any_task_are_outages(text, fields, reason):
    outage = classify(text, **fields)
    assert (outage and outage.reason) == reason
