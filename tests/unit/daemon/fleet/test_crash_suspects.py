"""A delivery is blamed only for a crash during which no consumer of the host handled another one."""

from types import SimpleNamespace

import pytest
import trio

from fleettrio.daemon.fleet.consume import Consumer
from fleettrio.daemon.store.crash_guard import header_digest, open_crash_guard
from fleettrio.ids import WallMs


class TimedConsumer(Consumer):
    """Takes two seconds for a batch. After one, it calls `crash` if a header starts with `poison`."""

    def __init__(self, guard, crash):
        super().__init__(SimpleNamespace(store=SimpleNamespace(crash_guard=guard)), None, None, 0)
        self._crash = crash

    async def handle_batch(self, batch):
        await trio.sleep(1)
        if any(raw.headers.fleet.startswith(b"poison") for raw in batch):
            self._crash()
        await trio.sleep(1)


async def run_process(store, *headers):
    """Give each header to another consumer, in order. Leave the marks as a kill at the poison would."""
    marks, at_crash = store.with_name("db.in-hand"), []

    def crash():
        at_crash.append(marks.read_bytes())
        nursery.cancel_scope.cancel()

    with open_crash_guard(store, WallMs(0), 3) as guard:
        async with trio.open_nursery() as nursery:
            for header, slot in zip(headers, guard.slots, strict=False):
                delivery = SimpleNamespace(headers=SimpleNamespace(fleet=header))
                nursery.start_soon(TimedConsumer(guard, crash).consume, [delivery], slot)
                await trio.sleep(0.1)
    if at_crash:
        marks.write_bytes(at_crash[0])


async def test_another_consumers_delivery_is_not_blamed_with_the_poison(tmp_path, autojump_clock):
    for headers, crashes in (((b"harmless", b"poison"), [0, 2]), ((b"poison", b"harmless"), [2, 1])):
        (folder := tmp_path / headers[0].decode()).mkdir()
        for _ in range(2):
            await run_process(folder / "db", *headers)
        with open_crash_guard(folder / "db", WallMs(0), 3) as guard:
            assert [guard.crash_count(header_digest(header)) for header in headers] == crashes


async def test_another_consumers_delivery_does_not_explain_unrelated_crashes(tmp_path, autojump_clock):
    for poison in (b"poison 1", b"poison 2", b"poison 3"):
        await run_process(tmp_path / "db", b"harmless", poison)
    with open_crash_guard(tmp_path / "db", WallMs(0), 3) as guard:
        assert (guard.crash_count(header_digest(b"harmless")), bool(guard.safe_mode_reason)) == (1, True)


async def test_consumers_work_at_the_same_time_unless_one_has_a_suspect(tmp_path, autojump_clock):
    await run_process(tmp_path / "db", b"harmless", b"poison")
    for headers, seconds in (((b"a", b"b"), 2.1), ((b"harmless", b"a", b"b"), 4), ((b"a", b"harmless"), 2.1)):
        start = trio.current_time()
        await run_process(tmp_path / "db", *headers)
        assert trio.current_time() - start == pytest.approx(seconds)
