"""A provider's spend limit makes tasks wait, and its unusual end of a response is no plain success."""

import contextlib

import pytest

from fleettrio.errors import FAILED
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.waiting import wait_until
from tests.real.clients import Client, as_stream, fleet, word
from tests.real.model import APIS, Model, anthropic
from tests.support.e2e.teams import new_project
from tests.support.runs import await_run, review, run, shown


def spend_limit(scope):
    return 429, {"error": {"code": f"{scope}_spend_limit_exceeded", "message": "The cap was reached."}}


@contextlib.contextmanager
def host_for_runs(harness, model):
    """Yield a host whose daemon has the client's environment."""
    with Fleet(None, "desk") as hosts:
        host = hosts["desk"]
        client = Client(harness, host, model)
        host.stop()
        host.env |= client.env
        host.up()
        yield host


@pytest.mark.clients("codex")
def test_a_run_waits_at_a_spend_limit_and_uses_no_attempt(tmp_path):
    repo = new_project(tmp_path)
    with Model() as model, host_for_runs("codex", model) as host:
        model.error = spend_limit("project")
        model.calls["work"] = ("exec_command", {"cmd": "touch work"})
        model.reactions = [("", "CALL work")]
        arguments = (host, repo, ["Begin."], "--attempts", "1")
        assert run(*arguments, agents="codex").code == 0
        await_run(host, repo, lambda view: view.summary.state in ("stalled", "finished"), 180)
        summary = shown(host, repo).summary
        assert (summary.state, summary.reason) == ("stalled", "credit")

        model.end_outage()
        assert run(*arguments, agents="codex").code == 0
        code, report = review(host, repo, "--wait")
    assert (code, [(task["state"], task["attempts"]) for task in report["tasks"]]) == (0, [("unchecked", 1)])


@pytest.mark.clients("codex")
def test_a_spend_limit_makes_an_agent_in_a_terminal_unavailable():
    with fleet(None, "desk") as hosts, Model() as model, Client("codex", hosts["desk"], model).running("launch") as one:
        model.error = spend_limit("organization")
        task = one.send(f"SAY {word()}")
        assert (task.result(), task.output["messages"][0]["reason"]) == ((FAILED, []), "credit")
        wait_until("it is unavailable", lambda: one.host.agent("real@desk").unavailable)


@pytest.mark.clients("claude")
@pytest.mark.parametrize("route", ["terminal", "stream"])
def test_an_answer_with_an_unknown_stop_reason_is_marked(monkeypatch, route):
    def stopping_early(*arguments):
        events = anthropic(*arguments)
        dict(events)["message_delta"]["delta"]["stop_reason"] = "a_new_reason"
        return events

    monkeypatch.setitem(APIS, "/messages", stopping_early)
    with fleet(None, "desk") as hosts, Model() as model:
        client = Client("claude", hosts["desk"], model)
        with as_stream(client) if route == "stream" else client.running("launch"):
            text = word()
            marked = f"{text}\n\n[incomplete: the client ended the turn as a_new_reason]"
            assert client.send(f"SAY {text}").result() == (FAILED, [(marked, True)])
