"""The dashboard in Chromium, against two real hosts. No test reloads the page."""

import concurrent.futures
import secrets
from urllib.parse import urlsplit

import pytest
from playwright.sync_api import expect

from fleettrio import schema
from fleettrio.core.model.topology import DLX, MSG
from fleettrio.schema.overview import ShowOverview
from fleettrio.testing.dashboard import running_dashboard
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.broker_admin import delete_queue, replace_queue

MARKUP = '<img src=x onerror="window.owned=1">'


@pytest.fixture(scope="module")
def fleet(broker, room):
    with Fleet(broker, "alpha", "beta", env=room.env) as fleet:
        fleet["alpha"].ok("host", "grant", "alpha", "pause")
        yield fleet


class Agent:
    """A new pull agent that both hosts know."""

    def __init__(self, fleet, host, role=""):
        self.host, self.name = fleet[host], f"w{secrets.token_hex(3)}"
        self.address = f"{self.name}@{host}"
        with self.host.client() as client:
            attached = client.call("attach", schema.Attach(name=self.name, role=role))
        self.token, self.gid = attached.token, attached.gid
        wait_until("its inbox is open", lambda: self.host.agent(self.address).inbox == "open")
        for other in fleet.hosts.values():
            wait_until("both hosts know it", lambda other=other: other.agent(self.address))

    def call(self, method, params):
        with self.host.client(self.token) as client:
            return client.call(method, params)

    def send(self, to, body):
        return self.call("send", schema.Send(to=[to], body=body)).messages[0]

    def take(self, wait_s=30):
        with self.host.client(self.token) as client:
            pulled = client.call("pull", schema.Pull(wait_s=wait_s))
            client.call("confirm", schema.Confirm(pulled.cursor))
        return pulled.messages

    def state_of(self, message):
        return self.call("show", schema.Show(message.msg_id)).messages[0].state


def press(scope, action):
    scope.locator(f"[data-action={action}]").click()


def badge(scope, value):
    return scope.locator(f".badge[data-value={value}]")


def row_of(page, agent):
    page.fill("#filter", agent.name)
    return page.locator(f"[data-agent='{agent.address}']")


def unread(page, message):
    page.evaluate("import('./state.js').then(({state}) => state.expanded.add('attention'))")
    return page.locator(f"#attention [data-about='{message.msg_id}']")


def open_conversation(page, message):
    page.locator(f"#conversations [data-key='{message.trace_id}'] a").click()


def submit(page, text):
    page.fill("#compose textarea", text)
    page.click("#compose [name=send]")


def expect_state(page, state):
    expect(page.locator("body")).to_have_attribute("data-state", state)


def pauses(host):
    with host.client() as client:
        return [(pause.scope, pause.target) for pause in client.call("overview", ShowOverview()).pauses]


@pytest.mark.release
def test_conversation_across_hosts_appears_live(fleet, page):
    worker = Agent(fleet, "beta")
    row = row_of(page, worker)
    press(row, "compose")
    submit(page, "Résumé 完了\nsecond line")
    expect(row.locator(".depth")).to_have_text("1")
    [task] = worker.take()
    assert (task.sender, task.body.decode()) == ("human@alpha", "Résumé 完了\nsecond line")
    expect(row.locator(".depth")).not_to_have_text("1")

    report = "done " * 50 + "the end"
    [answer] = worker.call("reply", schema.Reply(re=task.msg_id, body=report.encode())).messages
    first, second = (page.locator(f"[data-message='{message.msg_id}']") for message in (task, answer))
    expect(second.locator(".markdown")).to_have_text(report)
    expect(badge(first, "answered")).to_be_visible()
    expect(first.locator("[data-host]")).to_have_text(["alpha", "beta"])
    expect(second.locator("[data-host]")).to_have_text(["beta", "alpha"])
    first.locator(".path").click()
    expect(first.locator(".steps th", has_text="beta").first).to_be_visible()

    press(second, "compose-reply")
    submit(page, "thanks")
    [thanks] = worker.take()
    assert (thanks.trace_id, thanks.wants_reply, thanks.body) == (task.trace_id, True, b"thanks")
    expect(unread(page, answer)).to_have_count(0)
    expect(page.locator("[data-message]")).to_have_count(3)


@pytest.mark.release
def test_mark_read_acknowledges_only_that_message(fleet, page):
    worker = Agent(fleet, "beta")
    earlier, later = worker.send("human@alpha", b"one"), worker.send("human@alpha", b"two")
    press(unread(page, later), "mark-read")
    wait_until("the sender learns of it", lambda: worker.state_of(later) == "drained")
    expect(unread(page, later)).to_have_count(0)
    wait_until("the other one is still held", lambda: worker.state_of(earlier) == "held")
    press(unread(page, earlier), "mark-read")
    expect(unread(page, earlier)).to_have_count(0)


