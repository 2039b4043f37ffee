"""Chromium, showing the dashboard of the host alpha."""

import contextlib

import pytest
from playwright.sync_api import expect

from fleettrio.testing.dashboard import open_browser, running_dashboard
from fleettrio.testing.waiting import BOUND_S
from tests.e2e.dashboard.pages import without_errors


@pytest.fixture(scope="module")
def browser():
    expect.set_options(timeout=BOUND_S * 1000)
    with open_browser("chromium-headless-shell") as browser:  # it draws no window, which is most of a page's cost
        yield browser


@pytest.fixture(scope="module")
def url(fleet):
    with running_dashboard(fleet["alpha"]) as url:
        yield url


@pytest.fixture
def open_page(browser):
    """Return a function that opens a link in a new profile. A script error or policy violation fails the test."""

    def open_page(url, **options):
        profile = profiles.enter_context(browser.new_context(**options))
        profile.set_default_timeout(BOUND_S * 1000)
        page = profile.new_page()
        profiles.enter_context(without_errors(page))
        page.goto(url)
        return page

    with contextlib.ExitStack() as profiles:
        yield open_page


@pytest.fixture
def page(open_page, url):
    page = open_page(url)
    expect(page.locator("body")).to_have_attribute("data-state", "live")
    return page
