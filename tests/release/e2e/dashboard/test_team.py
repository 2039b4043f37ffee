"""Running a team from the page, in Chromium: the host alpha manages beta, and has no part in gamma."""

import random
import secrets

import pytest
from playwright.sync_api import expect

from fleettrio.client.connection import CallFailed
from fleettrio.schema.files import PIECE_BYTES
from fleettrio.testing.dashboard import running_dashboard
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.attention import items, manage
from tests.support.e2e.calls import attach, call, inbox, send, take, view, wait_state
from tests.support.e2e.teams import PROFILE, grant, new_project

MARKUP = "<img src=x onerror=window.owned=1>"
FILE_LIMIT = 4 * PIECE_BYTES
SETTINGS = f"""{PROFILE}
[[profile]]
name = "broken"
command = ["sh", "-c", "exit 3"]
cwd = "/"
[files]
message_bytes = {FILE_LIMIT}
"""


@pytest.fixture(scope="module")
def fleet(broker, room):
    with Fleet(broker, "alpha", "beta", "gamma", more=SETTINGS, env=room.env) as fleet:
        grant(fleet, "alpha", "spawn:shell", "spawn:broken", "peek")
        manage(fleet, "alpha", "beta")
        yield fleet


@pytest.fixture(autouse=True)
def empty_list(fleet):
    call(fleet["alpha"], "dismiss", ids=["all"])


def new_agent(host, **fields):
    name = f"w{secrets.token_hex(3)}"
    return f"{name}@{host.name}", attach(host, name, **fields)


def press(scope, action):
    scope.locator(f"[data-action={action}]").click()


def item(page, kind):
    return page.locator(f"#attention [data-kind={kind}]")


def submit(page, text=None):
    if text is not None:
        page.fill("#compose textarea", text)
    page.click("#compose [name=send]")


def choose_files(page, folder, **files):
    for name, data in files.items():  # Playwright would decode a buffer in the page, byte by byte
        (folder / name).write_bytes(data)
    with page.expect_file_chooser() as chooser:
        page.click("#compose [name=attach]")
    chooser.value.set_files([folder / name for name in files])


def files_of(host, token, msg_id):
    def read(file):
        offsets = range(0, file.size, PIECE_BYTES)
        return b"".join(call(host, "download", token, id=msg_id, name=file.name, offset=at).data for at in offsets)

    return {file.name: read(file) for file in call(host, "files", token, id=msg_id).files}


def fail(sender, host, token, task):
    take(host, token)
    call(host, "reply", token, re=task.msg_id, body=b"no disk", failed=True)
    wait_state(sender, task.msg_id, "ended")


def ask(host, token, other):
    """Ask the operator of the host `other` a question, and return it unless nobody listens."""
    to = f"human@{other.name}"
    try:
        [question] = call(host, "ask", token, to=to, body=f"{MARKUP} {'long ' * 60}?".encode(), limit_s=0.5).messages
    except CallFailed as error:
        if error.reason != "no-waiter":
            raise
        return None

    def is_listed():
        return any(one.msg_id == question.msg_id for one in items(other, "question"))

    wait_until("it is listed or refused", lambda: is_listed() or view(host, question.msg_id, token).state == "failed")
    return question if is_listed() else None


@pytest.mark.parametrize("sender", ["alpha", "beta"])
def test_failed_task_is_resent_with_its_file_to_another_agent(fleet, page, sender):
    beta, data = fleet["beta"], b"\xff log"
    (first, first_token), (second, token) = new_agent(beta), new_agent(beta)
    handle = call(fleet[sender], "upload", size=len(data), data=data).handle
    task = send(fleet[sender], first, MARKUP, files=[{"handle": handle, "name": "log"}])
    fail(fleet[sender], beta, first_token, task)
    press(item(page, "task"), "compose-resend")
    expect(page.locator("#compose-original pre")).to_have_text(MARKUP)
    expect(page.locator("#compose [name=to]")).to_have_value(first)
    page.fill("#compose [name=to]", "nobody")
    submit(page)
    expect(page.locator("#compose-error .problem")).to_have_attribute("data-reason", "no-such-recipient")
    assert len(items(fleet["alpha"], "task")) == 1
    page.fill("#compose [name=to]", second)
    submit(page)
    [again] = take(beta, token)
    assert (again.sender, again.body.decode(), again.wants_reply) == ("human@alpha", MARKUP, True)
    assert files_of(beta, token, again.msg_id) == {"log": data}
    expect(item(page, "task")).to_have_count(0)


