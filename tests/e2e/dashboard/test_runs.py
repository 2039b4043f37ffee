"""Runs on the page, in Chromium. The host alpha manages beta."""

import pytest
from playwright.sync_api import expect

from fleettrio.runs.model.records import Task
from fleettrio.testing.fleet import Fleet
from tests.support.e2e.attention import manage
from tests.support.e2e.teams import new_project
from tests.support.stored_runs import stored_run

MARKUP = "<img src=x onerror=window.owned=1> **bold** " + "w" * 120


@pytest.fixture(scope="module")
def fleet(broker):
    with Fleet(broker, "alpha", "beta") as fleet:
        manage(fleet, "alpha", "beta")
        yield fleet


def test_run_of_a_managed_host_is_reviewed_as_text_on_a_phone(fleet, open_page, url, tmp_path):
    store = stored_run(fleet["beta"].paths, new_project(tmp_path), text=MARKUP, detail=MARKUP)
    with store.transaction():
        for n in range(2, 151):  # more than fit in one response
            store.put(Task(n=n, key="", title="more", text="", state="no-change", answer="a" * 8_000))
    page = open_page(url, viewport={"width": 360, "height": 740})
    page.click(f"#attention [data-key='{store.folder.name}@beta'] a.button")
    expect(page.locator(".tasks tbody tr")).to_have_count(150)
    with store.editing(150) as task:
        task.state = "failed"
    expect(page.locator(".tasks [data-key='150'] .badge")).to_have_text("failed")
    expect(page.locator("[data-key=summary] pre")).to_have_text(MARKUP)
    assert page.evaluate("document.documentElement.scrollWidth") <= 360
    page.get_by_role("link", name=MARKUP).click()
    for part in ("text", "answer", "output", "diff"):
        expect(page.locator(f"[data-key={part}] pre")).to_contain_text(MARKUP)
    assert page.evaluate("document.documentElement.scrollWidth") <= 360
    assert page.locator("#detail img").count() == 0


def test_list_has_the_runs_of_both_hosts_and_names_one_that_is_offline(fleet, page, tmp_path):
    repo = new_project(tmp_path)
    keys = [f"{stored_run(host.paths, repo).folder.name}@{host.name}" for host in fleet]
    page.click(".tab-runs")
    for key in keys:
        expect(page.locator(f"#detail [data-key='{key}']")).to_be_visible()
    fleet["beta"].stop()
    try:
        expect(page.locator("#detail [data-host=beta]")).to_be_visible()
        page.click(f"#detail [data-key='{keys[0]}'] a")
        expect(page.locator(".tasks tbody tr")).to_have_count(1)
    finally:
        fleet["beta"].up()


def test_link_to_no_run_says_so(page):
    for reference, reason in (("gone@alpha", "no-such-run"), ("%/x", "usage")):
        page.evaluate("hash => location.hash = hash", f"#/run/{reference}")
        expect(page.locator("#detail .problem")).to_have_attribute("data-reason", reason)
