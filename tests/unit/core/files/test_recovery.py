"""Transfers continue after losses and disk errors, whatever else happens meanwhile."""

import errno

import pytest

from fleettrio.core.model import events as ev
from fleettrio.daemon.store.files import blobs
from fleettrio.wire.envelope import Kind
from tests.support.core.files import FileWorld


@pytest.fixture
def world(tmp_path):
    return FileWorld(tmp_path)


def send(world, *files, to="lead@beta"):
    alpha = world.hosts[0]
    msg_id = alpha.send(to, files=alpha.attach(*files))
    world.settle()
    return msg_id


def test_later_files_do_not_postpone_the_request_for_a_lost_chunk(world):
    world.lose_kind(Kind.CHUNK)
    msg_id = send(world, b"lost")
    world.pass_time(5)
    world.lose_kind()
    for number in range(7):
        send(world, bytes([number]), to="other@beta")
        world.pass_time(10)
    assert world.hosts[1].drain("lead") == [msg_id]


def test_an_empty_file_arrives_although_the_disk_is_full(world, monkeypatch):
    def fail(*_):
        raise OSError(errno.ENOSPC, "full")

    monkeypatch.setattr(blobs, "write_chunks", fail)
    msg_id, beta = send(world, b""), world.hosts[1]
    assert beta.drain("lead") == [msg_id]
    assert beta.file("alpha", b"") == b""


def test_recovery_of_the_store_does_not_queue_an_offered_message_again(world):
    msg_id, beta = send(world, b"x"), world.hosts[1]
    offered = beta.pull("lead")
    beta.store_broken = True
    beta.confirm(offered.cursor)
    beta.store_broken = False
    beta.run(ev.StoreRecovered())
    assert beta.state(msg_id, "lead") == "offered"
    assert beta.pull("lead", session="other").keys == ()
