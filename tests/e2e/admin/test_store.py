"""A store that is restored, rolled back or damaged never delivers twice, never blocks an inbox, and is reported."""

import contextlib
import shutil
import sqlite3
from collections.abc import Iterator

import pytest

from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import Host
from fleettrio.testing.waiting import wait_until
from tests.faults.pair import Pair
from tests.support.e2e.calls import attach, outcome, send, take, take_ids
from tests.support.e2e.diagnoses import reasons
from tests.support.store_damage import zero_page

LARGE = b"large" * 12_000


@pytest.fixture
def pair(broker, room) -> Iterator[Pair]:
    with Fleet(broker, "alpha", "beta", env=room.env) as fleet:
        yield Pair(fleet, room)


@pytest.fixture
def solo() -> Iterator[Host]:
    with Fleet(None, "solo") as fleet:
        yield fleet["solo"]


@pytest.mark.parametrize("how", ["restore", "copy"])
def test_older_store_injects_nothing_twice_and_senders_are_told(pair: Pair, tmp_path, how) -> None:
    alpha, beta, file = pair.alpha, pair.beta, tmp_path / "backup.db"
    reader = attach(beta, "reader")
    wait_until("alpha lists reader", lambda: alpha.agent("reader@beta"))
    beta.ok("pause", "worker")
    remote, local = pair.send("first").short, send(beta, "worker", b"local").short
    kept = pair.send("kept", "reader@beta")
    pair.wait_outcome(kept.msg_id, "held")
    wait_until("beta has queued all three", lambda: beta.status().waiting == 3)
    if how == "restore":
        beta.ok("backup", str(file))
    beta.stop()
    if how == "copy":
        shutil.copy(beta.paths.store, file)

    beta.up()
    beta.ok("resume", "worker")
    wait_until("both are delivered", lambda: pair.turns_of(remote) and pair.turns_of(local))
    unread = pair.send("lost", "reader@beta")
    pair.wait_outcome(unread.msg_id, "held")
    beta.kill()
    if how == "restore":
        beta.ok("restore", str(file))
    else:
        for leftover in beta.paths.state_dir.glob("store.db-*"):
            leftover.unlink()
        shutil.copy(file, beta.paths.store)

    beta.up()
    beta.ok("resume", "worker")
    assert pair.wait_outcome(unread.msg_id, "unconfirmed").reason == "ledger-lost"
    assert outcome(beta, local) == ("unconfirmed", "ledger-lost")
    pair.wait_outcome(pair.send("new").msg_id, "injected")
    assert (pair.turns_of(remote), pair.turns_of(local)) == (1, 1)
    wait_until("the sender learns of the hold", lambda: outcome(alpha, kept.msg_id) == ("held", "restored"))
    assert take(beta, reader, 0) == []
    beta.ok("resume", "beta")
    assert [message.repeat for message in take(beta, reader, 0)] == [True]
    assert reasons(beta) == ([] if how == "restore" else ["rolled-back"])
    assert '"contradiction"' not in alpha.log
    beta.ok("doctor", "--fix", "store")
    beta.ok("status", "--check")


def test_message_that_fell_due_after_the_backup_is_not_sent_again(solo: Host, tmp_path) -> None:
    reader, an_hour_later = attach(solo, "reader"), {"FLEETTRIO_CLOCK_OFFSET_MS": "3600000"}
    solo.ok("send", "reader", "once", "--after", "30m")
    solo.ok("backup", str(tmp_path / "backup.db"))
    solo.stop()
    solo.up(an_hour_later)
    assert len(take(solo, reader)) == 1
    assert solo.cli("restore", str(tmp_path / "backup.db")).code == 3
    solo.stop()
    solo.ok("restore", str(tmp_path / "backup.db"))
    solo.up(an_hour_later)
    (warning,) = take(solo, None)
    assert (warning.intent, take(solo, reader, 0)) == ("warning", [])


