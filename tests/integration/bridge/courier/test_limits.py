"""The courier against a rendezvous that is busy, or at a destination's quota."""

import time

import pytest

from fleettrio.bridge.courier import loop
from fleettrio.bridge.courier.transfer import connect
from fleettrio.bridge.throttled_log import ThrottledLog
from fleettrio.errors import FAILED, USAGE
from fleettrio.testing.rendezvous import RendezvousProcess
from fleettrio.testing.waiting import wait_until
from tests.support.patching import patch_in_module
from tests.support.rendezvous import SMALL_STORE, rendezvous_with, response


@pytest.fixture
def server(tmp_path):
    with RendezvousProcess(tmp_path / "rendezvous", program=rendezvous_with(SMALL_STORE)) as server:
        yield server
    assert "Traceback" not in server.log.read_text()


def fill(near):
    """Spool three messages that use up the quota of `far/codex`, and return their paths."""
    return [near.spool(b"x" * 180_000, destination="far/codex") for _ in range(3)]


def ids(receipts):
    return [each["source_message_id"] for each in receipts]


def test_destination_at_its_quota_delays_no_other_and_keeps_its_order(hosts):
    near, far = hosts
    stored = fill(near)
    held = [near.spool(destination="far/codex") for _ in range(25)]
    other = near.spool()
    result = near.json("push", code=FAILED)
    assert ids(result["pushed"]) == [path.stem for path in (*stored, other)]
    assert [(each["item"], each["reason"]) for each in result["refused"]] == [("far/codex", "quota")]
    far.json("poll")
    assert far.bodies() == [b"hello\n"]

    far.json("init", "--agents", "codex")
    far.json("poll")
    assert ids(near.json("push")["pushed"]) == [path.stem for path in held]


def test_run_retries_a_destination_at_its_quota_later_and_in_order(hosts, monkeypatch, request):
    def turn_until_sent(path):
        wait_until("the push", lambda: (pusher.turn(), not path.exists())[1])

    near, far = hosts
    fill(near)
    held = near.spool(destination="far/codex")
    request.addfinalizer((client := connect(near.bridge)).close)
    monkeypatch.setattr(loop, "_RETRY_QUOTA_S", 300)
    pusher = loop._Pusher(near.bridge, client, ThrottledLog("test"))
    turn_until_sent(near.spool())
    far.json("purge", "far/codex", "--yes")
    later = near.spool(destination="far/codex")
    turn_until_sent(near.spool())
    assert (held.exists(), later.exists()) == (True, True)

    patch_in_module(monkeypatch, loop, time, monotonic=lambda: time.monotonic() + 300)
    turn_until_sent(later)
    assert not held.exists()


def test_purge_needs_consent_and_senders_can_repeat_what_it_deleted(hosts):
    near, far = hosts
    fill(near)
    near.spool()
    near.json("push")
    assert [near("purge", *arguments).code for arguments in (["far/codex"], ["far", "--yes"])] == [USAGE, USAGE]
    assert near.json("purge", "far/codex", "--yes") == {"deleted": 3}
    far.json("init", "--agents", "codex")
    far.json("poll")
    assert (len(far.bodies()), len(far.bodies("codex"))) == (1, 0)
    near.json("push", "--again", code=0)
    far.json("poll")
    assert (len(far.bodies()), len(far.bodies("codex"))) == (1, 3)


def test_run_outlasts_a_busy_rendezvous(hosts, network, run):
    near, _ = hosts
    path = near.spool()
    network.respond = lambda _: [response(b"", 503)]
    courier = run(near)
    wait_until("the warning", lambda: "busy" in courier.reasons())
    network.respond = network.forward
    wait_until("the push", lambda: not path.exists())
