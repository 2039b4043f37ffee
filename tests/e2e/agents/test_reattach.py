"""An agent's status and the reasons for its queued messages follow its current transport."""

from fleettrio.errors import USAGE
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.calls import send, view
from tests.support.e2e.workers import attach_fake_agent


def lose_pane(room, host, name):
    """Attach an agent, close its pane and queue a message for it. Return its token and the message."""
    room.place()  # keeps the tmux server running
    agent = attach_fake_agent(room, host, name)
    token = host.ok("token", "create", "--name", name, "--json").json()["token"]
    room.tmux("kill-pane", "-t", agent.pane)
    short = send(host, name).short
    wait_until("the agent is away", lambda: host.agent(f"{name}@{host.name}").status == "away")
    return token, short


def test_pane_agent_returns_as_a_pull_client(fleet, room):
    alpha, beta = fleet["alpha"], fleet["beta"]
    for name, command in (("attached", ["attach"]), ("tokened", ["token", "create"])):
        _, short = lose_pane(room, beta, name)
        beta.ok(*command, "--name", name)
        agent = beta.agent(f"{name}@beta")
        assert (agent.status, agent.takes, view(beta, short).state) == ("idle", "pull", "held")
        assert "away" not in view(beta, short).sentence
    wait_until("alpha sees it", lambda: (agent := alpha.agent("tokened@beta")) and agent.takes == "pull")


def test_agent_without_its_pane_returns_by_fetching_with_its_token(fleet, room):
    beta = fleet["beta"]
    token, short = lose_pane(room, beta, "fetcher")
    assert [each["short"] for each in beta.ok("inbox", "--take", "--json", token=token).json()["messages"]] == [short]
    agent = beta.agent("fetcher@beta")
    assert (agent.status, agent.takes) == ("idle", "pull")


def test_detached_agent_that_still_runs_keeps_its_pane(fleet, room):
    beta = fleet["beta"]
    attach_fake_agent(room, beta, "parked")
    beta.ok("detach", "parked")
    beta.ok("token", "create", "--name", "parked")
    agent = beta.agent("parked@beta")
    assert (agent.status, agent.takes) == ("away", "push")


def test_remote_sender_sees_the_draft_and_the_size(fleet, room):
    alpha, beta = fleet["alpha"], fleet["beta"]
    agent = attach_fake_agent(room, beta, "drafting")
    room.tmux("send-keys", "-t", agent.pane, "half a thought")
    wait_until("the draft is shown", lambda: "half a thought" in room.screen(agent.pane))
    wait_until("alpha lists the agent", lambda: alpha.agent("drafting@beta"))
    short = send(alpha, "drafting@beta").short
    wait_until("alpha has the reason", lambda: "draft" in view(alpha, short).detail)
    (sent,) = alpha.ok("inbox", "--sent", "--json").json()["messages"]
    assert (sent["state"], sent["reason"], sent["size"], sent["preview"]) == ("waiting", "not-ready", 5, "hello")

    room.tmux("send-keys", "-t", agent.pane, "Enter")
    wait_until("the message is delivered", lambda: view(alpha, short).state == "injected")


def test_stop_reports_an_ambiguous_id(fleet):
    beta = fleet["beta"]
    first, second = (beta.ok("send", "human", "hello", "--json").json()["messages"][0]["msg_id"] for _ in range(2))
    assert first[:4] == second[:4]  # ids start with the time
    assert beta.cli("stop", first[:4]).code == USAGE
