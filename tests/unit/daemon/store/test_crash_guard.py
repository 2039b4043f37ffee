"""The next process learns which deliveries were in flight during a crash. A clean shutdown is not a crash."""

import contextlib
from pathlib import Path

import pytest
import trio

from fleettrio.daemon.store.crash_guard import ROSTER_SLOT, CrashGuard, header_digest, open_crash_guard
from fleettrio.errors import StoreError
from fleettrio.ids import WallMs

POISON, OTHER = header_digest(b"poison"), header_digest(b"other")


class Crash(Exception):
    """Simulates a bug that ends the process without a clean shutdown."""


def run_and_fail(
    store: Path, *digests: bytes, at: int = 0, limit: int = 3, error: BaseException | None = None
) -> CrashGuard:
    """Simulate a process that has `digests` in flight and then raises `error`, or crashes by default."""
    try:
        with open_crash_guard(store, WallMs(at), limit) as guard:
            guard.slots[0].begin(digests)
            raise error or Crash
    except Crash, trio.Cancelled, StoreError:
        return guard


def run_cleanly(store: Path, at: int = 0, limit: int = 3) -> CrashGuard:
    """Simulate a process that starts and shuts down cleanly."""
    with open_crash_guard(store, WallMs(at), limit) as guard:
        return guard


def test_crashes_are_counted_per_in_flight_delivery(tmp_path: Path) -> None:
    store = tmp_path / "db"
    run_and_fail(store, POISON, OTHER)
    second = run_and_fail(store, POISON)
    assert [second.crash_count(digest) for digest in (POISON, OTHER)] == [1, 1]
    assert [run_cleanly(store).crash_count(digest) for digest in (POISON, OTHER)] == [2, 1]


def test_completed_delivery_is_not_suspected(tmp_path: Path) -> None:
    store = tmp_path / "db"
    with contextlib.suppress(Crash), open_crash_guard(store, WallMs(0), 3) as guard:
        guard.slots[1].begin([OTHER])
        guard.slots[1].done()
        raise Crash
    assert not run_cleanly(store).has_suspects


@pytest.mark.parametrize("slots", [4, 5])
def test_shorter_file_of_an_earlier_release_is_read_and_extended(tmp_path: Path, slots: int) -> None:
    store, file, slot_bytes = tmp_path / "db", tmp_path / "db.in-hand", 2 + 256 * 16
    run_cleanly(store)
    file.write_bytes(b"R" + bytes((slots - 1) * slot_bytes) + (b"\0\1" + POISON).ljust(slot_bytes, b"\0"))
    with contextlib.suppress(Crash), open_crash_guard(store, WallMs(0), 3) as guard:
        guard.slots[ROSTER_SLOT].begin([OTHER])
        raise Crash
    assert file.read_bytes().startswith(b"R" + bytes(slots * slot_bytes)), "that release finds its slots empty"
    guard = run_cleanly(store)
    assert [guard.crash_count(digest) for digest in (POISON, OTHER)] == [1, 1]


def test_cleared_delivery_is_no_longer_suspected(tmp_path: Path) -> None:
    store = tmp_path / "db"
    run_and_fail(store, POISON, OTHER)
    with open_crash_guard(store, WallMs(0), 3) as guard:
        guard.clear_suspect(OTHER)
    assert [run_cleanly(store).crash_count(digest) for digest in (POISON, OTHER)] == [1, 0]


def test_expected_error_is_not_a_crash(tmp_path: Path) -> None:
    store = tmp_path / "db"
    for number in range(5):
        run_and_fail(store, OTHER, at=number, error=StoreError("no room"))
    assert not run_cleanly(store).safe_mode_reason
    assert not run_cleanly(store).has_suspects


def test_three_unexplained_crashes_in_a_minute_enable_safe_mode_until_cleared(tmp_path: Path) -> None:
    store = tmp_path / "db"
    for number in range(3):
        assert not run_and_fail(store, header_digest(str(number).encode()), at=number * 10_000).safe_mode_reason
    assert "3" in run_cleanly(store, 30_000).safe_mode_reason
    with open_crash_guard(store, WallMs(90_000), 3) as guard:
        assert guard.safe_mode_reason
        guard.leave_safe_mode()
    assert not run_cleanly(store, 100_000).safe_mode_reason


def test_crashes_caused_by_one_message_do_not_enable_safe_mode(tmp_path: Path) -> None:
    store = tmp_path / "db"
    for number in range(3):
        run_and_fail(store, POISON, at=number * 1_000)
    assert not run_cleanly(store, 3_000).safe_mode_reason


def test_infrequent_crashes_or_zero_limit_do_not_enable_safe_mode(tmp_path: Path) -> None:
    for number in range(5):
        run_and_fail(tmp_path / "slow", at=number * 31_000)
        run_and_fail(tmp_path / "never", at=number, limit=0)
    assert not run_cleanly(tmp_path / "slow", 160_000).safe_mode_reason
    assert not run_cleanly(tmp_path / "never", limit=0).safe_mode_reason


def test_corrupt_files_are_ignored(tmp_path: Path) -> None:
    store = tmp_path / "db"
    (tmp_path / "db.in-hand").write_bytes(b"R\xff\xff" + b"x" * 10)
    (tmp_path / "db.deaths").write_text("{nonsense")
    assert not run_cleanly(store).safe_mode_reason


def test_only_latest_256_suspects_are_remembered(tmp_path: Path) -> None:
    store = tmp_path / "db"
    run_and_fail(store, POISON)
    for number in range(6):
        run_and_fail(store, *(header_digest(f"{number} {i}".encode()) for i in range(64)))
    assert run_cleanly(store).crash_count(POISON) == 0
