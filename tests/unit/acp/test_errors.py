"""The errors of real ACP programs are recognised as outages, and those of a task are not."""

from datetime import datetime

import pytest

from fleettrio.integrations.acp.clients import SideChannel
from fleettrio.integrations.acp.errors import outage_in_retry, outage_of, quota_reset_ms

RESET, RESET_MS, QUOTA_MS = "2027-01-05T10:00:00.000Z", 1_799_143_200_000, 7
REJECTED = {"status": "rejected", "resetsAt": RESET_MS // 1_000}


def codex(message):
    return {"message": message, "codexErrorInfo": "usageLimitExceeded"}


@pytest.mark.parametrize(
    ("code", "data", "expected"),
    [
        (-32000, None, ("login", 0)),
        (-32003, {"resetsAt": RESET}, ("usage-limit", RESET_MS)),
        (-32003, {"resetsAt": "soon"}, ("usage-limit", QUOTA_MS)),
        (-32004, None, ("overloaded", 0)),
        (-32603, {"errorKind": "rate_limit", "rateLimit": REJECTED}, ("usage-limit", RESET_MS)),
        (-32603, {"errorKind": "rate_limit"}, ("usage-limit", QUOTA_MS)),
        (-32603, {"errorKind": "billing_error"}, ("credit", 0)),
        (-32603, {"errorKind": "server_error"}, ("overloaded", 0)),
        (-32603, codex("You've hit your usage limit. Try again later."), ("usage-limit", 0)),
        (
            -32603,
            codex("You've hit your usage limit. Try again at Jan 5th, 2027 3:05 PM."),
            ("usage-limit", 1_000 * int(datetime(2027, 1, 5, 15, 6).astimezone().timestamp())),
        ),
        (-32603, codex("Quota exceeded. Check your plan and billing details."), ("credit", 0)),
        (-31001, {"provider": "mistral"}, ("usage-limit", QUOTA_MS)),
        (-31002, None, ("login", 0)),
        (429, None, ("usage-limit", QUOTA_MS)),
        (-32603, {"errorKind": "invalid_request"}, None),
        (-32603, "text", None),
        (-31004, None, None),
        (500, None, None),
        ([], [], None),
    ],
)
def test_an_error_is_classified(code, data, expected):
    outage = outage_of({"code": code, "message": "no", "data": data}, "no", QUOTA_MS)
    assert (outage and (outage.reason, outage.until)) == expected


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("Selected model is at capacity. Please try a different model.", "overloaded"),
        ("exceeded retry limit, last status: 429 Too Many Requests", "usage-limit"),
        ("unexpected status 400 Bad Request: line 503", None),
    ],
)
def test_an_error_that_codex_gives_only_as_text_is_classified(text, reason):
    side = SideChannel()
    side.observe("session/update", {"update": {"_meta": {"codex": {"threadStatus": {"type": "systemError"}}}}})
    assert side.takes(text)
    assert getattr(side.outage, "reason", None) == reason


def test_the_delay_before_a_retry_is_no_reset_time():
    outage = outage_in_retry({"willRetry": True, "message": "Rate limit reached. Please try again in 2s."})
    assert (outage.reason, outage.until) == ("usage-limit", 0)


def test_a_quota_resets_when_the_last_exceeded_meter_of_a_pool_does():
    def meter(status, year):
        return {"status": status, "resetsAt": RESET.replace("2027", year)}

    plan = [meter("exceeded", "2026"), meter("exceeded", "2027"), meter("ok", "2028")]
    pools = [{"meters": plan}, {"meters": [meter("exceeded", "2029")]}, {"meters": []}]
    assert [quota_reset_ms(status) for status in ({"pools": pools}, {"pools": [1]}, {})] == [RESET_MS, 0, 0]