@pytest.mark.release
def test_refused_send_keeps_the_draft(fleet, page):
    worker = Agent(fleet, "beta")
    press(page.locator("header"), "compose")
    page.fill("#compose [name=to]", "nobody")
    submit(page, "precious")
    expect(page.locator("#compose-error .problem")).to_have_attribute("data-reason", "no-such-recipient")
    page.keyboard.press("Escape")
    press(row_of(page, worker), "compose")
    page.click("#compose [name=send]")
    assert [message.body for message in worker.take()] == [b"precious"]


@pytest.mark.release
def test_send_whose_response_was_lost_is_not_duplicated(fleet, page):
    def lose_response(route):
        route.fetch()
        route.abort()

    worker = Agent(fleet, "alpha")
    page.route("**/api/send", lose_response, times=1)
    press(row_of(page, worker), "compose")
    submit(page, "once")
    expect(page.locator("#compose-error .problem")).to_have_attribute("data-reason", "dashboard-unreachable")
    page.click("#compose [name=send]")
    expect(page.locator("#compose")).to_be_hidden()
    assert [message.body for message in worker.take()] == [b"once"]


@pytest.mark.release
@pytest.mark.parametrize("host", ["alpha", "beta"])
def test_agent_is_paused_and_resumed(fleet, page, host):
    worker = Agent(fleet, host)
    row = row_of(page, worker)
    press(row, "pause")
    expect(page.locator("#toast [data-outcome=done]")).to_be_visible()
    expect(badge(row, "paused")).to_be_visible()
    fleet[host].ok("send", worker.name, "later")
    assert worker.take(wait_s=0) == []
    press(row, "resume")
    assert [message.body for message in worker.take()] == [b"later"]
    expect(badge(row, "paused")).to_have_count(0)


@pytest.mark.release
def test_host_conversation_and_fleet_are_paused_and_resumed(fleet, page):
    message = Agent(fleet, "alpha").send(Agent(fleet, "beta").address, b"hello")
    fleet["alpha"].ok("attach", "--name", "beta")  # an agent with the host's name must not be paused instead
    open_conversation(page, message)
    for selector, action, pause in (
        ("article[data-host=beta] > .title", "pause", ("host", "@beta")),
        ("#conversations", "pause", ("trace", message.trace_id)),
        ("header", "pause-all", ("all", "")),
    ):
        press(page.locator(selector), action)
        wait_until("beta has paused", lambda pause=pause: pauses(fleet["beta"]) == [pause])
        press(page.locator(f"#notices [data-key='paused {pause[1]}']"), action.replace("pause", "resume"))
        wait_until("both have resumed", lambda: not pauses(fleet["alpha"]) and not pauses(fleet["beta"]))


@pytest.mark.release
def test_pause_that_a_host_refuses_is_not_shown_as_done(fleet, open_page):
    with running_dashboard(fleet["beta"]) as url:  # beta lacks the grant
        page = open_page(url)
        press(page.locator("header"), "pause-all")
        expect(page.locator("#toast [data-outcome=partial] [data-state=refused]")).to_be_visible()
        press(page.locator("header"), "resume-all")
        wait_until("beta has resumed", lambda: not pauses(fleet["beta"]))


@pytest.mark.release
def test_loop_needs_attention_and_can_be_resumed(fleet, page):
    sender, recipient = Agent(fleet, "beta"), Agent(fleet, "alpha")
    for _ in range(2):
        sender.send(recipient.address, b"again")
        recipient.take()
    held = sender.send(recipient.address, b"again")
    item = page.locator(f"#attention [data-kind=held][data-about='{held.msg_id}']")
    expect(item).to_be_visible()
    assert recipient.take(wait_s=0) == []
    press(item, "resume")
    assert [message.msg_id for message in recipient.take()] == [held.msg_id]
    expect(item).to_have_count(0)


@pytest.mark.release
def test_blocked_agent_and_its_host_come_first(fleet, room, page):
    agent = room.place("--mode", "dialog")
    wait_until("it is on the screen", lambda: "stand-in agent" in room.screen(agent.pane))
    Agent(fleet, "alpha"), Agent(fleet, "beta")
    fleet["beta"].ok("attach", "--name", "zebra", "--pane", agent.target, "--harness", "script")
    expect(page.locator("[data-agent]").first).to_have_attribute("data-agent", "zebra@beta")
    agent.finish()
    fleet["beta"].ok("send", "zebra", "go on")
    expect(badge(page.locator("#hosts"), "blocked")).to_have_count(0)


