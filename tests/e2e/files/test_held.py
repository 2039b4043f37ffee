"""A message is invisible until its files are complete, and one that ends earlier leaves no partial file."""

import os
import secrets

import pytest

from fleettrio.client.connection import CallFailed
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.broker_admin import NO_RESTORES
from tests.support.e2e.calls import attach, call, send, take, take_ids, wait_state
from tests.support.e2e.files import (
    MIB,
    HeldChunks,
    digest_of,
    received_size,
    send_file,
    take_digests,
    transferred,
    upload,
    wait_arrived,
)
from tests.support.e2e.hooked_agent import HookedAgent

PUSHED, FETCHED = MIB, 17 * MIB
SIZES = pytest.mark.parametrize("size", [PUSHED, FETCHED], ids=["pushed", "fetched"])
INBOX_LIMIT = 3


@pytest.fixture(scope="module")
def fleet(broker, room):
    """alpha sends and beta receives."""
    env = {**room.env, **NO_RESTORES, "FLEETTRIO_LIMITS_INBOX_MESSAGES": str(INBOX_LIMIT)}
    with Fleet(broker, "alpha", "beta", "gamma", env=env) as fleet:
        yield fleet


@pytest.fixture
def reader(fleet):
    """Return the address and token of a new pull agent on beta."""
    name = f"reader-{secrets.token_hex(3)}"
    return f"{name}@beta", attach(fleet["beta"], name, seen_from=fleet["alpha"])


def test_poll_sees_neither_the_message_nor_its_senders_next_one(fleet, reader):
    (alpha, beta, gamma), (address, token) = fleet.hosts.values(), reader
    with HeldChunks(fleet, beta):
        first, digest = send_file(alpha, address, PUSHED)
        second = send(alpha, address, "about that file").msg_id
        wait_arrived(beta, second)
        unrelated = send(gamma, address).msg_id
        assert take_ids(beta, token) == [unrelated]
        assert take(beta, token, 0) == []
        assert call(beta, "files", id=first).is_transferring
        with pytest.raises(CallFailed) as caught:
            digest_of(beta, first, token)
        assert caught.value.reason == "files-pending"
    assert take_ids(beta, token, 2) == [first, second]
    assert digest_of(beta, first, token) == digest


def test_neither_a_hook_nor_the_terminal_delivers_the_message(fleet, room):
    alpha, beta = fleet["alpha"], fleet["beta"]
    agent = HookedAgent.start(room, beta, "hooked", reply="manual")
    wait_until("alpha lists the agent", lambda: alpha.agent("hooked@beta"))
    with HeldChunks(fleet, beta) as chunks:
        msg_id, _ = send_file(alpha, "hooked@beta", PUSHED)
        chunks.release(1)
        wait_arrived(beta, msg_id, 1)
        agent.type("anything new?")
        wait_until("the turn has ended", lambda: agent.hooks("Stop"))
        agent.wait_status("idle")
        assert (agent.saw("see the file"), agent.turns()) == ([], ["anything new?"])
    assert len(agent.wait_saw("see the file")) == 1
    assert transferred(beta, msg_id) == PUSHED


def test_wait_for_a_reply_includes_its_files(fleet, reader):
    alpha, beta, (_, token) = fleet["alpha"], fleet["beta"], reader
    worker = attach(alpha, "worker", seen_from=beta)
    task = send(beta, "worker@alpha", token=token, wants_reply=True).msg_id
    assert take_ids(alpha, worker) == [task]
    with HeldChunks(fleet, beta) as chunks:
        files = upload(alpha, os.urandom(PUSHED), token=worker)
        reply = call(alpha, "reply", worker, re=task, body=b"done", files=files).messages[0]
        chunks.release(1)
        wait_arrived(beta, reply.msg_id, 1)
        waited = call(beta, "wait", token, ids=[task], limit_s=1.0)
        assert (waited.done, waited.answers) == (False, [])
        command = beta.popen("wait", task, "--json", token=token)
    out, err = command.communicate(timeout=90)
    assert (command.returncode, reply.msg_id.encode() in out) == (0, True), err
    assert digest_of(beta, reply.msg_id, token) == reply.files[0].sha256


@pytest.mark.release_variants
@SIZES
def test_full_inbox_does_not_stall_files(fleet, reader, size):
    alpha, beta, (address, token) = fleet["alpha"], fleet["beta"], reader
    with HeldChunks(fleet, beta):
        first, _ = send_file(alpha, address, size)
        later = [send(alpha, address, f"message {number}").msg_id for number in range(INBOX_LIMIT + 2)]
        wait_arrived(beta, later[INBOX_LIMIT - 2])
    wait_arrived(beta, first, size)
    assert take_ids(beta, token, 1 + len(later)) == [first, *later]


def wait_drained(fleet, reader, sender):
    """Wait until the chunks that were on their way have reached beta. Return the size of the file that shows it."""
    size = 16  # a shorter file may equal an earlier one, which is stored only once
    sent = send_file(sender, reader[0], size)
    assert take_digests(fleet["beta"], reader[1]) == [sent]
    return size


@SIZES
def test_cancel_removes_the_partial_file_and_releases_the_next_message(fleet, reader, size):
    alpha, beta, (address, token) = fleet["alpha"], fleet["beta"], reader
    before = received_size(beta)
    with HeldChunks(fleet, beta) as chunks:
        msg_id, _ = send_file(alpha, address, size)
        behind = send(alpha, address).msg_id
        chunks.release(1)
        wait_arrived(beta, msg_id, 1)
        assert received_size(beta) > before
        call(alpha, "cancel", id=msg_id)
        wait_state(alpha, msg_id, "recalled")
        assert take_ids(beta, token) == [behind]
    before += wait_drained(fleet, reader, alpha)
    assert received_size(beta) == before


@pytest.mark.release
@SIZES
def test_expiry_removes_the_partial_file(fleet, reader, size):
    alpha, beta = fleet["alpha"], fleet["beta"]
    before = received_size(beta)
    with HeldChunks(fleet, beta) as chunks:
        msg_id, _ = send_file(alpha, reader[0], size, expires_s=8)
        chunks.release(1)
        wait_state(alpha, msg_id, "expired")
        wait_state(beta, msg_id, "expired")
    before += wait_drained(fleet, reader, alpha)
    assert received_size(beta) == before


@pytest.mark.release
def test_revocation_removes_the_partial_file(broker):
    with Fleet(broker, "alpha", "beta", "gamma", env=NO_RESTORES) as fleet:
        alpha, beta, gamma = fleet
        reader = "reader@beta", attach(beta, "reader")
        before = received_size(beta)
        with HeldChunks(fleet, beta) as chunks:
            msg_id, _ = send_file(gamma, reader[0], FETCHED)
            chunks.release(1)
            wait_arrived(beta, msg_id, 1)
            alpha.ok("host", "revoke", "gamma", "--yes")
            wait_state(beta, msg_id, "failed")
        before += wait_drained(fleet, reader, alpha)
        assert received_size(beta) == before
