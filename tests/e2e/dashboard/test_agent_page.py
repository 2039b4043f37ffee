"""An agent's page in Chromium, against two real hosts. Alpha has every grant, and beta has none to begin with."""

import json
import os
import secrets

import pytest
from playwright.sync_api import expect

from fleettrio.testing.dashboard import running_dashboard
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.calls import attach, call, send, take, view, wait_state
from tests.support.e2e.hooked_agent import HookedAgent
from tests.support.hostile_corpus import HOSTILE, leaks

MARKUP = '<img src=x onerror="window.owned=1"></pre><a href=x>link</a><style>*{display:none}</style>'


@pytest.fixture(scope="module")
def fleet(broker, room):
    with Fleet(broker, "alpha", "beta", env=room.env) as fleet:
        fleet["alpha"].ok("host", "grant", "alpha", "pause", "stop", "peek", "interrupt", "approve")
        revision = next(host.fleet_rev for host in fleet["alpha"].status().fleet.hosts if host.is_self)
        wait_until(
            "beta has the grants", lambda: {one.fleet_rev for one in fleet["beta"].status().fleet.hosts} == {revision}
        )
        yield fleet


def new_name():
    return f"w{secrets.token_hex(3)}"


class Printer:
    """An agent whose every turn prints a file, and whatever is appended to it, until the turn is interrupted."""

    def __init__(self, fleet, folder, host="beta", **fields):
        name, self.file = new_name(), folder / "output"
        self.address = f"{name}@{host}"
        self.file.write_text("started\n")
        other = fleet["alpha" if host == "beta" else "beta"]
        command = ["sh", "-c", f'cat >/dev/null; exec tail -n +1 --pid={os.getpid()} -f "$0"', str(self.file)]
        attach(fleet[host], name, command=command, seen_from=other, **fields)

    def print(self, data):
        with self.file.open("ab") as file:
            file.write(data if isinstance(data, bytes) else f"{data}\n".encode())


@pytest.fixture
def printer(fleet, tmp_path):
    return Printer(fleet, tmp_path)


@pytest.fixture
def start_asker(fleet, room):
    """Return a function that starts a fake Claude Code, gives it a task and has it ask for permission."""
    agents = []

    def start(*options, host="beta"):
        agents.append(agent := HookedAgent.start(room, fleet[host], new_name(), "--hold", *options))
        send(fleet[host], agent.name, "clean up")
        agent.wait_turns(1)
        ask(agent)
        return agent

    yield start
    for agent in agents:
        call(agent.host, "stop", target=agent.name)
        agent.end()


def peek(agent):
    return call(agent.host, "peek", agent=agent.name)


def ask(agent):
    """Open a permission request, and return its id."""
    agent.open_dialog()
    return wait_until("the request is open", lambda: (dialog := peek(agent).dialog) and dialog.request)


def replace_request(agent):
    """Dismiss the open request in the terminal, and open another one."""
    agent.key("Escape")
    wait_until("the request is closed", lambda: peek(agent).dialog is None)
    return ask(agent)


def stop_clock(page):
    """Let the next request count as a replacement, however long it takes to open."""
    page.evaluate("() => { const now = performance.now(); performance.now = () => now }")


def decisions(agent):
    return [event["event"] for event in agent.events() if event["event"] in ("allowed", "denied")]


def visit(page, address):
    page.goto(f"{page.url.partition('#')[0]}#/agent/{address}")


def card(page, key):
    return page.locator(f"#detail article[data-key={key}]")


def button(page, action):
    return page.locator(f"#detail [data-action={action}]")


def expect_toast(page, outcome, reason=""):
    expect(
        page.locator(f"#toast [data-outcome={outcome}]" + (f" [data-reason={reason}]" if reason else ""))
    ).to_be_visible()


def delay_request(page, name, meanwhile):
    """Call `meanwhile` between the next click and the arrival of its request."""

    def handle(route):
        meanwhile()
        route.continue_()

    page.route(f"**/api/{name}", handle, times=1)


def assert_inert(page):
    assert page.locator("main :is(img, iframe, style, a[href=x]), dialog :is(img, a)").count() == 0
    assert page.evaluate("window.owned") is None


@pytest.mark.release
def test_page_is_linked_survives_a_reload_and_sends_messages(fleet, page, printer):
    first = send(fleet["alpha"], printer.address, "first task")
    send(fleet["beta"], printer.address, "from another host")
    page.locator(f"[data-agent='{printer.address}'] a.agent").click()
    page.reload()
    expect(card(page, "summary").locator(".badge[data-value=working]")).to_be_visible()
    expect(page.locator("#output")).to_contain_text("started")
    printer.print("a later line")
    expect(page.locator("#output")).to_contain_text("a later line")
    expect(card(page, "history").locator("[data-message]")).to_have_attribute("data-message", first.msg_id)

    button(page, "compose").click()
    page.fill("#compose textarea", "third task")
    page.click("#compose [name=send]")
    expect(card(page, "queue").locator("li")).to_have_count(2)
    expect(card(page, "queue").locator("li").last).to_contain_text("third task")
    expect(card(page, "history").locator("[data-message]").first).to_contain_text("third task")


