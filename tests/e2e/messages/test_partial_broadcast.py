"""A broadcast that the broker refuses for one full inbox."""

import functools

import pytest

from fleettrio.testing.fleet import Fleet
from fleettrio.testing.waiting import wait_until


@pytest.mark.release
def test_wait_counts_the_other_recipients_and_retry_completes_the_broadcast(broker):
    with Fleet(broker, "alpha", "beta", "gamma") as fleet:
        alpha, gamma = fleet["alpha"], fleet["gamma"]
        for name, host in (("one", "beta"), ("two", "beta"), ("full", "gamma")):
            gid = (
                fleet[host].ok("attach", "--name", name, "--group", "crew", "--command", "cat", "--json").json()["gid"]
            )
            wait_until("alpha sees the agent", functools.partial(alpha.agent, f"{name}@{host}"))
            wait_until(
                "its inbox is open", lambda host=host, name=name: fleet[host].agent(f"{name}@{host}").inbox == "open"
            )
        gamma.stop()
        policy = {"vhost": fleet.vhost, "name": "small", "pattern": gid, "apply-to": "queues", "priority": 1}
        broker.import_definitions({"policies": [{**policy, "definition": {"max-length": 1}}]})
        alpha.ok("send", "full@gamma", "fills it")
        done = alpha.cli("broadcast", "--group", "crew", "all hands", "--wait=delivered", "--timeout", "15")
        short = done.text.split()[0]
        assert (done.code, "2 of 3 delivered" in done.text) == (5, True), done.text + done.err
        assert f"fleettrio send --retry {short}" in done.err
        broker.clear_policy("small", fleet.vhost)
        gamma.up()
        assert "3 of 3 delivered" in alpha.ok("send", "--retry", short, "all hands", "--wait=delivered").text
