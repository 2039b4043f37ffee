"""The classification of providers' errors."""

import pytest

from fleettrio.integrations.harnesses.outages import classify


@pytest.mark.parametrize(
    ("text", "fields", "reason"),
    [
        ("", {"code": "usageLimitExceeded"}, "usage-limit"),
        ("", {"code": "insufficient_quota", "status": 429}, "credit"),
        ("You exceeded your current quota, please check your plan", {"status": 429}, "credit"),
        ("You exceeded your current quota, please check your plan", {"status": 429, "until_ms": 1}, "usage-limit"),
        ("Your credit balance is too low", {"code": "invalid_request_error", "status": 400}, "credit"),
        ("", {"code": "APIError", "status": 401}, "login"),
        ("", {"status": 529}, "overloaded"),
        ("prompt is too long", {"code": "invalid_request", "status": 400}, None),
        ("", {"status": 403}, None),
    ],
)
def test_only_errors_that_would_fail_any_task_are_outages(text, fields, reason):
    outage = classify(text, **fields)
    assert (outage and outage.reason) == reason
