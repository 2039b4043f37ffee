"""The dashboard's region map, against real relays."""

import pytest
from playwright.sync_api import expect

from fleettrio.testing.regions import Region, RegionFleet


@pytest.fixture(scope="module")
def fleet(broker):
    regions = Region("world"), Region("eu", ["alpha"], parent="world"), Region("us", parent="world")
    with RegionFleet(broker, *regions) as fleet:
        yield fleet


def test_map_shows_the_cost_and_state_of_links_in_other_regions(fleet, page):
    page.click(".tab-regions")
    near, far = page.locator("[data-link='eu world']"), page.locator("[data-link='us world']")
    expect(near).to_have_class("link up")
    expect(page.locator("[data-region=us] td").first).to_have_text("eu → world → us")

    fleet.proxy("us", "world").delay(0.15)
    page.wait_for_function("() => parseInt(document.querySelector(`[data-link='us world'] text`)?.textContent) > 100")

    fleet.proxy("us", "world").refuse()
    expect(far).to_have_class("link down")
    expect(page.locator("[data-region=us] [data-value=down]")).to_be_visible()
    expect(near).to_have_class("link up")

    fleet.proxy("us", "world").delay(0)
    fleet.proxy("us", "world").forward()