@pytest.mark.release
@pytest.mark.parametrize("host", ["alpha", "beta"])
def test_interrupt_ends_the_displayed_turn_and_pause_holds_the_next(fleet, page, tmp_path, host):
    printer = Printer(fleet, tmp_path, host)
    first, _ = (send(fleet["alpha"], printer.address, text, wants_reply=True) for text in ("first task", "second task"))
    visit(page, printer.address)
    expect(card(page, "task").locator("pre")).to_have_text("first task")
    button(page, "pause").click()
    expect(card(page, "summary").locator(".badge[data-value=paused]")).to_be_visible()
    button(page, "interrupt").click()
    wait_state(fleet["alpha"], first.msg_id, "ended")
    expect(card(page, "task").locator("[data-reason=no-task]")).to_be_visible()
    button(page, "resume").click()
    expect(card(page, "task").locator("pre")).to_have_text("second task")


@pytest.mark.release
def test_late_interrupt_leaves_the_next_turn_alone(fleet, page, printer):
    def current_task():
        return (task := call(fleet["alpha"], "peek", agent=printer.address).task) and task.msg_id

    def start_next_turn():
        call(fleet["alpha"], "interrupt", agent=printer.address)
        wait_until("the next turn has started", lambda: current_task() == second.msg_id)

    _, second = (send(fleet["alpha"], printer.address, text) for text in ("first task", "second task"))
    visit(page, printer.address)
    delay_request(page, "interrupt", start_next_turn)
    button(page, "interrupt").click()
    expect_toast(page, "failed", "turn-over")
    assert current_task() == second.msg_id


@pytest.mark.release
@pytest.mark.parametrize(("action", "decision"), [("approve", "allowed"), ("deny", "denied")])
def test_blocked_row_leads_to_the_request_which_is_decided(page, start_asker, action, decision):
    agent = start_asker(host="alpha")
    page.locator("#attention [data-kind=blocked]", has_text=agent.name).locator(".actions a").click()
    expect(card(page, "dialog").locator("pre")).to_contain_text("rm -r build")
    button(page, action).click()
    expect_toast(page, "done")
    wait_until("the agent has the decision", lambda: decisions(agent) == [decision])
    expect(card(page, "dialog")).to_have_count(0)

    ask(agent)  # the next request needs no acknowledgement, because the page decided the previous one
    button(page, action).click()
    wait_until("the agent has both decisions", lambda: decisions(agent) == [decision] * 2)


@pytest.mark.release
def test_late_approval_leaves_the_next_request_alone(page, start_asker):
    agent = start_asker()
    visit(page, f"{agent.name}@beta")
    stop_clock(page)
    delay_request(page, "approve", lambda: replace_request(agent))
    button(page, "approve").click()
    expect_toast(page, "failed", "request-changed")
    expect(button(page, "acknowledge")).to_be_enabled()
    expect(button(page, "approve")).to_be_disabled()
    assert decisions(agent) == []


@pytest.mark.release
def test_request_that_replaces_another_does_not_take_its_click(page, start_asker):
    agent, posted = start_asker(), []
    page.on("request", lambda request: posted.append(request.post_data_json) if request.method == "POST" else None)
    visit(page, f"{agent.name}@beta")
    expect(button(page, "approve")).to_be_enabled()
    button(page, "approve").hover()
    stop_clock(page)
    page.mouse.down()
    second = replace_request(agent)
    expect(button(page, "acknowledge")).to_be_enabled()
    page.mouse.up()
    page.keyboard.press("Enter")
    button(page, "approve").click(force=True)
    button(page, "acknowledge").click()
    button(page, "deny").click()
    wait_until("the agent has the decision", lambda: decisions(agent) == ["denied"])
    assert posted == [{"target": f"{agent.name}@beta", "shown": second}]


@pytest.mark.release
def test_task_at_a_dialog_is_shown_as_blocked(page, start_asker):
    visit(page, f"{start_asker(host='alpha').name}@alpha")
    expect(card(page, "history").locator(".badge[data-value=blocked]")).to_be_visible()


@pytest.mark.release
def test_action_without_an_id_is_refused(page, start_asker):
    agent = start_asker(host="alpha")
    before = peek(agent)  # which makes this the request that the daemon decides by default
    script = "([name, target]) => import('./api.js').then(api => api.post(name, {target})).catch(problem => problem)"
    for action in ("interrupt", "approve", "deny"):
        assert page.evaluate(script, [action, f"{agent.name}@alpha"])["reason"] == "usage"
        assert (peek(agent).turn, peek(agent).dialog) == (before.turn, before.dialog)


