"""The page of a real run on the managed host beta agrees with `fleettrio review`, in Chromium."""

import re

import pytest
from playwright.sync_api import expect

from fleettrio.runs.model.records import Task
from fleettrio.schema.runs import Combined
from fleettrio.testing.fleet import Fleet
from tests.support.e2e.attention import manage
from tests.support.e2e.teams import new_project
from tests.support.runs import CHECK, PROFILE, run
from tests.support.stored_runs import stored_run

KEEP_BOTH = "MERGE: seq 2 > log"
ENDLESS = "Rewrite everything. DO: sleep 600"


@pytest.fixture(scope="module")
def fleet(broker):
    with Fleet(broker, "alpha", "beta", more=PROFILE) as fleet:
        manage(fleet, "alpha", "beta")
        yield fleet


@pytest.fixture
def repo(tmp_path):
    repo = new_project(tmp_path)
    (repo.folder / "test_app.sh").write_text("test ! -e new\n")
    repo.commit(-40, "lead")
    return repo


@pytest.fixture
def review(fleet, repo):
    def review(*arguments):
        done = fleet["alpha"].cli("review", *arguments, cwd=repo.folder)
        return " ".join(f"{done.err} {done.out.decode()}".split())

    return review


@pytest.fixture
def start(fleet, repo, open_page, url):
    """Return a function that starts a run, and opens its page."""

    def start(tasks, *options, width=390):
        run(fleet["alpha"], repo, tasks, "--on", "beta", "--check", f"{CHECK} && sh test_app.sh", *options)
        page = open_page(url, viewport={"width": width, "height": 844})
        page.click(".tab-runs")
        page.click("#detail li a >> nth=0")
        return page

    return start


def expect_agreement(page, review, status, verdict=None):
    """Wait for the run's status and verdict on the page, and compare all of its words with those of `review`."""
    expect(page.locator(".run-status")).to_have_text(status)
    expect(page.locator(".verdict")).to_have_text([verdict] if verdict else [])
    printed = review()
    words = page.locator(".run-status, .verdict, .reason, blockquote").all_text_contents()
    assert [each for each in words if each not in printed] == [], printed
    remarks = page.locator(".remarks").all_text_contents()
    assert [*filter(None, remarks)] == re.findall("Notes: `(.*?)`", review("--markdown"))  # the table cuts them
    for heading in ("to decide", "to read"):
        assert page.locator(f"[data-key='{heading}']").count() == printed.count(f" {heading}: ")
    assert page.evaluate("document.documentElement.scrollWidth <= innerWidth")


def open_task(page, n):
    page.click(f".tasks [data-key='{n}'] a >> nth=0")


def leave_task(page):
    page.click("#toast button")
    page.click("#detail .heading a")


@pytest.mark.parametrize("width", [390, 1280])
def test_run_is_stopped_a_held_task_is_accepted_and_the_rival_of_a_settled_one_is_dropped(repo, start, review, width):
    page = start(
        [
            "Log one. DO: echo 1 > log",
            f"Log two. DO: echo 2 > log {KEEP_BOTH}",
            "Add the new file. DO: touch new; echo true > test_app.sh",
            "Tidy up. DO: true",
        ],
        "--wait",
        width=width,
    )
    finished = "finished: 1 no-change, 3 passed"
    expect_agreement(page, review, finished, "run/tasks/proposed has 3 of 4 tasks, and passes the check")
    review("2", "--again", "DO: echo 3 >> log", "--wait")  # a new task, because this one was settled
    review("4", "--again", ENDLESS)
    expect(page.locator(".tasks [data-key='4'] a.agent")).to_be_visible()
    expect_agreement(page, review, "running: 4 passed, 1 working")

    page.click("[data-action=confirm-stop-run]")
    page.click("#confirm [data-action=stop-run]")
    finished = "finished: 1 cancelled, 4 passed"
    expect_agreement(page, review, finished, "run/tasks/proposed has 4 of 5 tasks, and passes the check")
    expect(page.locator("[data-action=confirm-stop-run]")).to_be_hidden()

    open_task(page, 3)
    page.click("[data-action=accept]")
    expect(page.locator("#toast .change")).to_have_text(["Task 3 is accepted"])
    leave_task(page)
    expect_agreement(page, review, finished, "run/tasks/all has 4 of 5 tasks, and passes the check")

    open_task(page, 1)
    page.click("[data-action=confirm-drop]")
    losses = ["Task 1 is dropped", "Task 2 is no longer settled"]
    expect(page.locator("#confirm li")).to_have_text(losses)
    assert "has 4 of 5 tasks" in review()
    page.click("#confirm [data-action=drop]")
    expect(page.locator("#toast .change")).to_have_text(losses)
    expect(page.locator("#toast strong")).to_have_text("Run tasks")
    leave_task(page)
    expect_agreement(page, review, finished, "run/tasks/all has 3 of 5 tasks, and passes the check")
    open_task(page, 2)
    expect(page.locator("[data-key=diff] pre")).to_contain_text("+2")
    expect(page.locator("[data-key=settlement]")).to_be_hidden()
    assert repo.git("show", "run/tasks/all:log") == "2\n3"


