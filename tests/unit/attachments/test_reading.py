"""Checking files and uploading them in pieces."""

import os
import socket
import tracemalloc

import pytest

from fleettrio._util.transfers import FileError
from fleettrio.attachments.reading import Source, open_files, upload
from fleettrio.schema.files import PIECE_BYTES, Uploaded
from fleettrio.wire.files import MAX_FILES


def accept(_method, params):
    return Uploaded("handle" if params.offset + len(params.data) == params.size else "")


def reason_for(*paths):
    with pytest.raises(FileError) as caught, open_files(paths):
        pass
    assert caught.value.exit_code
    assert caught.value.hint
    return caught.value.reason


@pytest.mark.parametrize("size", [0, 1, PIECE_BYTES - 1, PIECE_BYTES, PIECE_BYTES + 1, 2 * PIECE_BYTES])
def test_pieces_add_up_to_the_file(tmp_path, size):
    (tmp_path / "a").write_bytes(data := os.urandom(size))
    (tmp_path / "b").symlink_to("a")
    calls, reports = [], []
    with open_files([tmp_path / "a", tmp_path / "b"]) as sources:
        files = upload(lambda *call: calls.append(call[1]) or accept(*call), sources, lambda *at: reports.append(at))
    assert [(file.name, file.handle) for file in files] == [("a", "handle"), ("b", "handle")]
    assert b"".join(params.data for params in calls) == 2 * data
    assert {params.total for params in calls} == {2 * size}
    assert reports[-1] == (2 * size, 2 * size)


@pytest.mark.parametrize(
    ("name", "reason"),
    [
        ("missing", "file-not-found"),
        ("good/below", "file-not-found"),
        ("dangling", "file-not-found"),
        ("nul\0", "file-not-found"),
        ("loop", "file-unreadable"),
        ("x" * 300, "file-unreadable"),
        (".", "file-is-directory"),
        ("fifo", "file-not-regular"),
        ("socket", "file-not-regular"),
        ("/dev/zero", "file-not-regular"),
    ],
    ids=lambda text: ascii(text[:20]),
)
def test_a_bad_last_file_is_refused_and_the_others_are_closed(tmp_path, monkeypatch, name, reason):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "good").touch()
    os.mkfifo("fifo")
    os.symlink("missing", "dangling")
    os.symlink("loop", "loop")
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind("socket")
    before = os.listdir("/dev/fd")
    assert reason_for("good", name) == reason
    assert os.listdir("/dev/fd") == before


def test_too_many_files_are_refused_before_any_is_opened():
    assert reason_for(*["missing"] * (MAX_FILES + 1)) == "too-many-files"


def test_an_open_file_must_be_regular():
    with open(os.devnull, "rb") as file, pytest.raises(FileError) as caught:
        Source(file, "null")
    assert caught.value.reason == "file-not-regular"


@pytest.mark.parametrize("change", ["append", "truncate", "overwrite"])
def test_a_change_is_detected_before_the_last_piece_is_uploaded(tmp_path, change):
    (path := tmp_path / "log").write_bytes(bytes(2 * PIECE_BYTES))
    os.utime(path, (0, 0))
    offsets = []

    def call(method, params):
        offsets.append(params.offset)
        with open(path, {"append": "ab", "truncate": "wb", "overwrite": "r+b"}[change]) as file:
            file.write(b"x")
        return accept(method, params)

    with open_files([path]) as sources, pytest.raises(FileError) as caught:
        upload(call, sources)
    assert (caught.value.reason, offsets) == ("file-changed", [0])


def test_a_file_that_is_replaced_keeps_the_contents_that_were_opened(tmp_path):
    (path := tmp_path / "log").write_bytes(b"old")
    with open_files([path]) as (source,):
        path.unlink()
        path.write_bytes(b"newer")
        assert source.read(0) == b"old"


def test_a_name_that_is_not_utf8_can_be_encoded(tmp_path):
    (tmp_path / "a").touch()
    with open(tmp_path / "a", "rb") as file:
        assert Source(file, os.fsdecode(b"logs/caf\xe9.txt")).name == "caf\ufffd.txt"


def test_memory_does_not_grow_with_the_file(tmp_path):
    with open(tmp_path / "large", "wb") as file:
        file.truncate(64 * PIECE_BYTES)
    tracemalloc.start()
    try:
        with open_files([tmp_path / "large"]) as sources:
            upload(accept, sources)
        assert tracemalloc.get_traced_memory()[1] < 4 * PIECE_BYTES
    finally:
        tracemalloc.stop()
