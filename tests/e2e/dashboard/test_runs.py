"""Runs on the page, in Chromium. The host alpha manages beta."""

import re

import pytest
from msgspec.structs import replace
from playwright.sync_api import expect

from fleettrio.runs.model.patches import Span
from fleettrio.runs.model.records import Attempt, Claim, Edit, Hold, Task, now_ms
from fleettrio.schema.runs import MAX_TASKS, Usage, Window
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.waiting import BOUND_S
from tests.e2e.dashboard.pages import without_errors
from tests.support.e2e.attention import manage
from tests.support.e2e.teams import new_project
from tests.support.stored_runs import stored_run

MARKUP = "<img src=x onerror=window.owned=1> **bold** " + "w" * 120
DESKTOP = {"width": 1280, "height": 720}
WINDOW = Window(profile="claude", name="5h", used_percent=42, resets_at=1)
PROFILE = """
[[profile]]
name = "scripted"
command = ["true"]
runtime = "process"
cwd = "/"
runs = true
"""


@pytest.fixture(scope="module")
def fleet(broker):
    with Fleet(broker, "alpha", "beta", more=PROFILE) as fleet:
        manage(fleet, "alpha", "beta")
        yield fleet


@pytest.fixture(scope="module")
def tab(browser):
    """One tab for all tests, because starting its process is most of a test's cost."""
    with browser.new_context() as profile:
        profile.set_default_timeout(BOUND_S * 1000)
        yield profile.new_page()


@pytest.fixture
def open_page(tab):
    """Return a function that loads a link afresh in the shared tab."""

    def open_page(url, viewport=DESKTOP):
        tab.set_viewport_size(viewport)
        if tab.url == "about:blank":
            tab.goto(url)
        else:  # `goto` would only change the fragment
            tab.evaluate("url => history.replaceState(null, '', url)", url)
            tab.reload()
        return tab

    with without_errors(tab):
        yield open_page


def test_run_of_a_managed_host_is_reviewed_as_text_on_a_phone(fleet, open_page, url, tmp_path):
    store = stored_run(fleet["beta"].paths, new_project(tmp_path), text=MARKUP, detail=MARKUP, warnings=[MARKUP])
    with store.transaction():
        for n in range(2, 151):  # more than fit in one response
            store.put(Task(n=n, key="", title="more", text="", state="no-change", answer="a" * 8_000))
    page = open_page(url, viewport={"width": 360, "height": 740})
    page.click(f"#attention [data-key='{store.folder.name}@beta'] a.button")
    expect(page.locator(".tasks tbody tr")).to_have_count(150)
    expect(page.locator(".tasks .after")).to_have_count(0)
    with store.editing(150) as task:
        task.state = "failed"
    expect(page.locator(".tasks [data-key='150'] .badge")).to_have_text("failed")
    expect(page.locator("[data-key=summary] pre")).to_have_text(MARKUP)
    expect(page.locator("[data-key=summary] .problem")).to_contain_text(MARKUP)
    assert page.evaluate("document.documentElement.scrollWidth") <= 360
    page.get_by_role("link", name=MARKUP).click()
    for part in ("text", "answer", "output", "diff"):
        expect(page.locator(f"[data-key={part}] pre")).to_contain_text(MARKUP)
    assert page.evaluate("document.documentElement.scrollWidth") <= 360
    assert page.locator("#detail img").count() == 0


def test_back_returns_to_the_same_row(fleet, page, tmp_path):
    store = stored_run(fleet["alpha"].paths, new_project(tmp_path))
    with store.transaction():
        for n in range(2, 101):
            store.put(Task(n=n, key="", title="more", text="", state="no-change"))
    page.evaluate("hash => location.hash = hash", f"#/run/{store.folder.name}@alpha")
    row = page.locator(".tasks [data-key='80'] a")
    row.click()
    expect(page.locator(".changes")).to_be_in_viewport()
    page.go_back()
    expect(row).to_be_in_viewport()


