"""A finished answer outlasts a broker rebuild, a retired key and a full inbox. If none can come, the wait ends."""

import pytest

from fleettrio.errors import FAILED, UNKNOWN
from fleettrio.ids import short_id
from fleettrio.testing.bridge import carry_files
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.proxy import Proxy
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.bridged import BridgedFleet
from tests.support.e2e.calls import attach, inbox, send, take_ids, wait_state
from tests.support.e2e.following import acknowledged_task, answer, waited
from tests.support.e2e.machines import free_port, invite, machine
from tests.support.e2e.rotation import rotate

ANSWERED = 0, "", ["the result"]
BEAT = "[timers]\nbeat_s = 0.5\n"


def test_broker_rebuild_loses_no_answer():
    with machine("desk") as desk, machine("box") as box:
        desk.ok("up", "--with-broker", "--host", "desk", "--advertise", "127.0.0.1", "--port", str(free_port()))
        box.ok("join", invite(desk, "box"))
        task, token = acknowledged_task(box, desk)
        box.ok("down")
        reply = answer(desk, task, token)
        desk.ok("down")
        desk.ok("broker", "rebuild")
        box.ok("up", "--wait-ready")
        assert waited(box, task) == ANSWERED
        wait_state(desk, reply, "drained")


@pytest.mark.release
@pytest.mark.parametrize(("retired", "refusal"), [("requester", "undecryptable"), ("worker", "revoked")])
def test_retired_key_loses_no_answer_even_if_sent_text_is_not_kept(broker, retired, refusal):
    more = f"{BEAT}[store]\nkeep_sent = false\n"
    with Fleet(broker, "owner", "member", more=more) as fleet:
        owner, member = fleet
        requester, worker = (owner, member) if retired == "requester" else (member, owner)
        task, token = acknowledged_task(requester, worker)
        requester.stop()
        reply = answer(worker, task, token)
        worker.stop()
        owner.configure(more=more)  # without the broker, which holds the reply
        owner.up()
        rotate(owner, retire=True)
        owner.stop()
        owner.configure(fleet.uri(), *fleet.logins["owner"], more=more)
        owner.up()
        member.up()
        assert waited(requester, task) == ANSWERED
        assert refusal in requester.status().refused
        assert "conflict" not in requester.status().refused
        wait_state(worker, reply, "drained")
        worker.stop()
        assert not worker.rows("SELECT 1 FROM bus WHERE msg_id = ?", (reply,))


@pytest.mark.release
def test_reply_passes_a_full_inbox_and_other_messages_do_not(broker):
    with Fleet(broker, "alpha", "beta", more=f"{BEAT}[limits]\ninbox_messages = 3\n") as fleet:
        alpha, beta = fleet
        tasks = [(host, *acknowledged_task(alpha, host, f"w-{host.name}")) for host in fleet]
        notes = [send(beta, "human@alpha").msg_id for _ in range(3)]
        wait_until("beta knows that it is full", lambda: beta.agent("human@alpha").full)
        late = send(beta, "human@alpha").msg_id
        for host, task, token in tasks:
            reply = answer(host, task, token)
            assert waited(alpha, task) == ANSWERED
        assert sorted(message.msg_id for message in inbox(alpha)) == notes
        last = send(beta, "human@alpha", token=token).msg_id  # behind the reply's original
        assert take_ids(alpha, None, 5) == [*notes, late, last]
        wait_state(beta, reply, "drained")
        assert not alpha.status().refused


@pytest.mark.release
def test_reply_passes_a_full_inbox_over_the_bridge():
    with BridgedFleet(None, "near", "far", more="[limits]\ninbox_messages = 1\n") as fleet:
        near, far = fleet
        token = attach(far, "w")
        carry_files(far, near)
        wait_until("near knows the worker", lambda: near.agent("w@far"))
        task = send(near, "w@far").msg_id
        carry_files(near, far)
        assert take_ids(far, token) == [task]
        wait_until("far knows the operator", lambda: far.agent("human@near"))
        note = send(near, "human", token=attach(near, "other")).msg_id
        send(far, "human@near")
        answer(far, task, token)
        carry_files(far, near)
        assert waited(near, task) == ANSWERED
        assert [message.msg_id for message in inbox(near)] == [note]


@pytest.mark.release
def test_wait_ends_when_the_worker_is_stopped_or_its_store_is_restored(broker, tmp_path):
    with Fleet(broker, "alpha", "beta") as fleet:
        alpha, beta = fleet
        stopped, _ = acknowledged_task(alpha, beta, "stopped")
        in_backup, _ = acknowledged_task(alpha, beta, "earlier")
        beta.ok("stop", "stopped")
        assert waited(alpha, stopped) == (FAILED, "recipient-gone", [])
        beta.ok("backup", str(tmp_path / "beta.db"))
        after_backup, _ = acknowledged_task(alpha, beta, "later")
        beta.kill()
        beta.ok("restore", str(tmp_path / "beta.db"))
        beta.up()
        assert [waited(alpha, task) for task in (in_backup, after_backup)] == [(FAILED, "ledger-lost", [])] * 2


@pytest.mark.release
def test_message_that_was_cancelled_after_a_backup_is_not_sent_after_a_restore(broker, tmp_path):
    with Proxy(broker.port) as proxy, Fleet(broker, "alpha", "beta", port=proxy.port) as fleet:
        alpha, beta = fleet
        token = attach(beta, "w", seen_from=alpha)
        proxy.refuse()
        wait_until("the link is down", lambda: alpha.status().broker != "connected")
        cancelled = send(alpha, "w@beta", queue=True).msg_id
        scheduled = send(alpha, "w@beta", after_s=3_600).msg_id
        alpha.ok("backup", str(tmp_path / "alpha.db"))
        alpha.ok("cancel", cancelled)
        alpha.stop()
        assert short_id(scheduled) in alpha.ok("restore", str(tmp_path / "alpha.db")).text
        proxy.forward()
        alpha.up()
        assert waited(alpha, cancelled) == (UNKNOWN, "ledger-lost", [])
        later = send(alpha, "w@beta").msg_id
        assert take_ids(beta, token) == [later]
