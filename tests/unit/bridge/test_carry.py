import errno
import os
import re
from pathlib import Path

import pytest

from fleettrio.bridge.outgoing import outgoing, record_accepted
from tests.support.bridge import pair
from tests.support.patching import patch_in_thread


def reasons(result):
    return {Path(each["item"]).stem: each["reason"] for each in result["refused"]}


def applied_ids(result):
    return [each["receipt"]["source_message_id"] for each in result["applied"]]


def test_bad_files_do_not_block_the_next(home):
    near, far = pair(home)
    drop, good = far.root.drop, near.envelope()
    files = {
        "forged": (good.replace(b"p2p/", b"p3p/"), "signature"),
        "altered": (good.replace(b'"LS0t', b'"MS0t'), "digest"),
        "future": (good.replace(b":2,", b":3,"), "version"),
        "cut": (good[:300], "truncated"),
        "twice": (good + good, "malformed"),
        "nested": (b"[" * 1_000_000, "malformed"),
        "nested-field": (b'{"payload":' + b"[" * 1_000_000, "malformed"),
        "huge": (b"", "too-large"),
    }
    for name, (data, _) in files.items():
        (drop / name).write_bytes(data)
    os.truncate(drop / "huge", 2**32)
    (home / "target").write_bytes(near.envelope(b"linked"))
    (drop / "link").symlink_to(home / "target")
    (drop / "folder").mkdir()
    os.mkfifo(drop / "fifo")
    (drop / "valid").write_bytes(good)
    expected = {name: reason for name, (_, reason) in files.items()}
    assert reasons(far.json("apply-file", code=3)) == expected | dict.fromkeys(("link", "folder", "fifo"), "not-a-file")
    assert far.bodies() == [b"hello\n"]
    assert sorted(os.listdir(drop)) == ["cut", "fifo", "folder", "huge", "link"]


def test_untrusted_text_is_escaped(home):
    _, far = pair(home)
    (far.root.drop / "\x1b[2J").write_bytes(b'{"\\u001b[2J":1}')
    refused, status = far("apply-file"), far("status")
    assert (refused.code, status.code) == (3, 0)
    assert "\x1b" not in refused.text + refused.err + status.text
    assert reasons(far.json("apply-file", home / "\udcff", code=3)) == {"\\udcff": "unreadable"}


def test_file_being_copied_stays_until_complete_or_abandoned(home):
    near, far = pair(home)
    data = near.envelope()
    (far.root.drop / "abandoned").write_bytes(data[:100])
    os.utime(far.root.drop / "abandoned", (0, 0))
    with (far.root.drop / "growing").open("wb", buffering=0) as file:
        file.write(data[:200])
        assert [each["quarantined"] for each in far.json("apply-file", code=3)["refused"]] == [True, False]
        file.write(data[200:])
    assert len(far.json("apply-file")["applied"]) == 1


def test_files_are_applied_in_id_order(home):
    near, far = pair(home)
    for name, message_id in zip("abc", "312", strict=True):
        (far.root.drop / name).write_bytes(near.envelope(id=message_id))
    assert applied_ids(far.json("apply-file")) == ["1", "2", "3"]


def test_one_drive_carries_both_directions_and_is_only_read(home):
    near, far = pair(home)
    stick = home / "NO NAME"
    for message_id in ("10:00*?", "10:00?*", "A" * 200):
        near.spool(id=message_id)
    far.spool(destination="near/claude")
    names = near.json("export", "far", "--out", stick)["exported"]
    far.json("export", "near", "--out", stick)
    assert all(re.fullmatch(r"[\w.-]{1,255}", name) for name in names)
    (stick / f"._{names[0]}").write_bytes(b"\0\5\26\7")
    (stick / "System Volume Information").mkdir()
    before = sorted(os.listdir(stick))
    assert len(far.json("apply-file", "--file", stick / names[0])["applied"]) == 1
    assert (far.json("apply-file", stick)["skipped"], near.json("apply-file", stick)["skipped"]) == (1, 3)
    assert (len(far.bodies()), len(near.bodies()), sorted(os.listdir(stick))) == (3, 1, before)


def test_missing_file_is_an_error_even_in_drop(home):
    _, far = pair(home)
    assert reasons(far.json("apply-file", "--file", far.root.drop / "typo", code=3)) == {"typo": "unreadable"}


def test_allow_source_host_replaces_the_peers_but_grants_no_trust(home):
    near, far = pair(home)
    (home / "a").write_bytes(near.envelope())
    command = ("apply-file", home / "a", "--allow-source-host")
    assert reasons(far.json(*command, "third", code=3)) == {"a": "host-not-allowed"}
    assert len(far.json(*command, "third,near")["applied"]) == 1
    far.json("trust", "remove", "near")
    assert reasons(far.json(*command, "near", code=3)) == {"a": "untrusted"}


def test_again_repeats_sent_messages_but_not_expired_parcels(home):
    near, far = pair(home)
    near.spool(id="1")
    near.spool(sender="fleettrio", destination="far/fleettrio", context={"expires_at": 1})
    assert [len(near.json("export", "far", "--out", home / "lost")["exported"]) for _ in range(2)] == [1, 0]
    near.spool(id="2")
    near.json("export", "far", "--out", far.root.drop, "--again")
    assert applied_ids(far.json("apply-file")) == ["1", "2"]
    assert sorted(os.listdir(near.root.outbox("bot") / "sent")) == ["1.dest", "1.md", "2.dest", "2.md"]
    assert near.json("status")["receipts"]["transport_accepted"] == 0


def test_bad_spool_files_stay_and_do_not_block_the_others(home):
    near, _ = pair(home)
    near.spool(id="a").write_text("junk")
    near.spool(id="b").with_suffix(".dest").unlink()
    near.spool(id="c", destination="far/../x")
    near.spool(id="d", destination="far/fleettrio")
    near.spool(id="e", thread="é")
    near.spool(id="f", destination="third/claude")
    near.spool(id="g")
    result = near.json("export", "far", "--out", home / "out", code=3)
    assert reasons(result) == dict.fromkeys("acde", "malformed") | {"b": "unreadable"}
    assert len(result["exported"]) == 1
    assert near.json("status")["waiting"] == {"far": 4, "third": 1, "?": 1}


@pytest.mark.parametrize("function", ["fsync", "replace"])
def test_failed_export_keeps_the_message(home, monkeypatch, function):
    near, _ = pair(home)
    path = near.spool()

    def fail(*_):
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    patch_in_thread(monkeypatch, os, function, fail)
    assert near("export", "far", "--out", home / "out").code == 3
    assert (path.exists(), os.listdir(home / "out")) == (True, [])


def test_spool_is_read_lazily_and_files_may_vanish(home):
    near, _ = pair(home)
    paths = [near.spool() for _ in range(4)]
    items = outgoing(near.bridge, skip={str(paths[2])})
    first = next(items)
    for path in paths[:2]:
        path.unlink()
        path.with_suffix(".dest").unlink()
    record_accepted(near.root, first)
    assert [item.path for item in items] == paths[3:]
    assert near.json("status")["receipts"]["transport_accepted"] == 1
