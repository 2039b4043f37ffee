"""Administration of a fleet with `queue_type = "quorum"`."""

import shlex

import pytest

from fleettrio.core.model.topology import REPORTED_DEAD_LETTERS, inbox_name
from fleettrio.errors import FAILED, MISMATCH_FIX
from fleettrio.identity.private_files import write_private
from fleettrio.schema import Send
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.broker_admin import delete_queue, message_count, queue_exists, replace_queue
from tests.support.e2e.calls import attach, wait_state

pytestmark = pytest.mark.needs_rabbitmq("uses quorum queues")


@pytest.fixture
def fleet(broker):
    with Fleet(broker, "alpha", "beta", queue_type="quorum") as fleet:
        yield fleet


def attach_worker(fleet):
    """Attach an agent on beta and return the name of its queue."""
    attach(fleet["beta"], "worker")
    wait_until("the inbox is open", lambda: fleet["beta"].agent("worker@beta").inbox == "open")
    return inbox_name("beta", wait_until("alpha knows the worker", lambda: fleet["alpha"].agent("worker@beta")).gid)


def test_apply_refuses_a_classic_dead_letter_queue_and_creates_the_planned_ones(fleet, broker):
    alpha, secret = fleet["alpha"], fleet.folder / "admin.password"
    write_private(secret, b"guest\n", replace=True)
    apply = ("broker", "plan", "--relay", "--apply", "--json", "--user", "guest", "--password-file", str(secret))
    replace_queue(fleet, REPORTED_DEAD_LETTERS, {})
    assert alpha.cli(*apply).code == FAILED
    delete_queue(fleet, REPORTED_DEAD_LETTERS)
    planned = {queue["name"]: queue["arguments"].get("x-queue-type") for queue in alpha.ok(*apply).json()["queues"]}
    for line in alpha.ok("broker", "plan", "--policy").text.splitlines():
        broker.rabbitmqctl(*shlex.split(line)[1:])

    actual = dict(map(str.split, broker.rabbitmqctl("list_queues", "-p", fleet.vhost, "name", "type").splitlines()))
    for name in ("control.alpha", "fleet.dlq", "fleet.dlq.reported", "relay.dead"):
        assert planned[name] == actual[name] == "quorum"
    assert alpha.cli("broker", "check").code == 0


def test_host_with_the_wrong_queue_type_is_told_so(fleet):
    beta, classic = fleet["beta"], {"FLEETTRIO_BROKER_QUEUE_TYPE": "classic"}
    beta.stop()
    beta.up(classic, broker=("connecting",))
    wait_until("the mismatch is reported", lambda: MISMATCH_FIX in " ".join(beta.status().problems))
    assert beta.cli("broker", "check", env=classic).code == FAILED


def test_forgotten_agents_queue_is_deleted(fleet):
    queue = attach_worker(fleet)
    fleet["beta"].ok("detach", "worker", "--forget")
    wait_until("the queue is deleted", lambda: not queue_exists(fleet, queue))
    assert "session lost" not in fleet["beta"].log


def test_expired_messages_are_reported_and_always_listed_oldest_first(fleet, broker):
    alpha = fleet["alpha"]
    attach_worker(fleet)
    fleet["beta"].stop()
    policy = {"vhost": fleet.vhost, "name": "short", "pattern": r"^agent\..*beta$", "apply-to": "queues"}
    broker.import_definitions({"policies": [{**policy, "priority": 1, "definition": {"message-ttl": 100}}]})
    with alpha.client() as client:
        sent = [client.call("send", Send(to=["worker@beta"], body=b"%d" % n)).messages[0].msg_id for n in range(40)]
    wait_until("all are reported", lambda: message_count(fleet, REPORTED_DEAD_LETTERS) == len(sent))
    assert wait_state(alpha, sent[0], "unknown").reason == "expired"  # until beta confirms that it lacks the message
    for limit in (35, 5, 40):
        letters = alpha.ok("dlq", "list", "--limit", str(limit), "--json").json()["letters"]
        assert [letter["msg_id"] for letter in letters] == sent[:limit]
    alpha.ok("dlq", "drop", sent[0])
    wait_until("one is dropped", lambda: message_count(fleet, REPORTED_DEAD_LETTERS) == len(sent) - 1)
    alpha.ok("dlq", "drop", "--all", "--yes")
    assert alpha.ok("dlq", "list", "--json").json()["letters"] == []