def test_plan_shows_its_order_and_leads_to_the_cause_of_a_failure(fleet, open_page, url, tmp_path):
    store = stored_run(fleet["alpha"].paths, new_project(tmp_path), text=MARKUP, quota=[WINDOW])
    with store.editing(1) as task:
        task.is_settled = True
        task.settlement = MARKUP
        task.resolution = Span(task.origin, task.commit)
        task.usage = Usage(1_200, 34, (MARKUP,))
        task.follow_ups = {"a": "unanswered", "b": "second"}
        task.history.append(Attempt(agent="", started_at=now_ms(), answers=["last"], follow_up_count=2))
    steps = {
        2: {"state": "check-failed", "is_left_failing": True, "combined": "yes"},
        3: {"state": "passed", "combined": "conflict", "conflicts": [MARKUP], "conflicts_with": [1], "after": [2]},
        4: {"state": "blocked", "after": [1, 2, 3, 5], "blocked_by": [5]},
        5: {"state": "failed", "after": [2]},
    }
    with store.transaction():
        for n, fields in steps.items():
            store.put(Task(n=n, key=str(n), title=MARKUP, text="", **fields))
    page = open_page(url, viewport={"width": 360, "height": 740})
    page.click(f"#attention [data-key='{store.folder.name}@alpha'] a.button")
    expect(page.locator(".tasks .after")).to_have_text(["", "", "2", "1-3,5", "2"])
    expect(page.locator(".tasks tr:has(.badge.bad)")).to_have_attribute("data-key", "5")
    expect(page.locator("dt:text('Usage') + dd")).to_contain_text(re.compile(r"1,200 in.*42% of its 5h window, until"))
    expect(page.locator(".tasks .look-first")).to_have_attribute("data-key", "5")
    expect(page.locator("[data-key='to decide'] li", has_text="conflicts with task 1")).to_contain_text(MARKUP)
    assert page.evaluate("document.documentElement.scrollWidth") <= 360
    assert page.locator("#detail img").count() == 0
    page.click(".tasks [data-key='4'] a")
    expect(page.locator("dt:text('Blocked by') + dd a")).to_have_attribute("href", f"#/run/{store.folder.name}@alpha/5")
    expect(page.locator(".changes button")).to_have_attribute("data-action", "confirm-drop")
    page.click("dt:text('Builds on') + dd a >> nth=0")
    for part in ("settlement", "merge"):
        expect(page.locator(f"[data-key={part}] pre")).to_contain_text(MARKUP)
    exchange = page.locator(":is([data-key^=answer], [data-key^=follow-up]) pre")
    expect(exchange).to_have_text([MARKUP, "unanswered", "second", "last"])
    expect(page.locator("dt:text('Usage') + dd")).to_contain_text("1,200")
    assert page.locator("#detail img").count() == 0


def test_answer_that_admits_an_omission_is_pointed_out(fleet, page, tmp_path):
    store = stored_run(fleet["alpha"].paths, new_project(tmp_path))
    page.evaluate("hash => location.hash = hash", f"#/run/{store.folder.name}@alpha")
    remarks = page.locator(".tasks [data-key='1'] .remarks")
    without_omission = remarks.text_content()
    with store.editing(1) as task:
        task.history[0].answers = [f"The parser works.\nNot done: {MARKUP}"]
    expect(remarks).not_to_have_text(without_omission)
    page.click(".tasks [data-key='1'] a")
    expect(page.locator("[data-key=caveat] pre")).to_contain_text(MARKUP)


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


def test_task_of_a_managed_host_is_followed_up_and_dropped(fleet, page, tmp_path):
    store = stored_run(fleet["beta"].paths, new_project(tmp_path), fetched_at=now_ms())
    page.evaluate("hash => location.hash = hash", f"#/run/{store.folder.name}@beta/1")
    page.click("[data-action=open-follow-up]")
    page.fill("#compose textarea", MARKUP)
    with page.expect_request("**/api/follow-up") as sent:
        page.dblclick("#compose [name=send]")
    expect(page.locator("#toast .card")).to_have_attribute("data-outcome", "changed")
    assert store.task(1).follow_ups == {sent.value.post_data_json["key"]: MARKUP}
    page.click("[data-action=confirm-drop]")
    page.click("#confirm [data-action=drop]")
    expect(page.locator("[data-action=confirm-drop]")).to_be_hidden()
    assert (store.task(1).dropped_by, store.run().fetched_at) == ("review", 0)


@pytest.mark.parametrize(("cause", "title"), [("needed_edits", "tests"), ("wrong_lines", "other work")])
def test_held_task_of_a_managed_host_is_accepted(fleet, page, tmp_path, cause, title):
    store = stored_run(fleet["beta"].paths, new_project(tmp_path))
    edits = [Edit("new.txt", [])] if cause == "needed_edits" else []
    store.put_evidence(replace(store.evidence(), **{cause: [Hold(1, "key", f"+{MARKUP}\n", edits)]}))
    page.evaluate("hash => location.hash = hash", f"#/run/{store.folder.name}@beta")
    expect(page.locator("dt:text('Combined') + dd code")).to_have_text("run/tasks/proposed")
    page.click("[data-key='to decide'] a")
    expect(page.locator("[data-key=tests] pre")).to_contain_text(MARKUP)
    expect(page.locator("[data-key=tests] h3")).to_contain_text(title)
    expect(page.locator(".changes [data-key=lines]")).to_have_count(int(cause == "wrong_lines"))
    page.click("[data-action=accept]")
    expect(page.locator("[data-action=accept]")).to_be_hidden()
    page.click("#detail .heading a")
    expect(page.locator("dt:text('Combined') + dd code")).to_have_text("run/tasks/all")
    expect(page.locator("#detail code", has_text="git merge")).to_have_count(0)


