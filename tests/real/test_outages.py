"""A client whose model cannot be used keeps its tasks or ends them with the true reason, and gets no others."""

import pytest

from fleettrio.core.model.endings import END_DETAILS
from fleettrio.testing.waiting import wait_until
from fleettrio.transports.text.frame import withdrawal
from tests.real.clients import Client, fleet, word
from tests.real.harnesses import TERMINALS
from tests.real.model import Model

KNOW_RESETS = ("claude", "codex", "opencode")
RESET_S = 25
"""Above `MIN_OUTAGE_S`, below which a retry within a turn is no outage."""
RESUMES_S = 180
"""Claude Code continues one or two minutes after the reset."""
on = pytest.mark.only


@pytest.fixture(scope="module")
def host(broker):
    with fleet(broker, "lab") as hosts:
        yield hosts["lab"]


@pytest.fixture(scope="module", params=TERMINALS)
def session(request, host):
    name = word()
    with Model() as model, Client(request.param, host, model, name, name).expecting_outages().running("launch") as one:
        yield one


@pytest.fixture
def client(session):
    session.wait_status("idle")
    yield session
    print(session.screen())
    session.model.end_outage()
    session.model.reactions.clear()
    session.host.ok("resume", session.name)


def unavailable(client):
    agents = client.host.ok("list", "--json").json()["agents"]
    return next(one["unavailable"] for one in agents if one["name"] == client.name)


def wait_unavailable(client):
    return wait_until("the agent is unavailable", lambda: unavailable(client))


def give(client, text):
    """Send a task that may outlast a waiting command, and return its id."""
    return client.host.ok("send", client.name, text, "--json").json()["messages"][0]["msg_id"]


def wait_answer(client, task, timeout_s=60):
    result = client.host.cli("wait", task, "--timeout", f"{timeout_s}s", limit_s=timeout_s + 10)
    return [one["text"] for one in result.json()["replies"]]


def ending(request):
    assert request.result() == (3, [])
    (message,) = request.output["messages"]
    return message["reason"], message["detail"]


def test_lost_login_ends_one_task_and_holds_the_others(client):
    model, lost, held = client.model, word(), word()
    model.begin_outage("login")
    first, second = client.send(f"SAY {lost}"), client.send(f"SAY {held}")
    reason, detail = ending(first)
    outage = wait_unavailable(client)
    assert (reason, outage["reason"], outage["until"], client.status()) == ("login", "login", None, "blocked")
    assert outage["text"]
    assert detail == f"{END_DETAILS['error']}: {outage['text']}"
    model.end_outage()
    client.host.ok("resume", client.name)
    assert second.result() == (0, [(held, True)])
    assert not any(held in one for one in model.refused)
    assert [withdrawal([first.id]) in one for one in model.saw(held)] == [True]


def test_other_error_has_the_clients_text_and_the_operators_prompt_withdraws_its_task(client):
    task, typed, later = client.send("FAIL now"), word(), word()
    reason, detail = ending(task)
    assert (reason, "scripted failure" in detail, unavailable(client)) == ("error", True, None)
    for text in (typed, later):
        client.wait_status("idle")
        client.prompt(f"SAY {text}")
        client.wait_model(text)
    assert [withdrawal([task.id]) in client.model.saw(text)[0] for text in (typed, later)] == [True, False]


@on(*KNOW_RESETS)
def test_task_that_the_operator_interrupts_is_withdrawn_in_the_next_frame(client):
    gate, later = word(), word()
    first = client.send(f"HOLD {gate} SAY never")
    client.wait_model(gate)
    second = client.send(f"SAY {later}")
    client.interrupt()
    assert (ending(first)[1], second.result()) == (END_DETAILS["interrupt"], (0, [(later, True)]))
    assert withdrawal([first.id]) in client.model.saw(later)[0]


@on(*KNOW_RESETS)
def test_task_outlasts_a_usage_limit_and_a_restart(client):
    model, stalled, held = client.model, word(), word()
    resets_at = model.begin_outage("limit", RESET_S + 5)
    first, second = give(client, f"SAY {stalled}"), give(client, f"SAY {held}")
    model.reactions.append(("", f"SAY {stalled}"))
    outage = wait_unavailable(client)
    assert (outage["reason"], outage["until"]) == ("usage-limit", pytest.approx(1000 * resets_at, abs=5000))
    client.host.stop()
    client.host.up()
    assert unavailable(client) == outage
    assert [wait_answer(client, first, RESET_S + RESUMES_S), wait_answer(client, second)] == [[stalled], [held]]
    assert not any(held in one for one in model.refused)
    assert unavailable(client) is None


@on(*KNOW_RESETS)
def test_task_that_is_interrupted_at_a_limit_is_withdrawn(client):
    model, later = client.model, word()
    model.begin_outage("limit", 3 * 3600)
    task = client.send(f"SAY {word()}")
    wait_unavailable(client)
    client.host.ok("cancel", "--interrupt", task.id)
    assert ending(task)[1] == END_DETAILS["interrupt"]
    model.end_outage()
    client.host.ok("resume", client.name)
    assert client.send(f"SAY {later}").result() == (0, [(later, True)])
    assert withdrawal([task.id]) in model.saw(later)[0]


@on("opencode")
@pytest.mark.parametrize("columns", ["70", "150"])
def test_retry_is_interrupted(client, columns):
    client.tmux("resize-window", "-x", columns)
    client.model.begin_outage("overload", 3 * 3600)
    task = client.send(f"SAY {word()}")
    wait_unavailable(client)
    client.wait_screen("Retrying in")
    client.host.ok("cancel", "--interrupt", task.id)
    assert ending(task)[1] == END_DETAILS["interrupt"]
    assert "Retrying in" not in client.screen()


@on("claude")
def test_resume_reaches_the_model_although_the_client_expects_its_limit(client):
    model, text = client.model, word()
    model.begin_outage("limit", 3600)
    task, before = client.send(f"SAY {text}"), len(model.refused)
    for count in (1, 2, 3):
        wait_until("the model is tried", lambda: len(model.refused) >= before + count and unavailable(client))  # noqa: B023
        if count == 3:
            model.reactions.append(("", f"SAY {text}"))
            model.end_outage()
        client.host.ok("resume", client.name)
    assert task.result() == (0, [(text, True)])


@on("claude")
def test_client_does_not_continue_a_withdrawn_task(client):
    model, before = client.model, len(client.model.inputs)
    model.begin_outage("limit", 10)
    task = client.send(f"SAY {word()}")
    wait_unavailable(client)
    client.host.ok("cancel", "--interrupt", task.id)
    assert ending(task)[1] == END_DETAILS["interrupt"]
    wait_until("its continuation is refused", lambda: "has been withdrawn" in client.screen(), RESUMES_S)
    client.wait_status("idle")
    assert model.inputs[before:] == []
    client.assert_answers()


@on("codex")
def test_turn_that_fails_after_a_restart_has_its_reason(client):
    model, gate = client.model, word()
    task = give(client, f"HOLD {gate} FAIL now")
    client.wait_model(gate)
    client.host.stop()
    client.host.up()
    model.gates[gate].set()
    result = client.host.cli("wait", task)
    assert (result.code, "scripted failure" in result.text) == (3, True)
