"""Outages of the real programs that the daemon runs itself: ACP agents, and Claude Code as a stream agent."""

import contextlib

import pytest

from fleettrio.testing.waiting import wait_until
from tests.real.acp import AcpClient
from tests.real.clients import Client, as_stream, fleet, word
from tests.real.model import Model


@pytest.fixture(scope="module", params=["claude-acp", "codex-acp", "claude-stream"])
def client(request):
    with fleet(None, "desk") as hosts, Model() as model, contextlib.ExitStack() as stack:
        if request.param == "claude-stream":
            client = Client("claude", hosts["desk"], model).expecting_outages()
            stack.enter_context(as_stream(client))
        else:
            client = stack.enter_context(AcpClient(request.param, hosts["desk"], model).detached_afterwards())
            assert client.expecting_outages().start() == 0
        yield client


def unavailable(client):
    return wait_until("it is unavailable", lambda: client.host.agent("real@desk").unavailable)


def recover(client):
    client.model.end_outage()
    client.host.ok("resume", client.name)


@pytest.mark.parametrize(("error", "reason"), [("login", "login"), ("credit", "credit")])
def test_a_task_ends_with_the_reason_and_is_withdrawn(client, error, reason):
    earlier, later = word(), word()
    client.model.begin_outage(error)
    try:
        failed = client.send(f"SAY {earlier}")
        assert failed.result() == (3, [])
        assert failed.output["messages"][0]["reason"] == unavailable(client).reason == reason
        task = client.send(f"SAY {later}")
    finally:
        recover(client)
    assert task.result() == (0, [(later, True)])
    assert any(failed.id in line and "withdrawn" in line for line in client.model.saw(later)[0].splitlines())


@pytest.mark.parametrize(("error", "reason"), [("overload", "overloaded"), ("limit", "usage-limit")])
def test_a_task_continues_after_a_transient_outage(client, error, reason):
    reset = client.model.begin_outage(error, reset_s=3_600 * (error == "limit"))
    try:
        task = client.send(f"SAY {word()}")
        outage = unavailable(client)
        assert outage.reason == reason
        assert error == "overload" or 0 <= outage.until / 1_000 - reset <= 60  # Codex names only the minute
    finally:
        recover(client)
    assert task.result()[0] == 0
    assert client.model.saw(f"task {task.id}")
