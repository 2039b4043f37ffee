"""The files folder: resuming, quotas and retention."""

import shutil
import types

import pytest

from fleettrio.config.settings import FilesSection
from fleettrio.daemon.runtime.files.perform import with_room
from fleettrio.daemon.store.files import blobs as module
from fleettrio.daemon.store.files.blobs import DAY_MS, SPARE_BYTES, Blobs
from fleettrio.daemon.store.files.partial import write_chunks
from fleettrio.errors import StoreError
from fleettrio.wire.files import CHUNK_BYTES, Content
from tests.support.core.builders import START
from tests.support.core.files import chunks_of, content_of, some_bytes, upload

DATA = some_bytes(2 * CHUNK_BYTES + 7)
FILE = ("beta", content_of(DATA))
KIB = 1024


@pytest.fixture
def load(tmp_path):
    def load(**limits):
        blobs = Blobs(tmp_path / "files", "alpha", FilesSection(**limits), retention_days=14)
        blobs.load()
        return blobs

    return load


def receive(blobs, data, host="beta", now=START, in_use=()):
    content = content_of(data)
    with_room(lambda: blobs.reserve(host, [content], now), blobs, host, [content], lambda: in_use, now)
    assert blobs.write((host, content), chunks_of(data), now)
    return host, content


def test_a_transfer_resumes_from_the_folder_in_any_order(load, tmp_path):
    first, second, third = chunks_of(DATA)
    load().write(FILE, [third, third, first], START)
    blobs = load()
    assert (blobs.missing(FILE), blobs.has(FILE)) == (0b010, False)
    blobs.write(FILE, [second], START)
    (path,) = (tmp_path / "files/received/beta").iterdir()
    assert (path.read_bytes(), path.stat().st_mode & 0o777, load().missing(FILE)) == (DATA, 0o600, 0)


def test_a_file_whose_last_chunk_preceded_a_crash_is_completed(load, tmp_path):
    load().write(FILE, chunks_of(DATA)[:1], START)
    write_chunks(*(tmp_path / "files").rglob("*.part"), FILE[1], chunks_of(DATA))
    blobs = load()
    assert blobs.missing(FILE)
    assert blobs.write(FILE, [], START)
    assert blobs.read(FILE, 0, 2 * len(DATA)) == DATA


def test_a_partial_file_that_was_deleted_is_fetched_again(load, tmp_path):
    blobs, (first, *rest) = load(), chunks_of(DATA)
    blobs.write(FILE, [first], START)
    shutil.rmtree(tmp_path / "files")
    assert blobs.write(FILE, rest, START)
    assert blobs.missing(FILE) == 0b001


def test_a_complete_file_that_was_deleted_is_fetched_again(load, tmp_path):
    receive(blobs := load(), DATA)
    shutil.rmtree(tmp_path / "files")
    blobs.reserve("beta", [FILE[1]], START)
    assert blobs.missing(FILE) == 0b111


def test_one_host_may_use_half_of_the_store(load):
    blobs = load(store_bytes=40 * KIB)
    receive(blobs, some_bytes(20 * KIB))
    with pytest.raises(StoreError) as refused:
        receive(blobs, b"x")
    assert refused.value.reason == "files-quota"
    receive(blobs, some_bytes(15 * KIB), "gamma")
    with pytest.raises(StoreError):
        upload(blobs, some_bytes(6 * KIB), START)


def test_reservations_and_uploads_count_against_the_disk(load, monkeypatch):
    blobs = load()
    monkeypatch.setattr(shutil, "disk_usage", lambda _: types.SimpleNamespace(free=SPARE_BYTES + 100 * KIB))
    blobs.reserve("beta", [Content(bytes(32), 40 * KIB)], START)
    started = blobs.begin_upload(40 * KIB)
    with pytest.raises(StoreError):
        blobs.reserve("gamma", [Content(bytes(32), 40 * KIB)], START)
    blobs.end_upload(started)
    blobs.reserve("gamma", [Content(bytes(32), 40 * KIB)], START)


def test_room_is_made_from_the_oldest_files_that_have_been_unused_for_a_day(load):
    blobs = load(store_bytes=80 * KIB)
    used, older, newer = (receive(blobs, some_bytes(10 * KIB, n), now=START + n) for n in range(3))
    foreign = receive(blobs, some_bytes(10 * KIB), "gamma", START - 1)
    with pytest.raises(StoreError):
        receive(blobs, some_bytes(20 * KIB), now=START + DAY_MS)
    receive(blobs, some_bytes(20 * KIB), now=START + 2 * DAY_MS, in_use={used})
    assert [blobs.has(each) for each in (used, older, newer, foreign)] == [True, False, True, True]


def test_nothing_is_deleted_for_a_file_that_would_not_fit_anyway(load):
    blobs = load(store_bytes=80 * KIB)
    idle, used = receive(blobs, some_bytes(10 * KIB)), ("alpha", upload(blobs, some_bytes(60 * KIB), START))
    with pytest.raises(StoreError):
        receive(blobs, some_bytes(30 * KIB), now=START + 2 * DAY_MS, in_use={used})
    assert blobs.has(idle)


def test_freeing_spares_files_that_are_in_use_or_whose_message_may_yet_come(load):
    blobs = load()
    used, finished = (receive(blobs, some_bytes(10 * KIB, n)) for n in range(2))
    uploaded = "alpha", upload(blobs, b"about to be sent", START)
    assert (blobs.free({used}, START, take=False), blobs.has(finished)) == ((1, 10 * KIB), True)
    assert blobs.free({used}, START, take=True) == (1, 10 * KIB)
    assert [load().has(each) for each in (used, finished, uploaded)] == [True, False, True]


def test_retention_counts_from_the_last_use_and_survives_a_restart(load):
    blobs = load()
    used, unused = receive(blobs, b"used"), receive(blobs, b"unused")
    never_sent = "alpha", upload(blobs, b"never sent", START)
    blobs.prune({used}, START + 2 * DAY_MS)
    assert [blobs.has(each) for each in (used, unused, never_sent)] == [True, True, False]
    (blobs := load()).prune((), START + 15 * DAY_MS)
    assert [blobs.has(each) for each in (used, unused)] == [True, False]
    blobs.prune({used}, START + 99 * DAY_MS)
    assert blobs.has(used)


def test_unlisted_files_are_bounded_and_the_oldest_go_first(load, monkeypatch):
    monkeypatch.setattr(module, "UNLISTED_BYTES", 20 * KIB)
    monkeypatch.setattr(module, "PUSH_BYTES", 10 * KIB)
    blobs, files = load(), [some_bytes(size * KIB, n) for n, size in enumerate((10, 10, 10, 11))]
    for data in files:
        blobs.write(("beta", content_of(data)), chunks_of(data), START)
    assert [blobs.has(("beta", content_of(data))) for data in files] == [False, True, True, False]


def test_an_unfinished_upload_is_deleted_at_the_next_start(load, tmp_path):
    load().begin_upload(10).append(b"12345")
    load()
    assert not [path for path in tmp_path.rglob("*") if path.is_file()]