@pytest.mark.release
def test_dead_letter_is_shown_and_retried(fleet, page):
    worker = Agent(fleet, "beta")
    queue = f"agent.{worker.gid}.inbox.v2.beta"

    def as_admin(change, *arguments):  # in a thread, because Playwright occupies this one with an asyncio loop
        with concurrent.futures.ThreadPoolExecutor() as pool:
            pool.submit(change, fleet, queue, *arguments).result()

    fleet["beta"].stop()
    try:
        expect(badge(page.locator("article[data-host=beta] > .title"), "left")).to_be_visible()
        as_admin(replace_queue, {"x-dead-letter-exchange": DLX, "x-message-ttl": 0}, (MSG, worker.gid))
        msg_id = fleet["alpha"].cli("send", worker.address, MARKUP, "--json").json()["messages"][0]["msg_id"]
        expect(page.locator(".tab-dead-letters .badge")).to_have_text("1")
        page.click(".tab-dead-letters")
        letter = page.locator(f"[data-letter='{msg_id}']")
        expect(letter.locator(".route bdi")).to_have_text(["human@alpha", worker.address])
        press(letter, "toggle")
        expect(letter.locator(".withheld")).to_contain_text("beta")  # only the recipient's host can decrypt it
        expect(letter.locator("pre")).to_have_count(0)
        as_admin(delete_queue)
    finally:
        fleet["beta"].up()
    press(letter, "retry")
    expect(letter).to_have_count(0)
    assert [message.msg_id for message in worker.take()] == [msg_id]


@pytest.mark.release
def test_search_finds_outgoing_text_follows_its_state_and_opens_it_in_full(fleet, page):
    word = f"w{secrets.token_hex(4)}"
    text = f"{'filler ' * 40}{word} {MARKUP} the end"
    recipient = Agent(fleet, "beta")
    message = Agent(fleet, "alpha").send(recipient.address, text.encode())
    page.fill("#search [name=words]", f"{word.upper()} <img")
    page.keyboard.press("Enter")
    expect(page.locator("[data-result]")).to_have_attribute("data-result", message.msg_id)
    expect(page.locator("[data-result] .preview")).to_contain_text(f"{word} {MARKUP}")
    recipient.take()
    recipient.call("reply", schema.Reply(re=message.msg_id, body=b"done"))
    expect(badge(page.locator("[data-result]"), "answered")).to_be_visible()
    page.click("[data-result] a")
    expect(page.locator(f"[data-message='{message.msg_id}'] .markdown")).to_have_text(text)
    page.go_back()
    page.fill("#search [name=words]", "")
    expect(page.locator(f"#conversations [data-key='{message.trace_id}']")).to_be_visible()


@pytest.mark.release
@pytest.mark.parametrize("scheme", ["light", "dark"])
def test_every_view_fits_a_phone(fleet, open_page, url, scheme):
    worker = Agent(fleet, "beta", role="r" * 64)
    message = worker.send("human@alpha", b"y" * 2_000)
    page = open_page(url, viewport={"width": 360, "height": 740}, color_scheme=scheme)
    for link, content in (
        (".tab-fleet", ".needs"),
        (".tab-conversations", ".conversations"),
        (f"#conversations [data-key='{message.trace_id}'] a", ".timeline .markdown"),
        (".tab-dead-letters", "#detail .card"),
    ):
        page.click(link)
        expect(page.locator(content)).to_be_visible()
        assert page.evaluate("document.documentElement.scrollWidth") <= 360
    fleet["alpha"].ok("inbox", "--take")


@pytest.mark.release
@pytest.mark.parametrize("how", ["stop", "kill"])
def test_stopped_daemon_is_shown_and_the_page_recovers(fleet, page, how):
    worker = Agent(fleet, "beta")
    press(row_of(page, worker), "compose")
    getattr(fleet["alpha"], how)()
    try:
        expect_state(page, "daemon-stopped")
        expect(page.locator("#banner .problem")).to_be_visible()
        submit(page, "after the restart")
        expect(page.locator("#compose-error .problem")).to_have_attribute("data-reason", "daemon-stopped")
    finally:
        fleet["alpha"].up()
    expect_state(page, "live")
    expect(page.locator("#banner")).to_be_empty()
    page.click("#compose [name=send]")
    assert [message.body for message in worker.take()] == [b"after the restart"]


@pytest.mark.release
def test_frozen_daemon_is_shown(fleet, page):
    fleet["alpha"].freeze()
    try:
        expect_state(page, "daemon-unresponsive")
    finally:
        fleet["alpha"].thaw()
    expect_state(page, "live")


@pytest.mark.release
def test_page_needs_the_link_of_the_running_dashboard(fleet, open_page):
    with running_dashboard(fleet["alpha"]) as url:
        stranger = open_page(url.partition("#")[0])
        expect_state(stranger, "bad-token")
        expect(stranger.locator("main")).to_be_hidden()
        page = open_page(url)
        expect_state(page, "live")
        assert "token" not in page.url
    expect_state(page, "dashboard-unreachable")
    with running_dashboard(fleet["alpha"], urlsplit(url).port) as new_url:
        expect_state(page, "bad-token")
        page.goto(new_url)
        expect_state(page, "live")
