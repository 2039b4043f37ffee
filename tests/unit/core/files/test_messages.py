"""How files affect replies, pool tasks and local messages."""

import shutil

import pytest

from fleettrio.config.settings import FilesSection
from fleettrio.core.model import actions as do
from fleettrio.core.model.requests import CallEnded
from fleettrio.wire.envelope import Kind
from fleettrio.wire.files import CHUNK_BYTES
from tests.support.core.files import FileWorld, content_of, is_chunk, some_bytes

DATA = some_bytes(CHUNK_BYTES + 1)


@pytest.fixture
def world(tmp_path):
    return FileWorld(tmp_path)


def test_a_message_cannot_be_answered_before_its_files_have_arrived(world):
    alpha, beta, _ = world.hosts
    world.lose_kind(Kind.CHUNK)
    msg_id = alpha.send("lead@beta", files=alpha.attach(DATA))
    world.settle()
    beta.reply(msg_id, "lead")
    assert [action.reason for action in beta.last] == ["files-pending"]


def test_a_fetched_message_can_be_answered_while_its_files_are_checked_again(world):
    alpha, beta, _ = world.hosts
    msg_id = alpha.send("lead@beta", files=alpha.attach(DATA))
    world.settle()
    beta.pull("lead")
    beta.run(CallEnded(None, "s", gone=True))
    beta.gateway.components.files.receiver.start(world.clock.now)  # as after a restart, before the disk has answered
    reply = beta.reply(msg_id, "lead")
    world.settle()
    assert alpha.sent(msg_id).answered_by == reply


def test_a_reply_whose_files_fail_ends_the_wait_for_it(world):
    alpha, beta, _ = world.hosts
    task = alpha.send("lead@beta", sender="lead")
    world.settle()
    beta.drain("lead")
    world.settle()
    call, alpha.blobs.limits = alpha.await_answer(task, "lead"), FilesSection(message_bytes=1)
    beta.reply(task, "lead", files=beta.attach(DATA))
    world.settle()
    (row,) = alpha.results[call].rows
    assert (row.answer, row.reason, row.detail) == ("ended", "reply-failed", "files-quota")
    again = beta.reply(task, "lead")
    world.settle()
    assert (alpha.sent(task).answered_by, alpha.sent(task).reason) == (again, "")


def test_a_late_discard_spares_the_files_of_a_newer_message(world):
    alpha, beta, _ = world.hosts
    world.lose = lambda publish: is_chunk(publish, 1)
    msg_id = alpha.send("lead@beta", files=alpha.attach(DATA))
    world.settle()
    beta.perform([do.DiscardFiles("alpha", [content_of(DATA)])])
    beta.receive(*world.lost)
    assert beta.drain("lead") == [msg_id]


def test_a_local_message_fails_if_its_files_were_lost(world):
    alpha, _, _ = world.hosts
    msg_id = alpha.send("lead@alpha", files=alpha.attach(DATA))
    shutil.rmtree(alpha.folder / "sent")
    alpha.start()
    assert alpha.sent_state(msg_id) == "failed(file-missing)"
