"""Credentials in a client's error text are masked, and its explanation stays."""

import pytest

from fleettrio.core.model.outage import LOGIN, MAX_TEXT, Outage
from fleettrio.daemon.turns.end import outage_seen
from fleettrio.transports.text.credentials import MASK, mask_credentials


@pytest.mark.parametrize(
    ("template", "secret"),
    [
        ("Incorrect API key provided: {}. You can find your API key", "sk-proj-********************AbCd"),
        ("Incorrect API key provided: {}.", "dummy-ke***wxyz"),
        ("invalid x-api-key {}", "sk-ant-api03-Ab_cd-EFgh"),
        ("Authorization: Bearer {} was refused", "eyJ0eXAi.eyJzdWIi.c2ln"),
        ('{{"api_key": "{}"}}', "hunter2"),
        ("GET https://example.com/v1?key={}&alt=sse", "AIzaSyD-9tSrke72PouQMnMX"),
        ("https://{}@proxy.example.com/v1 refused", "me:password"),
        ("unknown credential {}", "0123456789abcdef0123456789abcdef"),
    ],
)
def test_a_credential_is_masked(template, secret):
    assert mask_credentials(template.format(secret)) == template.format(MASK)


@pytest.mark.parametrize(
    "text",
    [
        "You've hit your limit · resets 9pm (Europe/Berlin)",
        "Invalid API key: please run /login",
        "claude-sonnet-4-5-20250929 is overloaded; the task-runner may retry at 2031-05-17T21:00:00Z",
        "max_tokens: 200000 exceeded, see https://example.com/docs/rate-limits",
    ],
)
def test_an_explanation_is_kept(text):
    assert mask_credentials(text) == text


def test_a_key_is_masked_before_the_text_is_cut():
    text = "x" * (MAX_TEXT - 16) + " " + "a1" * 16
    assert outage_seen("gid", Outage(LOGIN, text)).outage.text.endswith(f" {MASK}")
