"""A permission request in Chromium: verbatim and whole on every page, and approved only explicitly if it was cut."""

import pytest
from playwright.sync_api import expect

from fleettrio.testing.fleet import Fleet
from tests.support.e2e.calls import attach, send
from tests.support.e2e.long_requests import CUT, LAST, MARKUP, WHOLE, acp_agent, ask, shows

IS_CLIPPED = """element => {
  for (let box = element; box !== document.body; box = box.parentElement) {
    if (getComputedStyle(box).overflow === "visible") continue;
    if (box.scrollWidth > box.clientWidth + 1 || box.scrollHeight > box.clientHeight + 1) return true;
  }
  return false;
}"""


@pytest.fixture(scope="module")
def fleet():
    with Fleet(None, "alpha") as fleet:
        yield fleet


@pytest.fixture
def agent(fleet, tmp_path):
    with acp_agent(fleet["alpha"], tmp_path, fleet["alpha"]) as agent:
        yield agent


def visit(page, route):
    page.goto(f"{page.url.partition('#')[0]}#/{route}")


def assert_whole(element, command):
    expect(element).to_contain_text(command[-20:])
    assert (shows(element.inner_text(), command), element.evaluate(IS_CLIPPED)) == (True, False)


@pytest.mark.parametrize("command", [MARKUP, WHOLE], ids=["markup", "long"])
def test_request_is_whole_on_every_page_and_is_replied_to_beside_its_text(page, agent, command):
    result, _, message = ask(agent, agent.host, command)
    entry = f"[data-message='{message.msg_id}']"
    visit(page, f"agent/{agent.address}")
    assert_whole(page.locator("[data-key=dialog] > pre"), command)
    assert_whole(page.locator(f"#detail {entry} pre"), command)
    visit(page, "fleet")
    unread = page.locator(f"#attention [data-about='{message.msg_id}']")
    expect(unread.locator("a.button")).to_be_visible()
    expect(unread.locator("[data-action=compose-reply]")).to_have_count(0)
    unread.locator("a.button").click()
    assert_whole(page.locator(f"#conversations {entry} pre"), command)
    page.locator(f"#conversations {entry} [data-action=compose-reply]").click()
    page.locator("#compose textarea").fill("1")
    page.keyboard.press("Control+Enter")
    assert result() == (0, "ran call")


def test_cut_request_is_approved_only_after_accepting_that(page, agent):
    result, request, _ = ask(agent, agent.host, CUT)
    visit(page, f"agent/{agent.address}")
    for end in (MARKUP, LAST):
        expect(page.locator("[data-key=dialog] > pre")).to_contain_text(end)
    expect(page.locator("[data-action=deny]")).to_be_enabled()
    expect(page.locator("[data-action=approve]")).to_be_disabled()
    script = "body => import('./api.js').then(api => api.post('approve', body)).catch(problem => problem)"
    assert page.evaluate(script, {"target": agent.address, "shown": request})["reason"] == "request-incomplete"
    page.locator("[data-action=accept-incomplete]").click()
    page.locator("[data-action=approve]").click()
    assert result() == (0, "ran call")


def test_formatted_message_drops_no_word(page, fleet):
    text = '[a](https://example.org "TITLE")\n\na|b\n-|-\nc|d|CELL\n\n```sh LABEL\nls\n```\n\n1. one\n1986. two'
    sent = send(fleet["alpha"], "human", text, token=attach(fleet["alpha"], "writer"))
    visit(page, f"conversation/{sent.trace_id}")
    body = page.locator(f"[data-message='{sent.msg_id}'] .markdown")
    for word in ("TITLE", "CELL", "LABEL"):
        expect(body).to_contain_text(word)
    expect(body.locator("li").last).to_have_attribute("value", "1986")