def test_pool_task_is_resent_from_its_conversation_to_the_pool(fleet, page):
    alpha = fleet["alpha"]
    _, token = new_agent(alpha, role="solo")
    fail(alpha, alpha, token, task := send(alpha, "role:solo", any=True))
    wait_until("the notice has arrived", lambda: any(one.trace_id == task.trace_id for one in inbox(alpha)))
    row = page.locator(f".conversations [data-key='{task.trace_id}']")
    expect(row.locator(".reply")).to_be_visible()
    expect(row.locator(".badge")).to_have_attribute("data-value", "ended")
    item(page, "task").locator(".excerpt").click()
    press(page.locator(f"[data-message='{task.msg_id}']"), "compose-resend")
    submit(page)
    assert view(alpha, take(alpha, token)[0].msg_id).pool == "role:solo"
    expect(item(page, "task")).to_have_count(0)


def test_task_that_was_answered_meanwhile_is_not_resent(fleet, page):
    alpha = fleet["alpha"]
    worker, token = new_agent(alpha)
    fail(alpha, alpha, token, task := send(alpha, worker))
    press(item(page, "task"), "compose-resend")
    expect(page.locator("#compose")).to_be_visible()
    call(alpha, "reply", token, re=task.msg_id, body=b"done after all")
    submit(page)
    expect(page.locator("#compose-error .problem")).to_have_attribute("data-reason", "not-resendable")
    assert inbox(alpha, token) == []


def test_messages_on_a_managed_host_are_read_replied_to_and_dismissed(fleet, page):
    beta, text = fleet["beta"], "word " * 100 + "end"
    _, token = new_agent(beta)
    replied, read, dismissed = (send(beta, "human", f"{number} {text}", token=token) for number in range(3))
    press(page.locator(f"[data-about='{replied.msg_id}']"), "compose-reply")
    expect(page.locator("#compose-original pre")).to_have_text(f"0 {text}")
    submit(page, "yes")
    assert [(one.re, one.body) for one in take(beta, token)] == [(replied.msg_id, b"yes")]
    press(page.locator(f"[data-about='{read.msg_id}']"), "mark-read")
    press(page.locator(f"[data-about='{dismissed.msg_id}']"), "dismiss-items")
    expect(item(page, "message")).to_have_count(0)
    assert [one.msg_id for one in inbox(beta) if one.sender_gid == read.sender_gid] == [dismissed.msg_id]


def test_notice_of_a_daemon_is_read_but_takes_no_reply(fleet, open_page):
    fleet["alpha"].ok("host", "grant", "gamma", "peek")
    with running_dashboard(fleet["beta"]) as url:
        page = open_page(url)
        notice = item(page, "message").filter(has_text="gamma")
        press(notice, "read-notice")
        expect(page.locator("#compose-original pre")).to_contain_text("new rights")
        expect(page.locator("#compose :is(textarea, [name=send]):visible")).to_have_count(0)
        page.click("#compose [name=close]")
        notice.locator("a.excerpt").click()
        expect(page.locator("[data-message] [data-action=mark-read]").last).to_be_visible()
        expect(page.locator("[data-message] [data-action=compose-reply]")).to_have_count(0)