def test_verdicts_name_their_agents_and_a_gap_and_a_missing_verdict_are_accepted(fleet, open_page, url, tmp_path):
    store = stored_run(fleet["beta"].paths, new_project(tmp_path), text=MARKUP, verifiers=["scripted"])
    first = store.task(1)
    work = {"origin": first.origin, "commit": first.commit, "tests_commit": first.commit}
    repair = Attempt(agent="fixer", started_at=now_ms(), answers=[MARKUP])
    takeover = [Attempt(agent=name, started_at=now_ms(), is_taken_over=name == "anna") for name in ("anna", "bert")]
    shown = {n: Claim(n, MARKUP, "test_it", is_shown=True, patch=f"+{MARKUP}\n") for n in (2, 4)}
    repaired = Task(n=MAX_TASKS + 1, key="a", title="", text="", state="passed", combined="yes", repairs=[2], **work)
    repaired.verifies, repaired.claims = [1, 2, 3], [Claim(1, "", ""), shown[2], Claim(3, MARKUP, "")]
    unrepaired = Task(n=MAX_TASKS + 2, key="b", title="", text="", state="check-failed", repairs=[4], **work)
    unrepaired.verifies, unrepaired.claims = [4, 5], [shown[4]]
    with store.transaction():
        for n in range(1, 6):
            store.put(replace(first, n=n, key=str(n), history=takeover if n == 1 else first.history))
        verdicts = store.judgement().case.verdicts
        for verification in (repaired, unrepaired):
            verification.verified_by, verification.history = "tester", [repair]
            verification.subjects = {n: verdicts.form(n) for n in verification.verifies}
            store.put(verification)
        store.put_evidence(replace(store.evidence(), closed_gaps=[(repaired.n, 2)]))
    page = open_page(url, viewport={"width": 360, "height": 740})
    page.evaluate("hash => location.hash = hash", f"#/run/{store.folder.name}@beta")
    expect(page.locator(".tasks .verified")).to_have_text(["verified", "repaired", "doubt", "gap", "not verified"])
    expect(page.locator(".tasks .verified .good")).to_have_text("verified")
    expect(page.locator(".tasks .remarks")).to_have_text([re.compile("^bert.*anna$"), "", "", "work kept", ""])
    expect(page.locator(".coverage")).to_contain_text([re.compile("tester.* 4 tasks"), "1 task"])
    expect(page.locator(".decisions blockquote")).to_contain_text([MARKUP] * 3)
    assert page.evaluate("document.documentElement.scrollWidth") <= 360
    assert page.locator("#detail img").count() == 0
    for n in (1, 2, 4):
        page.evaluate("hash => location.hash = hash", f"#/run/{store.folder.name}@beta/{n}")
        expect(page.locator("#detail h2")).to_contain_text(f"{n}. ")
        expect(page.locator("#detail :is(.finding, .reason)")).to_contain_text("tester" if n == 1 else "fixer")
        for part in ("verifier", "repair", "evidence") if n in shown else ():
            expect(page.locator(f"[data-key={part}] pre")).to_contain_text(MARKUP)
        assert page.evaluate("document.documentElement.scrollWidth") <= 360
        assert page.locator("#detail img").count() == 0
    expect(page.locator(".changes [data-key=gap]")).to_be_visible()
    page.click("[data-action=accept]")
    expect(page.locator("[data-action=accept]")).to_be_hidden()
    expect(page.locator("#detail .verified")).to_have_text("gap")
    expect(page.locator("#detail .finding")).to_contain_text("tester")
    assert [*store.judgement().open] == [5]

    page.evaluate("hash => location.hash = hash", f"#/run/{store.folder.name}@beta/5")
    expect(page.locator("#detail .reason")).to_have_text("unverified: the verifier gave no verdict")
    expect(page.locator("#detail .finding")).to_have_count(0)
    expect(page.locator(".changes [data-key=unverified]")).to_contain_text("--rerun-failed")
    assert page.evaluate("document.documentElement.scrollWidth") <= 360
    page.click("[data-action=accept]")
    expect(page.locator("[data-action=accept]")).to_be_hidden()
    expect(page.locator("#detail .verified")).to_have_text("not verified")
    assert store.judgement().exit_code == 0


def test_link_to_no_run_says_so(page):
    for reference, reason in (("gone@alpha", "no-such-run"), ("%/x", "usage")):
        page.evaluate("hash => location.hash = hash", f"#/run/{reference}")
        expect(page.locator("#detail .problem")).to_have_attribute("data-reason", reason)
