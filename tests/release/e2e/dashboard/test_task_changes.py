"""Follow-ups and drops from the page, in Chromium, for real runs on the managed host beta."""

import json

import pytest
from playwright.sync_api import expect

from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import COMMAND
from tests.support.e2e.attention import manage
from tests.support.e2e.teams import new_project
from tests.support.runs import CHECK

MARKUP = "<img src=x onerror=window.owned=1> **bold** `code`"
PLAN = "- Add the cart.\n- Add the checkout.\n  After: 1\n- Add the receipt.\n  After: 2\n- Add the search.\n"
AGENT = f"""file=$(grep -o 'Add the [a-z]*' | head -n 1 | cut -c 9-).txt
while [ -e "$0" ]; do sleep 0.1; done
echo line >> "$file"
exec "$@" reply "$FLEETTRIO_MSG_ID" "$(wc -l < "$file") "'{MARKUP}'
"""
"""Each turn adds a line to the task's file, and answers with the number of lines. It waits while `$0` exists."""


@pytest.fixture(scope="module")
def hold(tmp_path_factory):
    return tmp_path_factory.mktemp("agent") / "hold"


@pytest.fixture(scope="module")
def fleet(broker, hold):
    command = json.dumps(["sh", "-c", AGENT, str(hold), *COMMAND])
    profile = f'[[profile]]\nname = "coder"\ncommand = {command}\nruntime = "process"\ncwd = "/"\nruns = true\n'
    with Fleet(broker, "alpha", "beta", more=profile) as fleet:
        manage(fleet, "alpha", "beta")
        yield fleet


@pytest.fixture
def repo(fleet, tmp_path):
    """A project whose run has finished, and has been fetched."""
    repo = new_project(tmp_path)
    (plan := tmp_path / "tasks.md").write_text(PLAN)
    fleet["alpha"].ok("run", str(plan), "--on", "beta", "--with", "coder", "--check", CHECK, "--wait", cwd=repo.folder)
    return repo


@pytest.fixture
def page(repo, open_page, url):
    """The page of that run, on a phone."""
    page = open_page(url, viewport={"width": 390, "height": 844}, has_touch=True)
    page.click(".tab-runs")
    page.click("#detail li a >> nth=0")
    expect(fetched_hint(page)).to_be_visible()
    return page


def fetched_hint(page):
    return page.locator("#detail .hint", has_text="safe in your clone")


def exchange(page):
    return page.locator(":is([data-key^=answer], [data-key^=follow-up]) pre")


def open_task(page, n):
    page.click(f".tasks [data-key='{n}'] a")


def leave_task(page):
    page.click("#detail .heading a")


def expect_buttons(page, *actions):
    expect(page.locator(".changes button")).to_have_count(len(actions))
    for action in actions:
        expect(page.locator(f".changes [data-action={action}]")).to_be_visible()


def review(fleet, repo, *options):
    return fleet["alpha"].ok("review", *options, "--wait", "--json", cwd=repo.folder).json()


def test_results_count_as_fetched_only_after_the_follow_up_has_finished(fleet, repo, page, hold):
    open_task(page, 4)
    page.tap("[data-action=open-follow-up]")
    page.fill("#compose textarea", MARKUP)
    hold.touch()
    try:
        page.dblclick("#compose [name=send]")
        expect_buttons(page, "confirm-drop")
        expect(exchange(page)).to_have_text([f"1 {MARKUP}", MARKUP])
        leave_task(page)
        expect(page.locator(".heading [data-value=running]")).to_be_visible()
        expect(page.locator(".verdict")).to_be_hidden()
        expect(fetched_hint(page)).to_be_hidden()
    finally:
        hold.unlink()
    expect(page.locator(".heading [data-value=done]")).to_be_visible()
    expect(fetched_hint(page)).to_be_hidden()
    review(fleet, repo)
    expect(fetched_hint(page)).to_be_visible()
    assert repo.git("show", "run/tasks/all:search.txt").split() == ["line"] * 2
    open_task(page, 4)
    expect(exchange(page)).to_have_text([f"1 {MARKUP}", MARKUP, f"2 {MARKUP}"])
    assert page.locator("img").count() == 0
    assert page.evaluate("document.documentElement.scrollWidth") <= 390