def test_long_list_is_dismissed_only_once_it_is_shown(fleet, page):
    _, token = new_agent(fleet["alpha"])
    for number in range(7):
        send(fleet["alpha"], "human", str(number), token=token)
    expect(page).to_have_title("(7) alpha · fleettrio")
    heading = page.locator("#attention .heading")
    expect(heading.locator("button")).to_have_count(0)
    press(page.locator("#attention"), "toggle")
    press(heading, "dismiss-items")
    wait_until("the list is empty", lambda: not items(fleet["alpha"]))


@pytest.mark.parametrize("is_hidden", [False, True])
def test_question_is_accepted_only_while_a_page_is_open_and_is_answered(fleet, open_page, url, is_hidden):
    beta = fleet["beta"]
    _, token = new_agent(beta)
    page = open_page(url)
    expect(page.locator("body")).to_have_attribute("data-state", "live")
    hide = """hidden => {
        Object.defineProperty(document, "hidden", {value: hidden, configurable: true});
        document.dispatchEvent(new Event("visibilitychange"));
    }"""
    with page.expect_response("**/api/events?*"):
        page.evaluate(hide, is_hidden)
    question = wait_until("the page listens", lambda: ask(beta, token, fleet["alpha"]))
    expect(page).to_have_title("(1) alpha · fleettrio")
    page.evaluate(hide, False)
    item(page, "question").locator(".excerpt").click()
    press(page.locator("#conversations") if is_hidden else item(page, "question"), "compose-answer")
    expect(page.locator("#compose-original pre")).to_contain_text("long ?")
    submit(page, "keep it")
    assert [one.body for one in call(beta, "wait", token, ids=[question.msg_id]).answers] == [b"keep it"]
    expect(item(page, "question")).to_have_count(0)
    page.close()

    def is_refused():
        if question := ask(beta, token, fleet["alpha"]):
            call(beta, "cancel", token, id=question.msg_id)
        return not question

    wait_until("nobody listens", is_refused)


def test_files_are_attached_and_one_beyond_the_limit_is_refused(fleet, page, tmp_path):
    worker, token = new_agent(fleet["beta"])
    data = random.Random(0).randbytes(2 * PIECE_BYTES + 1)
    press(page.locator("header"), "compose")
    page.fill("#compose [name=to]", worker)
    choose_files(page, tmp_path, huge=bytes(8 * FILE_LIMIT), data=data, empty=b"")
    submit(page)
    expect(page.locator("#compose-error .problem")).to_have_attribute("data-reason", "files-oversize")
    page.locator("#compose-files button").first.click()
    submit(page)
    [message] = take(fleet["beta"], token)
    assert files_of(fleet["beta"], token, message.msg_id) == {"data": data, "empty": b""}


def test_agents_are_spawned_and_show_their_project_and_task_on_the_first_screen(fleet, open_page, url, tmp_path):
    alpha, page = fleet["alpha"], open_page(url, viewport={"width": 390, "height": 844})
    press(page, "open-spawn")
    page.select_option("#spawn [name=host]", "beta")
    page.select_option("#spawn [name=profile]", "shell")
    for field, value in {"agent": "crew", "count": 2, "group": "night", "cwd": new_project(tmp_path).folder}.items():
        page.fill(f"#spawn [name={field}]", str(value))
    page.check("#spawn [name=worktree]")
    page.click("#spawn [name=start]")
    expect(page.locator("#spawn [data-state=ready] a")).to_have_text(["crew-1@beta", "crew-2@beta"])
    page.click("#spawn [name=close]")
    assert "night" in alpha.agent("crew-2@beta").groups

    _, token = new_agent(alpha)
    for number in range(10):
        send(alpha, "human", f"report {number}", token=token)
    send(alpha, "crew-1@beta", "sleep 600")
    page.fill("#filter", "shop")
    row = page.locator("[data-agent='crew-1@beta']")
    expect(row.locator(".task")).to_have_text("sleep 600")
    expect(row.locator(".place")).to_contain_text("shop fleettrio/crew-1-")
    expect(page.locator("#attention .more")).to_be_visible()
    for size in ({"width": 390, "height": 844}, {"width": 1440, "height": 900}):
        page.set_viewport_size(size)
        page.evaluate("scrollTo(0, 0)")
        for part in (page.locator("#attention"), row):
            expect(part).to_be_in_viewport(ratio=1)
    row.locator("th a").click()
    expect(page.locator("#detail .place")).to_contain_text("shop fleettrio/crew-1-")
    call(alpha, "interrupt", agent="crew-1@beta")
    alpha.ok("stop", "crew-1@beta", "crew-2@beta")