def test_cancelled_messages_do_not_return_and_the_others_are_released(solo: Host, tmp_path) -> None:
    reader, an_hour_later = attach(solo, "reader"), {"FLEETTRIO_CLOCK_OFFSET_MS": "3600000"}
    cancelled = [send(solo, "reader", "cancelled", after_s=1_800).msg_id, send(solo, "reader", "unwanted").msg_id]
    scheduled, queued = send(solo, "reader", "scheduled", after_s=1_800).msg_id, send(solo, "reader", "queued").msg_id
    expiring = send(solo, "reader", "expiring", after_s=1_800, expires_s=60).msg_id
    solo.ok("backup", str(tmp_path / "backup.db"))
    for msg_id in cancelled:
        solo.ok("cancel", msg_id)
    solo.stop()
    assert "fleettrio resume @solo" in " ".join(solo.ok("restore", str(tmp_path / "backup.db")).text.split())
    solo.up()
    later = [send(solo, "reader", "new").msg_id, send(solo, "reader", "later", after_s=2_400).msg_id]
    solo.stop()

    solo.up(an_hour_later)
    solo.ok("resume", "reader")
    wait_until("the later one is sent", lambda: outcome(solo, later[1])[0] != "scheduled")
    assert take_ids(solo, reader) == later
    assert (outcome(solo, scheduled), outcome(solo, queued)) == (("scheduled", "restored"), ("held", "restored"))
    assert outcome(solo, expiring) == ("expired", "")
    for arguments in (["show", scheduled], ["show", queued], ["status"]):
        assert "fleettrio resume @solo" in " ".join(solo.cli(*arguments).text.split())

    for msg_id in cancelled:
        solo.cli("cancel", msg_id)
    assert [outcome(solo, msg_id) for msg_id in cancelled] == [("recalled", ""), ("unconfirmed", "offered")]
    solo.ok("resume", "solo")
    wait_until("the overdue one is sent", lambda: outcome(solo, scheduled)[0] != "scheduled")
    assert take_ids(solo, reader) == [queued, scheduled]


def test_backup_refuses_agents_and_existing_files(solo: Host, tmp_path) -> None:
    file = tmp_path / "notes.txt"
    file.write_text("mine")
    assert solo.cli("backup", str(tmp_path / "new.db"), token=attach(solo, "reader")).code != 0
    for arguments in ([file], [solo.paths.store, "--force"], [tmp_path / "missing" / "backup.db"]):
        assert solo.cli("backup", *map(str, arguments)).code == 3
    assert ([*tmp_path.iterdir()], file.read_text()) == ([file], "mine")
    solo.ok("backup", str(file), "--force")
    assert file.read_bytes().startswith(b"SQLite")


def test_damaged_message_fails_alone_for_a_pull_client(solo: Host) -> None:
    reader = attach(solo, "reader")
    damaged, *sound = (send(solo, "reader", body).short for body in (LARGE, b"two", b"three"))
    solo.stop()
    zero_page(solo.paths.store, b"large" * 1000)
    assert reasons(solo) == ["corrupt"]
    solo.up()
    (first,) = solo.ok("inbox", "--take", "--limit", "1", "--json", token=reader).json()["messages"]
    assert [first["short"], *(message.short for message in take(solo, reader, 0))] == sound
    assert outcome(solo, damaged) == ("failed", "damaged")
    assert solo.cli("status", "--check").code == 3
    assert solo.cli("doctor", "--fix", "store").code == 3
    solo.stop()
    solo.ok("doctor", "--fix", "store")
    solo.up()
    solo.ok("status", "--check")
    assert (reasons(solo), outcome(solo, sound[0])[0]) == ([], "drained")


def test_damaged_message_fails_alone_for_a_pane_and_its_sender_is_told(pair: Pair) -> None:
    pair.beta.ok("pause", "worker")
    damaged, sound = pair.send(LARGE.decode()), pair.send("sound")
    wait_until("beta has queued both", lambda: pair.beta.status().waiting == 2)
    pair.beta.stop()
    zero_page(pair.beta.paths.store, b"large" * 1000)
    pair.beta.up()
    pair.beta.ok("resume", "worker")
    assert pair.wait_outcome(damaged.msg_id, "failed").reason == "damaged"
    pair.wait_outcome(sound.msg_id, "injected")
    assert len(pair.worker.turns()) == 1


def test_old_messages_are_pruned_at_start_up(solo: Host) -> None:
    reader = attach(solo, "reader")
    for _ in range(8):
        send(solo, "reader", 4 * LARGE)
    take(solo, reader)
    solo.stop()
    before = solo.paths.store.stat().st_size
    solo.up({"FLEETTRIO_CLOCK_OFFSET_MS": str(60 * 86_400_000)})
    wait_until("the file shrinks", lambda: solo.paths.store.stat().st_size < before / 4)


def test_daemon_survives_a_write_error_while_pruning(solo: Host) -> None:
    reader = attach(solo, "reader")
    send(solo, "reader", LARGE)
    take(solo, reader)
    solo.stop()
    with contextlib.closing(sqlite3.connect(solo.paths.store)) as other_program:
        other_program.execute("BEGIN IMMEDIATE")
        solo.begin({"FLEETTRIO_CLOCK_OFFSET_MS": str(60 * 86_400_000)})
        wait_until("pruning fails", lambda: '"pruning failed"' in solo.log)
    wait_until("sends succeed again", lambda: solo.cli("send", "reader", "new").code == 0)
