"""A waiting task in Chromium: on its agent's page and in its conversation."""

import contextlib

import pytest
from playwright.sync_api import expect

from fleettrio.testing.fleet import Fleet
from tests.support.e2e.calls import send
from tests.support.e2e.delegator import Delegator

WORDS = "<b>under way</b>"


@pytest.fixture(scope="module")
def fleet():
    with Fleet(None, "alpha") as fleet:
        yield fleet


def test_a_waiting_task_shows_its_pending_work_and_progress(fleet, page, tmp_path):
    host, home = fleet["alpha"], page.url.partition("#")[0]
    with contextlib.closing(Delegator(host, tmp_path, WORDS)) as worker:
        task = send(host, worker.name)
        worker.suspend()
        page.goto(f"{home}#/agent/{worker.address}")
        current = page.locator("#detail article[data-key=task]")
        expect(current.locator("[data-reason=waits-for]")).to_contain_text(worker.helper)
        expect(current).to_contain_text(WORDS)

        current.get_by_role("link", name="conversation").click()
        entry = page.locator(f"#conversations [data-message='{task.msg_id}']")
        expect(entry.locator("[data-key=progress]")).to_contain_text(WORDS)
        expect(entry.locator(".status")).to_contain_text(worker.helper)

        send(host, worker.name, "another job")
        page.goto(f"{home}#/agent/{worker.address}")
        expect(page.locator(f"#detail article[data-key='waiting {task.msg_id}']")).to_contain_text(WORDS)