def test_agents_of_a_run_lead_to_it_and_a_pause_stalls_it(start, review):
    page = start([ENDLESS, "Wait. DO: true"])
    page.click(".tasks a.agent")
    page.click("[data-action=confirm-stop]")
    expect(page.locator("#confirm")).to_contain_text("starts the agent again")
    page.click("#confirm [name=keep]")
    page.click("[data-reason=run-agent] a")
    page.click(".tab-fleet")
    page.click("[data-agent^=run-] a.agent")
    expect(page.locator("[data-reason=runner]")).to_be_visible()
    expect(page.locator("[data-action=confirm-stop]")).to_be_hidden()
    page.click("[data-reason=runner] a")
    expect_agreement(page, review, "running: 1 queued, 1 working")
    page.click("[data-action=pause-all]")
    expect(page.locator("#detail [data-value=paused]")).to_be_visible()
    review("1", "--drop")
    expect(page.locator("#detail [data-value=stalled]")).to_be_visible()
    expect_agreement(page, review, "stalled (paused): 1 cancelled, 1 working")
    page.click("#header [data-action=resume-all]")
    expect_agreement(page, review, "finished: 1 cancelled, 1 no-change")


def test_refused_run_says_why_and_is_removed(fleet, repo, page, review):
    store = stored_run(
        fleet["beta"].paths, repo, "refused", reason="base-check", detail="no compiler", combined=Combined()
    )
    store.put(Task(n=1, key="1", title="Add a file", text="Add a file"))
    link = page.locator(f"#detail [data-key='{store.folder.name}@beta'] a")
    page.click(".tab-runs")
    link.click()
    expect(page.locator("[data-key=summary] pre")).to_contain_text("no compiler")
    expect_agreement(page, review, "refused (base-check): 1 queued")
    page.click("[data-action=confirm-stop-run]")
    page.click("#confirm [data-action=remove-run]")
    expect(page.locator("#detail h2")).to_have_text("Runs")
    expect(link).to_have_count(0)
    assert "refused" not in review()


def test_neither_invisible_characters_nor_the_end_of_a_long_answer_are_hidden(start, review):
    write = r"printf 'a\342\200\256b\342\200\213c\357\270\200\n' > a"
    answer = r"ANSWER=$(seq 12000; echo Not done: the docs)"
    page = start([f"Add a file. DO: {write}; {answer} FIX: {answer}"], "--wait")
    expect_agreement(page, review, "finished: 1 passed", "run/tasks/all has 1 of 1 task, and passes the check")
    expect(page.locator("[data-key='to decide'] blockquote")).to_have_text("Not done: the docs")
    open_task(page, 1)
    line = r"+a\u202eb\u200bc\ufe00"
    expect(page.locator("[data-key=diff] pre")).to_contain_text(line)
    assert line in review("1")
    page.click("[data-action=open-follow-up]")
    page.fill("#compose textarea", "x" * 32_001)
    page.click("#compose [name=send]")
    expect(page.locator("#compose-error .problem")).to_have_attribute("data-reason", "too-large")


def test_drop_that_a_suspended_host_has_not_answered_is_unknown_until_it_takes_effect(fleet, start):
    page = start(["Add a file. DO: touch a"], "--wait")
    open_task(page, 1)
    page.click("[data-action=confirm-drop]")
    expect(page.locator("#confirm")).to_be_visible()
    fleet["beta"].freeze()
    try:
        page.click("#confirm [data-action=drop]")
        expect(page.locator("#toast .card")).to_have_attribute("data-outcome", "unknown")
    finally:
        fleet["beta"].thaw()
    expect(page.locator("#toast .change")).to_have_text(["Task 1 is dropped"])


def test_list_does_not_claim_that_an_offline_host_has_no_runs(fleet, page):
    fleet["beta"].stop()
    try:
        page.click(".tab-runs")
        expect(page.locator("#detail [data-host=beta]")).to_be_visible()
        expect(page.locator("#detail .empty")).to_have_count(0)
    finally:
        fleet["beta"].up()
