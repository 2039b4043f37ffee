"""Inbox queues on the broker: deletion, overflow, and group names that would act as wildcards."""

import dataclasses
from collections.abc import Iterator

import pytest

from fleettrio.core.model.topology import MSG
from fleettrio.testing.broker_node import BrokerNode
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import Host
from fleettrio.testing.raw_client import properties
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.broker_admin import delete_queue, queue_exists
from tests.support.e2e.forger import raw_client, valid_message


@dataclasses.dataclass(frozen=True, slots=True)
class Crew:
    """Two pull agents on beta, both known to alpha. `tokens` and `gids` are keyed by agent name."""

    fleet: Fleet
    tokens: dict[str, str]
    gids: dict[str, str]

    @property
    def alpha(self) -> Host:
        return self.fleet["alpha"]

    @property
    def beta(self) -> Host:
        return self.fleet["beta"]

    def queue(self, name: str) -> str:
        return f"agent.{self.gids[name]}.inbox.v2.beta"

    def is_open(self, name: str) -> bool:
        agent = self.beta.agent(f"{name}@beta")
        return agent is not None and agent.inbox == "open"

    def take(self, name: str, wait: str = "50") -> str:
        return self.beta.ok("inbox", "--take", "--wait", wait, token=self.tokens[name]).text


@pytest.fixture(scope="module")
def crew(broker: BrokerNode) -> Iterator[Crew]:
    with Fleet(broker, "alpha", "beta") as fleet:
        tokens, gids = {}, {}
        for name in ("one", "two"):
            attached = fleet["beta"].ok("attach", "--name", name, "--group", "crew", "--json").json()
            tokens[name], gids[name] = attached["token"], attached["gid"]
        crew = Crew(fleet, tokens, gids)
        wait_until("alpha lists both agents", lambda: all(fleet["alpha"].agent(f"{name}@beta") for name in gids))
        wait_until("their inboxes are open", lambda: all(map(crew.is_open, gids)))
        yield crew


def test_inbox_deleted_while_consumed_is_recreated_and_keeps_received_messages(crew: Crew) -> None:
    alpha, beta, queue = crew.alpha, crew.beta, crew.queue("one")
    sessions = beta.log.count("session open")
    alpha.ok("send", "one@beta", "before")
    wait_until("beta has stored the message", lambda: (agent := beta.agent("one@beta")) and agent.waiting == 1)
    delete_queue(crew.fleet, queue)
    wait_until("the queue is recreated", lambda: queue_exists(crew.fleet, queue))
    wait_until("the inbox is open", lambda: crew.is_open("one"))
    alpha.ok("send", "one@beta", "after")
    wait_until("both messages are queued", lambda: (agent := beta.agent("one@beta")) and agent.waiting == 2)
    taken = crew.take("one")
    assert taken.index("before") < taken.index("after")
    assert beta.log.count("session open") == sessions, "the broker session was not restarted"


def test_send_to_deleted_inbox_fails_and_retry_succeeds_once_recreated(crew: Crew) -> None:
    alpha, beta = crew.alpha, crew.beta
    beta.stop()
    delete_queue(crew.fleet, crew.queue("one"))
    failed = alpha.cli("send", "one@beta", "to nowhere", "--json")
    (view,) = failed.json()["messages"]
    assert (failed.code, view["state"], view["reason"]) == (3, "failed", "unroutable")
    assert "one@beta" in view["sentence"]
    beta.up()
    wait_until("the inbox is open", lambda: crew.is_open("one"))
    alpha.ok("send", "--retry", view["msg_id"], "to nowhere")
    assert "to nowhere" in crew.take("one")


def test_broadcast_skips_full_inbox_and_retry_reaches_only_that_inbox(crew: Crew, broker: BrokerNode) -> None:
    alpha, beta = crew.alpha, crew.beta
    beta.stop()
    policy = {"vhost": crew.fleet.vhost, "name": "small", "pattern": f"^{crew.queue('one')}$", "apply-to": "queues"}
    broker.import_definitions({"policies": [{**policy, "priority": 1, "definition": {"max-length": 1}}]})
    alpha.ok("send", "one@beta", "fills it")
    done = alpha.cli("broadcast", "--group", "crew", "all hands", "--json")
    broker.clear_policy("small", crew.fleet.vhost)
    parent, *members = done.json()["messages"]
    assert (done.code, parent["is_head"]) == (5, True)
    assert {member["recipient"] for member in members} == {"one@beta", "two@beta"}
    assert all("full" in member["sentence"] for member in members), members
    beta.up()
    assert "all hands" in crew.take("two"), "the other member on the same host receives it"
    assert "fills it" in crew.take("one")
    assert crew.take("one", "0") == ""
    alpha.ok("send", "--retry", parent["msg_id"], "all hands")
    assert "all hands" in crew.take("one")
    assert crew.take("two", "0") == "", "the retry is deduplicated"


def test_wildcard_group_name_is_rejected_and_never_bound(crew: Crew) -> None:
    alpha, beta = crew.alpha, crew.beta
    for done in (
        alpha.cli("broadcast", "--group", "#", "everybody?"),
        beta.cli("attach", "--name", "x", "--group", "#"),
    ):
        assert done.code in (2, 3)
        assert "group" in done.err
    forged = dataclasses.replace(valid_message(alpha, "broadcast.#", kind="BROADCAST"), key=crew.gids["one"])
    refused = beta.status().refused.get("malformed", 0)
    with raw_client(crew.fleet) as raw:
        assert forged.send(raw) == "ack"
        wait_until("the message is refused", lambda: beta.status().refused.get("malformed", 0) == refused + 1)
        assert raw.publish(MSG, "broadcast.#", properties(), b"anybody?", mandatory=True) == "returned"
