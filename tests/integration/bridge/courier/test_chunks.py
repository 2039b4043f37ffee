"""Chunks of attachments wait behind other parcels, and leave nothing behind."""

import itertools

import pytest

from fleettrio._util.files import list_messages, list_names
from fleettrio.bridge.amq.names import CHUNK_SUFFIX
from fleettrio.bridge.outgoing import outgoing
from tests.support.bridge import pair

_SEQUENCE = itertools.count()


@pytest.fixture
def hosts(server, tmp_path):
    return pair(tmp_path, "--agents", "fleettrio", "--rendezvous", server.url, "--ca-file", server.ca_file)


def spool(host, suffix=""):
    parcel_id = f"{next(_SEQUENCE):020}{suffix}"
    return host.spool(id=parcel_id, sender="fleettrio", destination="far/fleettrio").stem


def test_message_overtakes_chunks_that_are_being_sent(hosts):
    near, _ = hosts
    chunks, first = [spool(near, CHUNK_SUFFIX) for _ in range(20)], spool(near)
    ids = (item.envelope.source_message_id for item in outgoing(near.bridge))
    assert [next(ids), next(ids)] == [first, chunks[0]]
    later = [spool(near), spool(near)]
    assert list(ids) == [*chunks[1:8], *later, *chunks[8:]]


def test_pushed_chunks_leave_no_copy_or_record(hosts):
    near, far = hosts
    chunks = [spool(near, CHUNK_SUFFIX) for _ in range(3)]
    near.json("push")
    message = spool(near)
    near.json("push")
    assert [each["receipt"]["source_message_id"] for each in far.json("poll")["applied"]] == [message, *chunks]
    assert len(list_messages(far.root.inbox("fleettrio") / "new")) == 4
    assert {file.stem for file in near.root.outbox("fleettrio").glob("*/*")} == {message}
    records = near.root.receipts, far.root.receipts, far.root.bridge / "seen" / "near"
    assert [len(list_names(folder)) for folder in records] == [1, 1, 1]


def test_exported_chunks_are_not_archived_and_are_applied_once(hosts, tmp_path):
    near, far = hosts
    spool(near, CHUNK_SUFFIX)
    near.json("export", "far", "--out", tmp_path / "stick")
    assert list(near.root.outbox("fleettrio").glob("*/*")) == []
    results = [far.json("apply-file", tmp_path / "stick")["applied"] for _ in range(2)]
    assert [each["receipt"].get("replayed", False) for (each,) in results] == [False, True]
