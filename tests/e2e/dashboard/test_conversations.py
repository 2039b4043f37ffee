"""Reading, filtering, cancelling and downloading in Chromium, against two real hosts."""

import concurrent.futures
import hashlib
import random
import secrets
import sys
from urllib.parse import quote

import pytest
from playwright.sync_api import expect

from fleettrio.schema.files import PIECE_BYTES
from fleettrio.testing.fleet import Fleet
from tests.e2e.dashboard.conversations import entry, new_agent, opened, press, reply, requests_of, row
from tests.support.e2e.broker_admin import NO_RESTORES
from tests.support.e2e.calls import call, send, take, wait_injected, wait_state
from tests.support.e2e.files import HeldChunks

PAGE = b"<svg xmlns='http://www.w3.org/2000/svg' onload='window.owned=1'><image href='/probe'/></svg>"


@pytest.fixture(scope="module")
def fleet(broker):
    with Fleet(broker, "alpha", "beta", env=NO_RESTORES) as fleet:
        yield fleet


def upload(host, data, name):
    with host.client() as client:
        for offset in range(0, len(data) or 1, PIECE_BYTES):
            piece = data[offset : offset + PIECE_BYTES]
            handle = client.call("upload", {"size": len(data), "offset": offset, "data": piece}).handle
    return {"handle": handle, "name": name}


@pytest.mark.release
def test_markdown_and_diff_are_formatted_and_the_source_is_exact(fleet, page):
    worker, token = new_agent(fleet)
    task = send(fleet["alpha"], worker, "# Plan\n\n3. one\n4. two\n\n| a | b |\n|--:|---|\n| `1` | **2** |")
    take(fleet["beta"], token)
    source = "--- a/x\r\n+++ b/x\r\n@@ -1 +1 @@\r\n-old\r\n+new\x1b\u202e\r\n\r\n"
    answer = reply(fleet["beta"], token, task.msg_id, source)
    first, second = opened(page, task), entry(page, answer)
    expect(first.locator(".markdown h4")).to_have_text("Plan")
    expect(first.locator(".markdown ol[start='3'] li")).to_have_text(["one", "two"])
    expect(first.locator("td.right code, td strong")).to_have_text(["1", "2"])
    expect(second.locator(".diff :is(.removed, .added)")).to_have_text(["-old", "+new"])

    page.context.grant_permissions(["clipboard-read", "clipboard-write"])
    press(second.locator(".source-buttons"), "toggle")
    expect(second.locator("pre.source")).to_contain_text("+new␛⟨U+202E⟩␍")
    press(second, "copy-source")
    expect(page.locator("#toast [data-outcome=done]")).to_be_visible()
    assert page.evaluate("navigator.clipboard.readText()") == source
    press(second.locator(".source-buttons"), "toggle")
    expect(second.locator(".diff")).to_be_visible()


@pytest.mark.release
def test_pathological_markdown_is_shown_as_text(fleet, page):
    body = "[a](" * 50_000
    item = opened(page, send(fleet["alpha"], new_agent(fleet)[0], body))
    press(item.locator(".fold"), "toggle")
    expect(item.locator(".markdown:not(.folded)")).to_have_text(body)
    press(item.locator(".fold"), "toggle")
    expect(item.locator(".folded")).to_be_visible()


@pytest.mark.release
def test_long_conversation_keeps_position_selection_and_draft(fleet, page):
    alpha, beta = fleet["alpha"], fleet["beta"]
    worker, token = new_agent(fleet)
    task = send(alpha, worker, "start")
    take(beta, token)
    first = reply(beta, token, task.msg_id, "ready")
    take(alpha, None)
    count = 60  # the page fetches 50 texts at a time
    notes = [reply(alpha, None, first.msg_id, f"note **{number}**\n\n- a\n- b") for number in range(count)]
    opened(page, task)
    expect(page.locator(".timeline .markdown")).to_have_count(count + 2)
    press(entry(page, first), "compose-reply")
    page.fill("#compose textarea", "my draft")
    page.click("#compose [name=close]")
    watched = entry(page, notes[30]).locator(".markdown strong")
    watched.evaluate("one => { one.scrollIntoView({block: 'center'}); getSelection().selectAllChildren(one) }")
    top = watched.bounding_box()["y"]

    take(beta, token)  # this changes the status of the entries above it
    last = reply(beta, token, notes[0].msg_id, "the last")
    expect(entry(page, last).locator(".markdown")).to_have_text("the last")
    expect(entry(page, notes[1]).locator(".badge[data-value=drained]")).to_have_count(1)
    assert page.evaluate("String(getSelection())") == "30"
    assert watched.bounding_box()["y"] == pytest.approx(top, abs=45)  # a visible status may have lost a line

    press(page, "scroll-to-latest")
    expect(entry(page, last)).to_be_in_viewport()
    press(entry(page, first), "compose-reply")
    expect(page.locator("#compose textarea")).to_be_focused()
    page.keyboard.type("!")
    later = reply(beta, token, notes[1].msg_id, "one more")
    expect(entry(page, later)).to_have_count(1)
    expect(page.locator("#compose textarea")).to_be_focused()
    assert sorted(page.input_value("#compose textarea")) == sorted("my draft!")
    take(alpha, None, 2)


