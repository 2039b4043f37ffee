"""The dashboard shows what another host has confirmed, and raises no alarm that its operator cannot act on."""

import re

import pytest
from playwright.sync_api import expect

from fleettrio.client.connection import CallFailed
from fleettrio.dashboard.topics import topics_of
from fleettrio.testing.dashboard import running_dashboard
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.calls import attach, call, send, view


@pytest.fixture(scope="module")
def fleet(broker):
    """Only alpha may pause the other host, or read dead letters."""
    with Fleet(broker, "alpha", "beta") as fleet:
        fleet["alpha"].ok("host", "grant", "alpha", "pause")
        attach(fleet["alpha"], "near", seen_from=fleet["beta"])
        attach(fleet["beta"], "far", seen_from=fleet["alpha"])
        yield fleet


@pytest.fixture(autouse=True)
def no_pauses(fleet):
    call(fleet["alpha"], "resume", all=True)


def press(scope, action):
    scope.locator(f"[data-action={action}]").click()


def badge(scope, value):
    return scope.locator(f".badge[data-value={value}]")


def test_refused_pause_is_shown_as_a_local_hold(fleet, open_page):
    with running_dashboard(fleet["beta"]) as url:
        page = open_page(url)
        card, notices = page.locator("article[data-host=alpha]"), page.locator("#notices")
        for scope in (card.locator("[data-agent='near@alpha']"), card.locator("> .title")):
            press(scope, "pause")
            expect(badge(scope, "held")).to_be_visible()
            expect(badge(notices, "held")).to_be_visible()
            assert badge(card, "paused").count() + badge(notices, "paused").count() == 0
            press(scope, "resume")
            expect(badge(scope, "held")).to_have_count(0)
        press(page.locator("header"), "pause-all")
        expect(notices.locator("[data-key='paused ']")).to_contain_text(re.compile(r"on beta\b(?!,)"))
        expect(badge(page.locator("article[data-host=beta] > .title"), "paused")).to_be_visible()
        assert badge(card, "paused").count() == 0


def test_pause_made_on_another_host_is_shown_and_can_be_resumed(fleet, page):
    card = page.locator("article[data-host=beta]")
    call(fleet["beta"], "pause", target="@beta")
    expect(badge(card.locator("> .title"), "paused")).to_be_visible()
    expect(badge(card.locator("[data-agent='far@beta']"), "paused")).to_be_visible()
    press(page.locator("#notices [data-key='paused @beta']"), "resume")
    expect(badge(card, "paused")).to_have_count(0)
    assert call(fleet["beta"], "overview").pauses == []


def test_status_of_a_message_to_another_host_is_that_of_show(fleet, page):
    call(fleet["beta"], "pause", target="far")
    message = send(fleet["alpha"], "far@beta")
    page.locator(f"#conversations [data-key='{message.trace_id}'] a").click()
    entry = page.locator(f"[data-message='{message.msg_id}']")
    expect(entry.locator(".path [data-host=beta]")).to_be_visible()
    expect(badge(entry, "paused")).to_be_visible()
    expect(entry.locator(".status > .hint")).to_have_text(view(fleet["alpha"], message.msg_id).sentence)


def test_dead_letters_are_counted_only_where_they_can_be_read(fleet, page):
    assert fleet["beta"].cli("stop", "near@alpha").code == 3
    wait_until("it is reported", lambda: call(fleet["alpha"], "dlq_list", limit=0).reported)
    expect(page.locator(".tab-dead-letters .badge")).to_be_visible()
    [count] = [topic for topic in topics_of({"view": "fleet"}) if topic.name == "dead_letters"]
    with fleet["beta"].client() as client:
        for _ in range(2):
            with pytest.raises(CallFailed) as refused:
                count.read(client)
            assert refused.value.reason == "not-allowed"
    assert fleet["beta"].status().problems == []