@pytest.mark.release
def test_dialog_without_a_request_points_to_the_terminal(fleet, room, page):
    agent, name = room.place("--mode", "dialog"), new_name()
    wait_until("it is on the screen", lambda: "stand-in agent" in room.screen(agent.pane))
    attach(fleet["beta"], name, pane=agent.target, harness="script")
    visit(page, f"{name}@beta")
    expect(card(page, "dialog").locator("[data-reason=not-decidable]")).to_be_visible()
    expect(page.locator("#output")).to_contain_text("stand-in agent")
    expect(button(page, "approve")).to_have_count(0)


@pytest.mark.release
def test_stop_asks_first_and_counts_the_messages_that_are_lost(fleet, page):
    name = new_name()
    attach(fleet["beta"], name, seen_from=fleet["alpha"])
    queued = [send(fleet[host], f"{name}@beta", f"from {host}") for host in ("alpha", "beta")]
    visit(page, f"{name}@beta")
    expect(card(page, "queue").locator("li")).to_have_count(2)
    button(page, "confirm-stop").click()
    expect(page.locator("#confirm ul")).to_have_attribute("data-queued", "2")
    page.keyboard.press("Enter")  # the focus is on the button that keeps the agent
    expect(page.locator("#confirm")).to_be_hidden()
    assert view(fleet["alpha"], queued[0].msg_id).state != "failed"
    button(page, "confirm-stop").click()
    page.click("#confirm [data-action=stop]")
    expect_toast(page, "done")
    expect(card(page, "gone")).to_be_visible()
    expect(card(page, "history").locator(".badge[data-value=failed]")).to_be_visible()


@pytest.mark.release
def test_stop_spares_an_agent_that_has_taken_over_the_name(fleet, page):
    name = new_name()
    attach(fleet["alpha"], name)
    visit(page, f"{name}@alpha")
    button(page, "confirm-stop").click()
    expect(page.locator("#confirm")).to_be_visible()
    fleet["alpha"].ok("stop", name)
    token = attach(fleet["alpha"], name)
    page.click("#confirm [data-action=stop]")
    expect(page.locator("#toast [data-outcome]:not([data-outcome=pending])")).to_be_visible()
    send(fleet["alpha"], name, "still there")
    assert [message.body for message in take(fleet["alpha"], token)] == [b"still there"]


@pytest.mark.release
def test_missing_grants_are_explained_and_the_page_follows_a_new_one(fleet, open_page, start_asker):
    agent = start_asker(host="alpha")
    address = f"{agent.name}@alpha"
    wait_until("beta knows the agent", lambda: fleet["beta"].agent(address))
    queued = send(fleet["beta"], address, "next task")
    with running_dashboard(fleet["beta"]) as url:
        page = open_page(url)
        expect(page.locator("body")).to_have_attribute("data-state", "live")
        visit(page, address)
        expect(card(page, "problem").locator("[data-reason=not-granted] .hint code")).to_have_text(
            "fleettrio host grant beta peek"
        )
        expect(card(page, "dialog").locator("[data-reason=not-decidable]")).to_be_visible()
        expect(card(page, "queue").locator("[data-reason=count-only]")).to_contain_text("1")
        expect(card(page, "history").locator("[data-message]")).to_have_attribute("data-message", queued.msg_id)
        button(page, "confirm-stop").click()
        page.click("#confirm [data-action=stop]")
        expect_toast(page, "failed")

        fleet["alpha"].ok("host", "grant", "beta", "peek")
        for grant, action in (("approve", "approve"), ("interrupt", "interrupt"), ("stop", "confirm-stop")):
            expect(page.locator(f"[data-reason=no-{grant}-grant] code")).to_have_text(
                f"fleettrio host grant beta {grant}"
            )
            expect(button(page, action)).to_be_disabled()
        fleet["alpha"].ok("host", "grant", "beta", "approve")
        button(page, "approve").click()
        wait_until("the agent has the decision", lambda: decisions(agent) == ["allowed"])


@pytest.mark.release
def test_data_of_a_silent_host_is_marked_as_stale(fleet, page, printer):
    send(fleet["alpha"], printer.address, "first task")
    visit(page, printer.address)
    expect(button(page, "interrupt")).to_be_enabled()
    fleet["beta"].freeze()
    try:
        expect(card(page, "problem").locator("[data-reason=host-silent]")).to_be_visible()
        expect(page.locator(".stale [data-key=task] pre")).to_have_text("first task")
        expect(button(page, "interrupt")).to_be_disabled()
    finally:
        fleet["beta"].thaw()
    expect(button(page, "interrupt")).to_be_enabled()
    expect(page.locator(".stale")).to_have_count(0)