@pytest.mark.release
def test_script_is_folded_and_filters_apply_to_search_and_survive_a_reload(fleet, page):
    alpha, word = fleet["alpha"], f"w{secrets.token_hex(4)}"
    (reviewer, token), (worker, _), (script, script_token) = (
        new_agent(fleet, host) for host in ("beta", "beta", "alpha")
    )
    read, cancelled = send(alpha, reviewer, f"{word} one"), send(alpha, new_agent(fleet)[0], f"{word} two")
    take(fleet["beta"], token)
    call(alpha, "cancel", id=cancelled.msg_id)
    call(
        alpha,
        "send_many",
        script_token,
        messages=[{"to": [worker], "body": f"{word} {n}".encode(), "wants_reply": False} for n in range(120)],
    )
    requests, results = page.locator(".conversations a", has_text=script), page.locator("[data-result]")
    expect(page.locator(f"[data-folded='{script}']")).to_be_visible()
    expect(requests).to_have_count(3)
    expect(row(page, read)).to_be_visible()

    press(page.locator(f"[data-folded='{script}']"), "unfold")
    expect(requests).to_have_count(50)
    page.check("#search [name=fold]")
    page.fill("#search [name=with]", reviewer)
    expect(page.locator(".conversations > li")).to_have_count(1)
    page.select_option("#search [name=outcome]", "cancelled")
    page.reload()
    expect(page.locator("#search [name=with]")).to_have_value(reviewer)
    press(page, "clear-filters")
    expect(requests).to_have_count(3)

    page.fill("#search [name=words]", word)
    page.keyboard.press("Enter")
    expect(results).to_have_count(12)
    page.select_option("#search [name=outcome]", "cancelled")
    expect(results).to_have_count(1)
    page.reload()
    expect(results).to_have_attribute("data-result", cancelled.msg_id)
    page.evaluate("agent => location.hash = `#/conversations?with=${agent}`", reviewer)
    expect(page.locator(".conversations > li")).to_have_count(1)
    expect(page.locator(".conversations > li")).to_have_attribute("data-key", read.trace_id)


@pytest.mark.release
def test_unknown_agent_in_the_filter_is_reported_without_an_outage(page):
    page.fill("#search [name=with]", "nobody")
    page.keyboard.press("Enter")
    expect(page.locator("#conversations .problem")).to_have_attribute("data-reason", "no-such-recipient")
    expect(page.locator("body")).to_have_attribute("data-state", "live")


@pytest.mark.release
@pytest.mark.parametrize("kind", ["queued", "pool", "scheduled"])
def test_undelivered_message_is_cancelled(fleet, page, kind):
    role = f"r{secrets.token_hex(3)}"
    worker, token = new_agent(fleet, role=role)
    fields = {"queued": {}, "pool": {"any": True}, "scheduled": {"after_s": 3600}}[kind]
    message = send(fleet["alpha"], f"role:{role}" if kind == "pool" else worker, **fields)
    item = page.locator(f".scheduled[data-key='{message.msg_id}']") if kind == "scheduled" else opened(page, message)
    press(item, "cancel")
    expect(page.locator("#toast [data-outcome=done] [data-state=recalled]")).to_be_visible()
    expect(item.locator("[data-action=cancel]")).to_have_count(0)
    assert take(fleet["beta"], token, 0) == []


@pytest.mark.release
def test_cancel_that_comes_too_late_is_not_shown_as_done(fleet, page):
    def deliver_first(route):
        take(fleet["beta"], token)
        route.continue_()

    worker, token = new_agent(fleet)
    page.route("**/api/cancel", deliver_first)
    press(opened(page, send(fleet["alpha"], worker)), "cancel")
    expect(page.locator("#toast [data-outcome=failed] [data-state=drained]")).to_be_visible()


