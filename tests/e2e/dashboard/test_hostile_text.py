"""What agents write stays text on the page, in Chromium. `test_agent_page.py` has their output and dialogs."""

import select
import socket
from importlib import resources

import pytest
from playwright.sync_api import expect

from fleettrio.testing.fleet import Fleet
from tests.e2e.dashboard.conversations import entry, new_agent, opened, press, requests_of, row
from tests.support.e2e.calls import attach, call, send, take
from tests.support.hostile_corpus import HOSTILE, leaks

MARKUP = (
    '<img src=x onerror="window.owned=1">',
    "<svg onload=window.owned=1></pre></li><a href=x>",
    '"><iframe srcdoc="x"></iframe><style>*{display:none}</style>',
    '\n\ndata: {"agents": []}\n\nevent: x',
)
ROLE = "<img src=x onerror=window.owned=1>"
MARKDOWN = """\
<script>window.owned=1</script><img src=/probe onerror="window.owned=1"><link rel=prefetch href=/probe>

[a](javascript:window.owned=1) [b](data:text/html,x) [c](/probe) [d]({origin}#token=x) <vbscript:x>
[https://bank.example]({other}/"onclick="x) [e](http://bank.example@{authority}/)

![f]({origin}probe) ![g]({other}/g.png) ![h](data:image/svg+xml,<svg/onload=window.owned=1>)

```"><img src=/probe>
</pre><img src=/probe>
```

| <img src=/probe> | &#x202e; |
|---|---|

\x1b[31mred\x1b]8;;{other}/\x07link\x1b]52;c;eA==\x07
"""


@pytest.fixture(scope="module")
def fleet(broker):
    with Fleet(broker, "alpha", "beta") as fleet:
        yield fleet


@pytest.fixture
def other_origin():
    """A listening socket that nothing may connect to."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        yield f"127.0.0.1:{server.getsockname()[1]}"
        assert select.select([server], [], [], 0)[0] == []


def test_hostile_bodies_and_names_are_rendered_as_text(fleet, page):
    worker, token = new_agent(fleet, role=MARKUP[0])
    page.fill("#filter", worker.partition("@")[0])
    expect(page.locator(f"[data-agent='{worker}'] th .hint")).to_have_text(MARKUP[0])
    sent = send(fleet["alpha"], worker, "start")
    take(fleet["beta"], token)
    corpus = b"\n".join(HOSTILE.values())[:16_000]
    replies = [
        call(fleet["beta"], "reply", token, re=sent.msg_id, body=body).messages[0]
        for body in (*(text.encode() for text in MARKUP), corpus)
    ]
    row(page, replies[0]).locator("a").click()
    bodies = [entry(page, reply).locator(".markdown") for reply in replies]
    for body, text in zip(bodies, MARKUP, strict=False):
        expect(body).to_have_text(text, use_inner_text=True)
    expect(bodies[-1]).to_contain_text("rm -rf")
    assert leaks(bodies[-1].text_content()) == []

    page.go_back()
    page.fill("#find input", MARKUP[0])
    page.keyboard.press("Enter")
    expect(page.locator("#conversations .problem")).to_contain_text(MARKUP[0])
    assert page.locator("main :is(img, iframe, style, svg:not(#activity svg), a[href=x])").count() == 0
    assert page.evaluate("window.owned") is None
    fleet["alpha"].ok("inbox", "--take")


def test_hostile_markdown_is_inert_and_makes_no_request(fleet, page, url, other_origin):
    other = f"http://{other_origin}"
    origin, urls = url.partition("#")[0], requests_of(page)
    _, token = new_agent(fleet)
    message = send(
        fleet["beta"], "human@alpha", MARKDOWN.format(origin=origin, other=other, authority=other_origin), token=token
    )
    text = opened(page, message).locator(".markdown")
    expect(text).to_contain_text("<script>window.owned=1</script>")
    elements = text.locator("*").evaluate_all("all => all.map(one => [one.localName, ...one.getAttributeNames()])")
    assert {word for words in elements for word in words} <= {
        *("p", "a", "br", "span", "pre", "div", "table", "thead", "tr", "th"),
        *("class", "dir", "href", "target", "rel"),
    }
    links = text.locator("a").evaluate_all("all => all.map(one => [one.href, one.textContent, one.rel])")
    targets = [f"{other}/%22onclick=%22x", f"{other}/g.png"]
    assert links == [[target, target, "noopener noreferrer"] for target in targets]
    assert not {"\u202e", "\x1b", "\x07"} & set(text.text_content())
    press(entry(page, message), "mark-read")
    expect(entry(page, message).locator("[data-action=mark-read]")).to_have_count(0)
    assert page.evaluate("window.owned") is None
    own_files = {f"{origin}{file.name}" for file in (resources.files("fleettrio.dashboard") / "static").iterdir()}
    assert [each for each in urls if each not in own_files and not each.startswith(f"{origin}api/")] == []


def test_pool_with_a_hostile_address_is_text(fleet, page):
    attach(fleet["alpha"], "odd", role=ROLE)
    send(fleet["alpha"], f"role:{ROLE}", any=True)
    expect(page.locator("[data-pool] .route", has_text=ROLE)).to_be_visible()
    assert page.locator("main img").count() == 0
