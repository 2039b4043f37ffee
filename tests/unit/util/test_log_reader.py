"""`LogReader` returns each line once and in order, whatever happens to the files."""

import contextlib
import shutil
import threading

import pytest

from fleettrio._util.logfile import LogReader, RotatingFile, log_tail


@pytest.fixture
def path(tmp_path):
    return tmp_path / "daemon.log"


@pytest.fixture
def reader(path):
    with contextlib.closing(LogReader(path)) as reader:
        yield reader


def append(path, data):
    with path.open("ab") as file:
        file.write(data)


def log(path, numbers):
    """Write one line per number, two to a file."""
    with contextlib.closing(RotatingFile(path, max_bytes=4)) as file:
        for number in numbers:
            file.write(f"{number}\n")


def numbers(reader):
    return [int(line) for line in reader.read()]


def test_rotated_files_are_read_oldest_first(path, reader):
    log(path, range(8))
    assert numbers(reader) == [2, 3, 4, 5, 6, 7]
    assert numbers(reader) == []


def test_file_may_appear_later(path, reader):
    assert numbers(reader) == []
    log(path, [1])
    assert numbers(reader) == [1]


@pytest.mark.parametrize("end", range(2, 9))
def test_rotations_between_reads_lose_nothing(path, reader, end):
    log(path, [0])
    assert numbers(reader) == [0]
    log(path, range(1, end))
    assert numbers(reader) == [*range(1, end)]


def test_deleting_the_file_repeats_nothing(path, reader):
    with contextlib.closing(RotatingFile(path, max_bytes=4)) as file:
        for number in range(3):
            file.write(f"{number}\n")
        assert numbers(reader) == [0, 1, 2]
        path.unlink()
        assert numbers(reader) == []
        file.write("3\n")
    assert numbers(reader) == [3]


@pytest.mark.parametrize("after", [[3], [3, 4], [3, 4, 5]], ids=["shorter", "equal", "longer"])
def test_copy_and_truncate(path, reader, after):
    append(path, b"1\n2\n")
    assert numbers(reader) == [1, 2]
    shutil.copy(path, f"{path}.1")
    path.write_text("".join(f"{number}\n" for number in after))
    assert numbers(reader) == after


def test_unfinished_line_is_held_until_it_ends_or_its_file_is_replaced(path, reader):
    append(path, b"1\n2")
    assert numbers(reader) == [1]
    append(path, b"3\n4")
    assert numbers(reader) == [23]
    log(path, [5])
    assert numbers(reader) == [4, 5]
    append(path, b"6")
    assert [*reader.read(final=True)] == [b"6"]


def test_symlinked_log_is_rotated_and_read_at_its_target(path, tmp_path):
    path.touch()
    (link := tmp_path / "link").symlink_to(path)
    log(link, range(5))
    with contextlib.closing(LogReader(link)) as reader:
        assert numbers(reader) == [*range(5)]


def test_concurrent_rotation(path, reader):
    found, room = [], threading.Semaphore(4)  # the writer never gets further ahead than the files that are kept

    def write():
        with contextlib.closing(RotatingFile(path, max_bytes=8)) as file:
            for number in range(1000, 1600):
                room.acquire(timeout=30)
                file.write(f"{number}\n")

    (writer := threading.Thread(target=write)).start()
    while writer.is_alive():
        for number in numbers(reader):
            found.append(number)
            room.release()
    assert found + numbers(reader) == [*range(1000, 1600)]


def test_tail_skips_missing_files_and_earlier_output(path, tmp_path):
    append(path, b"old\n\n\xff\nnew\n")
    assert log_tail(tmp_path / "missing", path, offset=4) == "\ufffd\nnew"
