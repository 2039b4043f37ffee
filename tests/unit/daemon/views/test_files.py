"""What people and agents are told about a message whose files are incomplete."""

from types import SimpleNamespace

import pytest

from fleettrio._util.sizes import format_progress, format_size
from fleettrio.config.settings import NotifySection
from fleettrio.daemon.views import reasons
from fleettrio.daemon.views.digest import waiting_by_sender
from fleettrio.daemon.views.files import hold_notes, stalled_transfers
from fleettrio.daemon.views.holds import with_hold
from fleettrio.daemon.views.messages import inbox_view
from fleettrio.wire import files as wire
from tests.support.core.files import FileWorld, is_chunk, some_bytes
from tests.support.core.views import view

DATA = some_bytes(4 * wire.CHUNK_BYTES)


@pytest.fixture
def world(tmp_path):
    """Return hosts that lose the last chunk of `DATA`."""
    world = FileWorld(tmp_path, notify_on=NotifySection().on)
    world.lose = lambda publish: is_chunk(publish, 3)
    return world


def send(world, to):
    alpha = world.hosts[0]
    msg_id = alpha.send(to, files=alpha.attach(DATA))
    world.settle()
    world.pass_time(1)
    return msg_id


def finish(world):
    world.lose = lambda _publish: False
    world.pass_time(65)


def test_recipient_sees_the_progress_until_the_files_are_complete(world):
    beta, msg_id = world.hosts[1], send(world, "lead@beta")

    def sentence():
        return inbox_view(beta.row(msg_id, "lead"), beta.gateway, beta.clock.wall).sentence

    assert "384 of 512 KiB" in sentence()
    finish(world)
    assert "KiB" not in sentence()


def test_sender_sees_the_progress_of_a_fetched_file_also_while_it_waits(world, monkeypatch):
    for module in ("receiving", "sending"):
        monkeypatch.setattr(f"fleettrio.core.files.{module}.PUSH_BYTES", 1024)
    monkeypatch.setattr("fleettrio.core.files.receiving.WINDOW_CHUNKS", 1)
    world.lose = lambda publish: is_chunk(publish, 1)
    alpha, msg_id = world.hosts[0], send(world, "lead@beta")
    shown = view(alpha, msg_id)
    assert "256 of 512 KiB" in shown.sentence
    assert with_hold(shown, alpha.sent(msg_id), alpha.gateway, alpha.clock.now).sentence == shown.sentence
    finish(world)
    assert "KiB" not in view(alpha, msg_id).sentence


def test_digest_and_nudge_count_a_message_only_once_its_files_are_complete(world):
    beta = world.hosts[1]

    def counts():
        nudged = beta.gateway.components.nudges.queued_counts(beta.gid("lead"), beta.clock.now)
        return waiting_by_sender(SimpleNamespace(gateway=beta.gateway), beta.gid("lead")), list(nudged)

    send(world, "lead@beta")
    assert counts() == ([], [])
    finish(world)
    assert counts() == ([("human@alpha", 1)],) * 2


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_operator_is_notified_only_once_the_files_are_complete(world, is_cancelled):
    alpha, beta, _ = world.hosts
    msg_id = send(world, "human@beta")
    assert beta.notified == []
    if is_cancelled:
        alpha.cancel(msg_id)
        world.settle()
    finish(world)
    assert [alert.about for alert in beta.notified] == ([] if is_cancelled else [(msg_id, beta.gid("human"))])


def test_every_failure_of_a_transfer_has_an_explanation():
    assert {wire.FILE_CORRUPT, wire.FILE_MISSING, wire.FILES_QUOTA, wire.FILES_UNROUTABLE} <= reasons.FAILED.keys()


def test_sizes_are_shown_in_the_largest_unit():
    sizes = (0, 1023, 1024, 1536, 40 * 2**20, 2**41)
    assert list(map(format_size, sizes)) == ["0 B", "1023 B", "1 KiB", "1.5 KiB", "40 MiB", "2048 GiB"]
    assert format_progress(2**19, 40 * 2**20) == "0.5 of 40 MiB"


def test_a_message_that_waits_for_files_is_explained_until_they_are_complete(world):
    beta, msg_id = world.hosts[1], send(world, "lead@beta")
    gateway, lead, an_hour_later = beta.gateway, beta.gid("lead"), beta.clock.wall + 3_600_000
    shown = inbox_view(beta.row(msg_id, "lead"), gateway, beta.clock.wall)
    (note,), (check,) = hold_notes(gateway, lead, None), stalled_transfers(gateway, an_hour_later)
    assert (shown.reason, "384 of 512 KiB" in shown.detail, shown.detail in note) == ("not-ready", True, True)
    assert (check.name, check.ok, shown.short in check.detail) == ("files alpha", False, True)
    assert hold_notes(gateway, lead, beta.gid("other")) == stalled_transfers(gateway, beta.clock.wall) == []
    finish(world)
    assert hold_notes(gateway, lead, None) == stalled_transfers(gateway, an_hour_later) == []
    assert not inbox_view(beta.row(msg_id, "lead"), gateway, beta.clock.wall).reason