def test_draft_survives_an_outage_and_a_lost_response_and_is_sent_once(fleet, repo, page):
    def lose_response(route):
        route.fetch()
        route.abort()

    text = page.locator("#compose textarea")
    problem = page.locator("#compose-error .problem")
    open_task(page, 1)
    page.click("[data-action=open-follow-up]")
    page.keyboard.type("Add the ")
    fleet["beta"].stop()
    try:
        expect(page.locator("#detail [data-key=problem]")).to_be_visible()
        page.keyboard.type("cart")
        page.click("#compose [name=send]")
        expect(problem.locator(".hint")).not_to_be_empty()
        page.click("#compose [name=close]")
        page.click("[data-action=confirm-drop]")
        expect(page.locator("#toast [data-outcome=failed] .hint")).not_to_be_empty()
        expect(page.locator("#confirm")).to_be_hidden()
        page.click("[data-action=open-follow-up]")
    finally:
        fleet["beta"].up()
    expect(page.locator("#detail [data-key=problem]")).to_be_hidden()
    page.keyboard.type(" again.")
    page.route("**/api/follow-up", lose_response, times=1)
    page.click("#compose [name=send]")
    expect(problem).to_have_attribute("data-reason", "dashboard-unreachable")
    expect(text).to_be_focused()
    page.click("#compose [name=send]")
    expect(page.locator("#toast .change")).to_contain_text("5")  # a new task, because others build on this one
    leave_task(page)
    review(fleet, repo)
    expect(page.locator(".tasks .badge")).to_have_text(["passed"] * 5)
    open_task(page, 5)
    expect(exchange(page)).to_have_text(["Add the cart again.", f"2 {MARKUP}"])


def test_drop_is_confirmed_and_names_what_builds_on_the_task(fleet, repo, page):
    open_task(page, 1)
    page.dblclick("[data-action=confirm-drop]")
    expect(page.locator("#confirm li")).to_have_text(["Tasks 1-3 are dropped"])
    page.locator("#confirm [data-action=drop]").dispatch_event("click", {"detail": 2})
    page.tap("#confirm [name=keep]")
    assert [task["combined"] for task in review(fleet, repo)["tasks"]] == ["yes"] * 4
    page.click("[data-action=confirm-drop]")
    page.click("#confirm [data-action=drop]")
    expect(page.locator("#toast .change")).to_have_text(["Tasks 1-3 are dropped"])
    expect_buttons(page, "open-follow-up")
    page.click("#toast button")
    leave_task(page)
    open_task(page, 3)
    expect(page.locator(".changes .hint")).to_be_visible()
    expect_buttons(page)
    assert fleet["alpha"].cli("review", "3", "--again", "More.", cwd=repo.folder).code != 0
    assert [task["combined"] for task in review(fleet, repo)["tasks"]] == ["dropped"] * 3 + ["yes"]


def test_refusal_is_shown_with_the_draft_which_no_other_task_gets(fleet, repo, page):
    text = page.locator("#compose textarea")
    open_task(page, 2)
    page.click("[data-action=open-follow-up]")
    text.fill("precious")
    page.click("#compose [name=close]")
    page.click("dt:text('Builds on') + dd a")
    expect(page.locator(".changes [data-action=open-follow-up][data-target$='/1']")).to_be_visible()
    page.click("[data-action=open-follow-up]")
    expect(text).to_have_value("")
    page.click("#compose [name=close]")
    page.go_back()
    page.click("[data-action=open-follow-up][data-target$='/2']")
    review(fleet, repo, "1", "--drop")
    page.click("#compose [name=send]")
    expect(page.locator("#compose-error [data-reason=blocked] .hint")).not_to_be_empty()
    expect(text).to_have_value("precious")
    expect(text).to_be_focused()
