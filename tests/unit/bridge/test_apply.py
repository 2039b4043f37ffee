import errno
import itertools
import json
import os
import shutil
import time

import pytest

from fleettrio._util import files as file_tools
from fleettrio.bridge import quarantine, retention
from fleettrio.bridge.apply import apply, confirm, unconfirmed
from fleettrio.bridge.envelope import parse
from fleettrio.bridge.retention import RETENTION_S, prune
from tests.support.bridge import Host, pair
from tests.support.patching import patch_in_module, patch_in_thread


def results(host, *envelopes):
    outcomes = apply(host.bridge, [("item", data) for data in envelopes])
    return [getattr(each, "reason", "") or ("replayed" if each.receipt.replayed else "committed") for each in outcomes]


@pytest.mark.parametrize("consumer", ["idle", "drains", "deletes"])
def test_replay_and_conflict_deliver_nothing(home, consumer):
    near, far = pair(home)
    assert results(far, near.envelope(id="a")) == ["committed"]
    if consumer == "drains":
        far.json("drain", "claude")
    elif consumer == "deletes":
        shutil.rmtree(far.root.inbox("claude"))
    assert results(far, near.envelope(b"other", id="a")) == ["conflict"]
    assert results(far, near.envelope(id="a")) == results(far, near.envelope(id="a", wire=1)) == ["replayed"]
    assert far.bodies() == ([b"hello\n"] if consumer == "idle" else [])


def test_duplicates_within_a_batch(home):
    near, far = pair(home)
    batch = [near.envelope(id="a"), near.envelope(id="a", wire=1), near.envelope(b"x", id="a"), near.envelope(id="a")]
    assert results(far, *batch, near.envelope(b"next")) == [
        "committed",
        "replayed",
        "conflict",
        "replayed",
        "committed",
    ]
    assert far.bodies() == [b"hello\n", b"next\n"]


@pytest.mark.parametrize("drained", [False, True])
def test_maildir_file_without_a_record_is_not_replaced(home, drained):
    near, far = pair(home)
    results(far, near.envelope(id="a"))
    shutil.rmtree(far.root.bridge / "seen")
    if drained:
        far.json("drain", "claude")
    assert results(far, near.envelope(b"other", id="a"), near.envelope(id="a")) == ["conflict", "replayed"]
    assert far.bodies() == ([] if drained else [b"hello\n"])


@pytest.mark.parametrize("chosen", ["xfer-probe-" + "0" * 32, "_", "a" * 128, "b-xfer-" + "0" * 32], ids=len)
def test_chosen_transfer_id_is_acknowledged_but_names_no_file(home, chosen):
    near, far = pair(home)
    envelope = near.envelope(id="a", wire=1, transfer_id=chosen)
    [applied] = apply(far.bridge, [("item", envelope)])
    assert applied.receipt.transfer_id == chosen
    assert unconfirmed(far.bridge, "claude") == [applied]
    confirm(far.root, applied)
    assert far.json("status")["uncertain"] == []
    assert far.json("drain", "claude")["source_host"] == "near"  # never `near-b`
    replays = [envelope, near.envelope(id="a", wire=1, transfer_id="other"), near.envelope(id="a")]
    assert results(far, *replays) == ["replayed"] * 3
    assert results(far, near.envelope(b"other", id="a", wire=1, transfer_id=chosen)) == ["conflict"]
    assert far.bodies() == []


def test_message_that_amq_committed_under_a_chosen_id_is_a_replay(home):
    near, far = pair(home)
    envelope = near.envelope(wire=1, transfer_id="probe")
    (far.root.inbox("claude") / "cur/xfer-near-probe.md").write_bytes(parse(envelope).payload)
    assert (results(far, envelope), far.bodies()) == (["replayed"], [])


def test_transfer_is_uncertain_until_confirmed(home):
    near, far = pair(home)
    [applied] = apply(far.bridge, [("item", near.envelope())])
    assert far.json("status")["uncertain"] == [f"xfer-near-{applied.receipt.transfer_id}"]
    confirm(far.root, applied)
    assert far.json("status")["uncertain"] == []
    stored = json.loads(far.root.receipt(applied.receipt.transfer_id, "destination_maildir_committed").read_bytes())
    assert os.stat(stored["committed_path"]).st_mode & 0o777 == 0o600


def test_unauthorised_envelopes_are_refused(home):
    near, far = pair(home)
    impostor, stranger = Host(home / "other", "near"), Host(home, "stranger")
    for host in (impostor, stranger):
        host.json("init", "--host", host.name)
    cases = {
        "signature": impostor.envelope(),
        "host-not-allowed": stranger.envelope(),
        "wrong-host": near.envelope(destination="third/claude"),
        "handle-not-allowed": near.envelope(destination="far/codex"),
        "committed": near.envelope(),
    }
    assert results(far, *cases.values()) == list(cases)
    assert len(far.bodies()) == 1


