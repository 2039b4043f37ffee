"""Files outlive restarts and a change of fleet, and a restored host fetches them again or reports them missing."""

import shutil

import pytest

from fleettrio.client.connection import CallFailed
from fleettrio.core.model.topology import MSG, InboxQueue, inbox_name, inbox_queue
from fleettrio.errors import FAILED
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.broker_admin import queue_exists, replace_queue
from tests.support.e2e.calls import attach, call, failing_checks, outcome, take, wait_state
from tests.support.e2e.files import MIB, chunk_gid, digest_of, send_file, take_digests, wait_arrived
from tests.support.e2e.joining import join

HOUR_MS = 3_600_000


def crash(*hosts, env=None):
    for host in hosts:
        host.kill()
    for host in hosts:
        host.up(env)


def restore_without_files(host, backup):
    """Restore a host from a new backup, as after the loss of its disk."""
    host.ok("backup", str(backup))
    host.stop()
    shutil.rmtree(host.paths.files_dir)
    host.ok("restore", str(backup))


def test_pool_task_keeps_its_file(fleet):
    alpha, beta = fleet.hosts.values()
    token = attach(beta, "member", role="worker", seen_from=alpha)
    beta.stop()
    wait_until("beta is offline", lambda: {one.host: one.status for one in alpha.status().fleet.hosts}["beta"] != "up")
    msg_id, digest = send_file(alpha, "role:worker", MIB, any=True)
    assert outcome(alpha, msg_id)[0] == "queued"
    crash(alpha, beta)
    assert take_digests(beta, token) == [(msg_id, digest)]


def test_scheduled_send_keeps_its_file_for_longer_than_an_unused_upload(broker):
    with Fleet(broker, "alpha", "beta") as fleet:
        alpha, beta = fleet.hosts.values()
        token = attach(beta, "reader", seen_from=alpha)
        _, digest = send_file(alpha, "reader@beta", MIB, after_s=48 * 3600)
        for hours in (47, 48):
            crash(alpha, beta, env={"FLEETTRIO_CLOCK_OFFSET_MS": str(hours * HOUR_MS)})
        assert [found for _, found in take_digests(beta, token)] == [digest]


def test_restored_recipient_fetches_the_file_again(fleet, tmp_path):
    alpha, beta = fleet.hosts.values()
    token = attach(beta, "restored", seen_from=alpha)
    read, _ = send_file(alpha, "restored@beta", MIB)
    take(beta, token)
    msg_id, digest = send_file(alpha, "restored@beta", MIB)
    wait_arrived(beta, msg_id, MIB)
    restore_without_files(beta, tmp_path / "backup.db")
    crash(alpha, beta)
    beta.ok("resume", "beta")
    assert take_digests(beta, token) == [(msg_id, digest)]
    with pytest.raises(CallFailed) as caught:
        digest_of(beta, read, token)
    assert caught.value.reason == "not-kept"


def test_restored_sender_fails_the_message(fleet, tmp_path):
    alpha, beta = fleet.hosts.values()
    token = attach(beta, "patient", seen_from=alpha)
    beta.stop()
    msg_id, _ = send_file(alpha, "patient@beta", 17 * MIB)
    restore_without_files(alpha, tmp_path / "backup.db")
    crash(alpha, beta)
    assert wait_state(alpha, msg_id, "failed").reason == "file-missing"
    assert take(beta, token, 0) == []


def test_local_message_is_not_delivered_without_its_file(tmp_path):
    with Fleet(None, "solo") as fleet:
        host = fleet["solo"]
        token = attach(host, "reader")
        restored, _ = send_file(host, "reader", MIB)
        restore_without_files(host, tmp_path / "backup.db")
        host.up()
        host.ok("resume", "solo")
        wait_state(host, restored, "unconfirmed")  # it may have been delivered after the backup
        msg_id, _ = send_file(host, "reader", MIB)
        host.stop()
        shutil.rmtree(host.paths.files_dir)
        host.up()
        assert wait_state(host, msg_id, "failed").reason == "file-missing"
        assert take(host, token, 0) == []


def test_files_follow_a_host_into_a_fleet(broker):
    with Fleet(broker, "desk", later=["laptop"]) as fleet:
        desk, host = fleet["desk"], fleet["laptop"]
        host.name = "before"
        host.configure()
        host.up()
        token = attach(host, "reader")
        local = send_file(host, "reader", MIB)
        join(fleet, host, "laptop")
        assert take_digests(host, token) == [local]
        wait_until("desk lists the reader", lambda: desk.agent("reader@laptop"))
        remote = send_file(desk, "reader@laptop", MIB)
        assert take_digests(host, token) == [remote]


def test_queue_for_chunks_is_neither_an_agent_nor_an_orphan(fleet):
    alpha, beta = fleet.hosts.values()
    wait_arrived(beta, send_file(alpha, "human@beta", MIB)[0], MIB)
    assert call(beta, "prune", take=True).orphans == []
    assert queue_exists(fleet, inbox_name("beta", chunk_gid(beta)))
    assert chunk_gid(beta) not in [agent.gid for host in (alpha, beta) for agent in host.status().fleet.agents]
    assert [check for check in failing_checks(beta) if check.name.startswith("inbox")] == []


def test_doctor_and_broker_check_report_an_unusable_queue_for_chunks(fleet):
    beta = fleet["beta"]
    queue, _ = inbox_queue("beta", InboxQueue(gid := chunk_gid(beta)))
    beta.stop()
    replace_queue(fleet, queue.name, {"x-max-length": 5}, (MSG, gid))
    beta.up()
    wait_until("doctor reports it", lambda: "inbox attachments" in [check.name for check in failing_checks(beta)])
    checked = beta.cli("broker", "check", "--json")
    assert (checked.code, queue.name in [look["name"] for look in checked.json()["looks"]]) == (FAILED, True)
    beta.stop()
    replace_queue(fleet, queue.name, queue.arguments, (MSG, gid))
    beta.up()