@pytest.mark.release
def test_cancel_that_the_host_has_not_confirmed_is_not_shown_as_done(fleet, page):
    message = send(fleet["alpha"], new_agent(fleet)[0])
    item = opened(page, message)
    fleet["beta"].freeze()
    try:
        press(item, "cancel")
        expect(page.locator("#toast [data-outcome=partial]")).to_be_visible()
    finally:
        fleet["beta"].thaw()
    expect(item.locator(".badge[data-value=recalled]")).to_be_visible()


@pytest.mark.release
def test_running_task_is_interrupted(fleet, page):
    worker, _ = new_agent(fleet, command=[sys.executable, "-c", "import sys, time; sys.stdin.read(); time.sleep(600)"])
    message = send(fleet["alpha"], worker)
    wait_injected(fleet["alpha"], message.msg_id)
    item = opened(page, message)
    press(item, "cancel-interrupt")
    expect(page.locator("#toast [data-outcome=done]")).to_be_visible()
    wait_state(fleet["alpha"], message.msg_id, "ended")
    expect(item.locator(".badge[data-value=ended]")).to_be_visible()
    expect(item.locator("[data-action=cancel-interrupt]")).to_have_count(0)


@pytest.mark.release
def test_attachments_are_only_downloaded(fleet, page, url):
    urls, large = requests_of(page), random.Random(1).randbytes(3 * PIECE_BYTES + 1)
    contents = {"page.html": PAGE, "image.svg": PAGE, '../"><img src=x>\r\nSet-Cookie: a': large, "empty": b""}
    files = [upload(fleet["beta"], data, name) for name, data in contents.items()]
    worker, token = new_agent(fleet, "alpha")
    message = send(fleet["beta"], worker, files=files)
    take(fleet["alpha"], token)
    listed = opened(page, message).locator(".attachments li")
    expect(listed.locator(".file-name")).to_have_text([file.original or file.name for file in message.files])
    for index, file in enumerate(message.files):
        with page.expect_download() as download, page.expect_response("**/api/download?*") as response:
            press(listed.nth(index), "download")
        assert download.value.suggested_filename == file.name
        assert hashlib.sha256(download.value.path().read_bytes()).hexdigest() == file.sha256
        headers = response.value.headers
        assert (headers["content-type"], headers["x-content-type-options"]) == ("application/octet-stream", "nosniff")
        assert headers["content-disposition"] == f"attachment; filename*=UTF-8''{quote(file.name, '')}"
    expect(listed.locator("img, svg, a, iframe")).to_have_count(0)
    assert (page.evaluate("window.owned"), len(page.context.pages)) == (None, 1)
    assert [each for each in urls if "probe" in each or url.partition("=")[2] in each] == []


@pytest.mark.release
def test_deleted_attachment_says_so(fleet, page):
    data = secrets.token_bytes(1234)
    worker, token = new_agent(fleet)
    message = send(fleet["alpha"], worker, files=[upload(fleet["alpha"], data, "old.bin")])
    take(fleet["beta"], token)
    listed = opened(page, message).locator(".attachments")
    with page.expect_response("**/api/files?*"):
        page.reload()
    [stored] = [
        path
        for path in fleet["alpha"].paths.files_dir.rglob("*")
        if path.is_file() and path.stat().st_size == len(data)
    ]
    stored.unlink()
    press(listed, "download")
    expect(page.locator("#toast .problem")).to_have_attribute("data-reason", "not-kept")
    expect(listed.locator(".badge")).to_have_attribute("data-value", "not-kept")


@pytest.mark.release
def test_attachment_can_be_downloaded_once_it_has_arrived(fleet, page):
    held = HeldChunks(fleet, fleet["alpha"])
    with concurrent.futures.ThreadPoolExecutor() as pool:  # Playwright occupies this thread with an asyncio loop
        pool.submit(held.__enter__).result()
        try:
            files = [upload(fleet["beta"], secrets.token_bytes(2 * PIECE_BYTES), "late.bin")]
            listed = opened(page, send(fleet["beta"], new_agent(fleet, "alpha")[0], files=files)).locator(
                ".attachments"
            )
            expect(listed.locator(".badge")).to_have_attribute("data-value", "files-pending")
        finally:
            pool.submit(held.__exit__).result()
    with page.expect_download() as download:
        press(listed, "download")
    assert download.value.path().stat().st_size == 2 * PIECE_BYTES