def test_spawn_that_fails_is_reported_and_starts_no_more(page):
    press(page, "open-spawn")
    page.select_option("#spawn [name=host]", "beta")
    page.select_option("#spawn [name=profile]", "broken")
    page.fill("#spawn [name=count]", "3")
    page.click("#spawn [name=start]")
    expect(page.locator("#spawn .problem")).to_be_visible()
    expect(page.locator("#spawn li")).to_have_attribute("data-state", "failed")


def test_conversation_is_listed_by_its_request_and_only_finished_ones_are_folded(fleet, page):
    alpha = fleet["alpha"]
    (worker, token), (script, script_token) = new_agent(alpha), new_agent(alpha)
    failed, still_open, *answered = (send(alpha, worker, f"job {n}", token=script_token, depth=1) for n in range(30))
    take(alpha, token, 30)
    call(alpha, "reply", token, re=failed.msg_id, body=b"no disk", failed=True)
    for task in answered:
        call(alpha, "reply", token, re=task.msg_id, body=b"done")
    rows = page.locator(".conversations a", has_text=script)
    expect(rows.locator(".request")).to_have_text([f"job {n}" for n in (29, 28, 27, 1, 0)])
    for task, state in ((answered[-1], "answered"), (still_open, "drained"), (failed, "ended")):
        row = page.locator(f".conversations [data-key='{task.trace_id}']")
        expect(row.locator(".badge").first).to_have_attribute("data-value", state)
    expect(rows.first.locator(".reply")).to_contain_text("done")


def test_silent_host_is_listed_and_concerns_only_its_own_conversations(fleet, page):
    alpha, beta = fleet["alpha"], fleet["beta"]
    (near, _), (far, _) = new_agent(alpha), new_agent(beta)
    local, remote = send(alpha, near), send(alpha, far)
    beta.freeze()
    try:
        expect(item(page, "unreached")).to_have_attribute("data-about", "beta")
        expect(item(page, "unreached").locator("button")).to_have_count(0)
        for message, warnings in ((remote, 1), (local, 0)):
            page.evaluate("id => location.hash = `#/conversation/${id}`", message.trace_id)
            expect(page.locator(f"[data-message='{message.msg_id}']")).to_be_visible()
            silent = "import('./state.js').then(({state}) => state.conversation?.silent.includes('beta'))"
            wait_until("beta is silent", lambda silent=silent: page.evaluate(silent))
            expect(page.locator("#conversations .note")).to_have_count(warnings)
    finally:
        beta.thaw()
    expect(item(page, "unreached")).to_have_count(0)


def test_only_tabs_that_apply_are_shown(fleet, open_page, url):
    with running_dashboard(fleet["gamma"]) as member_url:
        for link, tabs in ((url, 1), (member_url, 0)):
            page = open_page("about:blank")
            with page.expect_response("**/api/regions?*"):
                page.goto(link)
            known = "import('./state.js').then(({state}) => Boolean(state.dead_letters || state.dead_letters_error))"
            wait_until("the right is known", lambda page=page, known=known: page.evaluate(known))
            expect(page.locator(".tab-dead-letters")).to_have_count(tabs)
            expect(page.locator(".tab-regions")).to_have_count(0)