@pytest.mark.release
def test_output_keeps_the_readers_scroll_position_and_selection(fleet, page, printer):
    printer.print("\n".join(f"line {number}" for number in range(300)))
    send(fleet["alpha"], printer.address, "first task")
    visit(page, printer.address)
    output = page.locator("#output")
    expect(output).to_contain_text("line 299")
    reading = "box => [box.scrollTop, box.textContent, getSelection().toString()]"
    for number, start_reading in enumerate(
        (
            "box => { box.scrollTop = -500 }",
            "box => { const text = box.firstChild.firstChild; getSelection().setBaseAndExtent(text, 9, text, 30) }",
        )
    ):
        output.evaluate(start_reading)
        before = output.evaluate(reading)
        printer.print(f"news {number}")
        send(fleet["alpha"], printer.address, f"changes other cards {number}")
        expect(card(page, "queue").locator("li")).to_have_count(number + 1)
        expect(button(page, "follow-output")).to_be_visible()
        assert output.evaluate(reading) == before
        button(page, "follow-output").click()
        expect(output).to_contain_text(f"news {number}")
        assert output.evaluate("box => box.scrollTop") == 0


@pytest.mark.release
def test_output_has_no_blank_runs_and_its_rules_do_not_wrap(fleet, page, printer):
    send(fleet["alpha"], printer.address)
    printer.print("\n" * 40 + "─" * 300 + "\n" + " \n" * 40 + "end")
    visit(page, printer.address)
    expect(page.locator("#output")).to_contain_text("end")
    assert page.locator("#output").text_content() == f"started\n\n{'─' * 300}\n\nend"
    assert page.locator("#output .rule").bounding_box()["height"] < 25


@pytest.mark.release
def test_agent_is_peeked_at_only_while_its_page_is_visible(page, printer):
    hide = """hidden => {
        Object.defineProperty(document, "hidden", {value: hidden, configurable: true});
        document.dispatchEvent(new Event("visibilitychange"));
    }"""

    def is_peeking(request):
        return "/api/events" in request.url and printer.address.partition("@")[0] in request.url

    with page.expect_request(is_peeking):
        visit(page, printer.address)
    with page.expect_event("requestfailed", is_peeking):
        page.evaluate(hide, True)
    with page.expect_request(is_peeking):
        page.evaluate(hide, False)
    with page.expect_event("requestfailed", is_peeking), page.expect_request("**/api/events?*") as following:
        page.click(".tab-fleet")
    assert not is_peeking(following.value)


def test_hostile_output_tasks_dialogs_and_names_are_text(fleet, page, tmp_path, start_asker):
    printer = Printer(fleet, tmp_path, role=MARKUP[:64])
    printer.print(b"\n".join(HOSTILE.values())[-12_000:] + f"\n\n\ndata: {{}}\n\n{MARKUP}\n".encode())
    for text in (MARKUP, f"next {MARKUP}"):
        send(fleet["alpha"], printer.address, text)
    visit(page, printer.address)
    for key, text in (("summary", MARKUP[:64]), ("task", MARKUP), ("output", MARKUP), ("queue", MARKUP)):
        expect(card(page, key)).to_contain_text(text)
    assert leaks(page.locator("#output").text_content()) == []
    assert_inert(page)

    command = f"{MARKUP}\x1b[2K\u202e" + "\n" * 200 + "rm -rf hidden"
    agent = start_asker("--more", json.dumps({"tool_input": {"command": command}}))
    visit(page, f"{agent.name}@beta")
    text = card(page, "dialog").locator("pre")
    expect(text).to_contain_text(MARKUP)
    expect(text).to_contain_text("rm -rf hidden")
    assert leaks(text.text_content()) == []
    assert text.evaluate("box => box.scrollHeight <= box.clientHeight")
    assert_inert(page)

    visit(page, MARKUP.replace("/", "%2F") + "%")
    expect(card(page, "gone")).to_be_visible()
    expect(page.locator("#detail h2")).to_contain_text(MARKUP)
    assert_inert(page)


@pytest.mark.release
def test_page_fits_a_phone(open_page, url, start_asker):
    agent = start_asker("--more", json.dumps({"tool_input": {"command": "x" * 500}}))
    page = open_page(url, viewport={"width": 360, "height": 740})
    expect(page.locator("body")).to_have_attribute("data-state", "live")
    visit(page, f"{agent.name}@beta")
    expect(button(page, "approve")).to_be_enabled()
    assert page.evaluate("document.documentElement.scrollWidth") <= 360
    assert page.locator("#detail article").evaluate_all("all => all.every(one => one.scrollWidth <= one.clientWidth)")
