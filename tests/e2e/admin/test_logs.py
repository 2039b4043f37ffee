"""`fleettrio logs` finds what real daemons log about a message."""

import json
import signal
import time

import pytest

from fleettrio.core.model.topology import DLX, MSG
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.broker_admin import replace_queue
from tests.support.e2e.calls import attach
from tests.support.e2e.forger import raw_client, valid_message


@pytest.fixture(scope="module")
def fleet(broker):
    """Start alpha, which reports dead letters, at the default level, and beta at the level debug."""
    with Fleet(broker, "alpha", "beta") as fleet:
        fleet["beta"].stop()
        fleet["beta"].up({"FLEETTRIO_LOG_LEVEL": "debug"})
        fleet.wait_heard()
        yield fleet


def wait_records(host, given):
    wait_until(f"{given} is logged", lambda: given in host.log)
    return records(host, given)


def records(host, given):
    return [json.loads(line) for line in host.cli("logs", "--json", "--trace", given).out.splitlines()]


def test_ordinary_conversation_is_logged_only_at_the_level_debug(fleet):
    alpha, beta = fleet["alpha"], fleet["beta"]
    token = attach(beta, "reader")
    wait_until("alpha sees the reader", lambda: alpha.agent("reader@beta"))
    sent = alpha.cli("send", "reader@beta", "private text", "--json").json()["messages"][0]
    assert wait_records(beta, sent["msg_id"])
    beta.ok("inbox", "--take", token=token)
    beta.cli("reply", sent["msg_id"], "private reply", token=token)
    for given in (sent["msg_id"][-8:], sent["trace_id"]):
        found = records(beta, given)
        states = [record["state"] for record in found if record["msg_id"] == sent["msg_id"]]
        assert states == ["waiting", "offered", "drained"]
        assert len({record["msg_id"] for record in found}) == 2
    assert "private" not in beta.log
    quiet = alpha.ok("logs", "--trace", "@last")
    assert quiet.out == b""
    assert "fleettrio trace" in " ".join(quiet.err.split())


def test_refusal_is_found_at_the_default_level(fleet):
    alpha = fleet["alpha"]
    wait_until("the inbox is open", lambda: alpha.agent("human@alpha").inbox == "open")
    future = time.time_ns() // 1_000_000 + 10**8
    forged = valid_message(fleet["beta"], alpha.agent("human@alpha").gid, ts=future, expiresAt=future + 1000)
    with raw_client(fleet, "beta") as raw:
        assert forged.send(raw) == "ack"
    found = wait_records(alpha, forged.fields["msgId"][-8:])
    assert (found[0]["reason"], found[0]["trace_id"]) == ("future", forged.fields["traceId"])


def test_dead_letter_is_found_at_the_default_level(fleet):
    alpha, beta = fleet["alpha"], fleet["beta"]
    gid = alpha.ok("attach", "--name", "late", "--json").json()["gid"]
    wait_until("the inbox is open", lambda: alpha.agent("late@alpha").inbox == "open" and beta.agent("late@alpha"))
    alpha.stop()
    replace_queue(fleet, f"agent.{gid}.inbox.v2.alpha", {"x-dead-letter-exchange": DLX, "x-message-ttl": 0}, (MSG, gid))
    sent = beta.cli("send", "late@alpha", "text", "--json").json()["messages"][0]
    alpha.up()
    found = wait_records(alpha, sent["msg_id"][-8:])
    assert (found[0]["reason"], found[0]["trace_id"]) == ("expired", sent["trace_id"])


def test_follow_continues_across_a_restart():
    with Fleet(None, "solo") as fleet:
        host = fleet["solo"]
        with host.popen("logs", "-f", "-n", "all", "--json") as process:
            shown = [process.stdout.readline()]
            host.stop()
            host.up()
            host.stop()
            shown += [process.stdout.readline() for _ in host.log.splitlines()[1:]]
            process.send_signal(signal.SIGINT)
            assert process.communicate(timeout=60) == (b"", b"")
        assert process.returncode == 0
        assert b"".join(shown).decode() == host.log