@pytest.mark.parametrize(
    "spoil",
    [
        os.unlink,
        lambda key: key.chmod(0o644),
        lambda key: key.write_text("x"),
        lambda key: key.symlink_to(key.rename(key.with_name(".moved"))),
    ],
)
def test_trusted_key_is_read_for_every_envelope(home, spoil):
    near, far = pair(home)

    def items():
        yield "before", near.envelope()
        spoil(far.root.trusted / "near")
        yield "after", near.envelope()

    assert apply(far.bridge, items())[1].reason == "untrusted"
    assert len(far.bodies()) == 1


def test_full_disk_at_each_write_ends_with_one_delivery(home, monkeypatch):
    near, template = pair(home)
    (template.root.drop / "a.json").write_bytes(near.envelope())

    def failing(name, calls, room):
        function = getattr(os, name)

        def call(*args):
            if (name != "open" or args[1] & os.O_CREAT) and next(calls) >= room:
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
            return function(*args)

        return call

    early = set()
    for room in range(100):
        far, calls = Host(home / str(room), "far"), itertools.count()
        shutil.copytree(template.home, far.home)
        with monkeypatch.context() as patch:
            for name in ("open", "mkdir", "fsync", "link", "rename"):
                patch_in_thread(patch, os, name, failing(name, calls, room))
            code = far("apply-file").code
        if code == 0:
            break
        early.add(drained := len(far("drain", "claude", "--json").out.splitlines()))
        assert len(far.json("apply-file")["applied"]) == 1
        assert (code, drained + len(far.bodies()), far.json("status")["uncertain"]) == (3, 1, []), room
    assert (code, early) == (0, {0, 1})


@pytest.mark.parametrize("limit", ["MAX_ITEMS", "MAX_BYTES"])
def test_full_quarantine_loses_nothing(home, monkeypatch, limit):
    near, far = pair(home)
    for number in range(4):
        size = (far.root.drop / f"{number}.json").write_bytes(near.envelope())
    monkeypatch.setattr(quarantine, limit, 2 if limit == "MAX_ITEMS" else 2 * size)
    far.json("trust", "remove", "near")
    assert [each["quarantined"] for each in far.json("apply-file", code=3)["refused"]] == [True, True, False, False]
    assert len(far.json("apply-file", "--retry", code=3)["refused"]) == 4
    assert [each["reason"] for each in far.json("status")["quarantine"]] == ["host-not-allowed"] * 2
    far.json("trust", "add", near.line)
    far.json("apply-file", "--retry")
    assert (len(far.bodies()), os.listdir(far.root.quarantine), os.listdir(far.root.drop)) == (4, [], [])


@pytest.mark.parametrize(("age", "kept"), [(RETENTION_S - 3600, 1), (RETENTION_S + 3600, 0)])
def test_pruning_keeps_seen_records_and_unsent_messages(home, monkeypatch, age, kept):
    near, far = pair(home)
    results(far, envelope := near.envelope(), b"junk")
    far.json("drain", "claude")
    unsent, later = far.spool(), time.time() + age
    with monkeypatch.context() as patch:
        for module in (file_tools, retention):
            patch_in_module(patch, module, time, time=lambda: later)
        prune(far.root)
    shutil.rmtree(far.root.inbox("claude"))
    assert len(os.listdir(far.root.receipts)) == len(quarantine.files(far.root)) == kept
    assert results(far, envelope) == ["replayed"]
    assert unsent.exists()


def test_transfer_is_synced_before_it_is_seen_and_not_acknowledged_before_it_is_committed(home, monkeypatch):
    class Crash(Exception):
        pass

    def crash(step):
        if step == "bridge-staged":
            raise Crash

    near, far = pair(home)
    synced, items = set(), [("item", near.envelope()) for _ in range(3)]
    with monkeypatch.context() as patch:
        patch_in_module(patch, file_tools, os, fsync=lambda handle: synced.add(os.fstat(handle).st_ino))
        patch.setattr("fleettrio.bridge.apply.failpoint", crash)
        with pytest.raises(Crash):
            apply(far.bridge, items)
    files = [*far.root.staged.iterdir(), *far.root.uncertain.iterdir()]
    assert [file.stat().st_ino in synced for file in files] == [True] * 6
    assert unconfirmed(far.bridge, "claude") == []
    assert set(apply(far.bridge, items)) == set(unconfirmed(far.bridge, "claude"))
