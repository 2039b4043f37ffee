"""The charts and the progress of pools, batches and tasks in Chromium, against two real hosts."""

import contextlib
import json
import re

import pytest
from playwright.sync_api import expect

from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import end_process
from tests.support.e2e.calls import attach, call, send, take, wait_state
from tests.support.e2e.delegator import Delegator

MARKUP = "<img src=x onerror=window.owned=1>"


@pytest.fixture(scope="module")
def fleet(broker):
    with Fleet(broker, "alpha", "beta") as fleet:
        yield fleet


def expect_counts(row, **counts):
    expect(row.locator("[data-stage]")).to_have_count(len(counts))
    for stage, count in counts.items():
        expect(row.locator(f"[data-stage={stage}]")).to_have_attribute("data-count", str(count))


@pytest.mark.release
def test_charts_show_what_happened_before_the_page_was_opened(fleet, open_page, url):
    earlier = sum(sample.received for sample in call(fleet["alpha"], "activity").traffic)
    token = attach(fleet["beta"], "reader", seen_from=fleet["alpha"])
    for number in range(3):
        send(fleet["beta"], "human@alpha", f"message {number}", token=token)
    take(fleet["alpha"], None, 3)
    send(fleet["alpha"], "reader@beta", "stays queued")
    page = open_page(url)
    for chart, series in (("traffic", "received"), ("queue-age", "age")):
        expect(page.locator(f"[data-chart={chart}] rect.{series}").first).to_be_visible()
        expect(page.locator(f"[data-chart={chart}] [role=img]")).to_have_attribute("aria-label", re.compile(r"\d"))
    expect(page.locator(".legend.received")).to_contain_text(str(earlier + 3))


@pytest.mark.release
def test_batch_to_a_pool_shows_its_progress_and_links_its_members(fleet, page):
    alpha, beta = fleet["alpha"], fleet["beta"]
    token = attach(beta, "builder", role="build", seen_from=alpha)
    lines = [{"to": "role:build", "text": f"task {number}", "any": True} for number in range(3)]
    given = "".join(f"{json.dumps(line)}\n" for line in (*lines, {"to": "nobody", "text": "refused"}))
    pool, batch = page.locator("[data-pool='role:build']"), page.locator("[data-batch]")
    with alpha.popen("send", "--lines", "--wait") as sending:
        try:
            sending.stdin.write(given.encode())
            sending.stdin.close()
            expect_counts(pool, running=1, queued=2)
            expect_counts(batch, running=1, queued=2, failed=1)
            expect(pool.locator("[data-stage=running] a")).to_have_text("builder@beta")
            for _ in lines:
                [task] = take(beta, token)
                call(beta, "reply", token, re=task.msg_id, body=b"built " + task.body)
            expect_counts(pool, answered=3)
            expect_counts(batch, answered=3, failed=1)
        finally:
            end_process(sending)
    pool.locator(".about a").click()
    expect(page.locator("#detail h2")).to_have_text("builder@beta")


@pytest.mark.release
def test_interrupted_task_that_waited_for_a_local_pool_is_listed_as_ended(fleet, page):
    alpha = fleet["alpha"]
    attach(alpha, "sleeper", role="sleep", command=["sh", "-c", "cat >/dev/null; exec sleep 600"])
    tasks = [send(alpha, "role:sleep", any=True, wants_reply=True) for _ in range(2)]
    for task in tasks:
        wait_state(alpha, task.msg_id, "injected")
        call(alpha, "interrupt", agent="sleeper")
        expect(page.locator(f"#conversations [data-key='{task.trace_id}'] .badge")).to_have_text("ended")


@pytest.mark.release
def test_a_waiting_task_shows_its_pending_work_and_progress(fleet, page, tmp_path):
    host, home = fleet["alpha"], page.url.partition("#")[0]
    with contextlib.closing(Delegator(host, tmp_path, MARKUP)) as worker:
        task = send(host, worker.name)
        worker.suspend()
        page.goto(f"{home}#/agent/{worker.address}")
        current = page.locator("#detail article[data-key=task]")
        expect(current.locator("[data-reason=waits-for]")).to_contain_text(worker.helper)
        expect(current).to_contain_text(MARKUP)

        current.get_by_role("link", name="conversation").click()
        entry = page.locator(f"#conversations [data-message='{task.msg_id}']")
        expect(entry.locator("[data-key=progress]")).to_contain_text(MARKUP)
        expect(entry.locator(".status")).to_contain_text(worker.helper)

        send(host, worker.name, "another job")
        page.goto(f"{home}#/agent/{worker.address}")
        expect(page.locator(f"#detail article[data-key='waiting {task.msg_id}']")).to_contain_text(MARKUP)
