"""Encryption, attachments, pools, calls and steering work in both directions with a host of the latest release."""

import json

import pytest

from fleettrio.testing.fleet import Fleet
from tests.support.e2e.calls import attach, call, send, take, wait_state
from tests.support.e2e.files import MIB, send_file, take_digests
from tests.support.e2e.markers import PROFILE, exchange_markers, found_in
from tests.support.e2e.wiretap import TappedBroker


class MixedFleet(Fleet):
    def _join(self):
        super()._join()
        for name in self.hosts:
            self["old"].ok("host", "grant", name, "spawn:sink", "--own")
        self.carry(self["new"])


@pytest.fixture(scope="module")
def fleet(broker, released):
    with TappedBroker(broker) as tap:
        fleet = MixedFleet(tap, "old", "new", more=PROFILE)
        fleet["old"].env["PYTHONPATH"] = str(released)
        with fleet:
            yield fleet


@pytest.fixture(params=[("new", "old"), ("old", "new")], ids=" to ".join)
def pair(fleet, request):
    return [fleet[name] for name in request.param]


def test_the_broker_can_read_nothing_private(fleet, pair, tmp_path):
    markers = exchange_markers(*pair, tmp_path)
    assert found_in(fleet.broker.readable(), markers) == {"name"}
    assert [host.status().refused for host in pair] == [{}, {}]


def test_a_pool_task_arrives_with_its_file_and_is_answered(pair):
    sender, recipient = pair
    role = f"for-{sender.name}"
    worker = attach(recipient, "member", role=role, seen_from=sender)
    task = send_file(sender, f"role:{role}", 3 * MIB, any=True)
    assert take_digests(recipient, worker) == [task]
    call(recipient, "reply", worker, re=task[0], body=b"done")
    assert wait_state(sender, task[0], "answered").recipient == f"member@{recipient.name}"
    assert b"done" in [message.body for message in take(sender, None)]


def test_a_call_with_a_budget_gets_its_reply(pair):
    sender, recipient = pair
    worker = attach(recipient, "called", seen_from=sender)
    with sender.popen("send", f"called@{recipient.name}", "task", "--budget", "100", "--wait", "--json") as waiting:
        call(recipient, "reply", worker, re=take(recipient, worker)[0].msg_id, body=b"done")
        assert (json.load(waiting.stdout)["answers"][0]["text"], waiting.wait()) == ("done", 0)


def test_an_agent_is_watched_and_its_task_cancelled(pair):
    sender, recipient = pair
    address = f"watched@{recipient.name}"
    attach(recipient, "watched", seen_from=sender)
    task = send(sender, address).msg_id
    wait_state(sender, task, "held")
    assert call(sender, "peek", agent=address).may == ["interrupt", "approve", "stop"]
    sender.ok("cancel", task, "--interrupt")
    wait_state(sender, task, "recalled")
