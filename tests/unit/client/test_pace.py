"""The calls that a worker makes for handlers of different speeds, in virtual time."""

import itertools
import types

import pytest

from fleettrio.client import worker as module
from fleettrio.client.pace import AHEAD_S, MIN_SAMPLES
from fleettrio.client.worker import BATCH_S, Worker
from fleettrio.limits import MAX_ROOM
from fleettrio.schema.work import Result, Worked

QUICK_S = 0.0001


class Driver:
    """Stands in for a worker's clock, connection and first slot."""

    def __init__(self, concurrency, prefetch):
        self.now = 0.0
        self.calls = []
        self.queued = 0
        self.repeat = False
        self._ids = map(str, itertools.count())
        pool = types.SimpleNamespace(dedicated=lambda: pool, check_process=list, discard=list)
        self.worker = Worker(pool, concurrency, prefetch, answer=None, on_failure=None)

    def call(self, _, request, woken_by):
        self.calls.append(request)
        ids = [*itertools.islice(self._ids, min(request.limit, self.queued))]
        self.queued -= len(ids)
        yield
        return Worked([types.SimpleNamespace(msg_id=one, re="", kind="SEND", repeat=self.repeat) for one in ids])

    def idle(self, _, wait_s):
        self.wake_at = self.now + wait_s
        yield

    def step(self):
        list(self.worker._step(self))

    def handle(self, seconds):
        if message := self.worker.take(0):
            self.now += seconds
            list(self.worker.finish(0, message, Result(message.msg_id)))
        return message

    def run(self, count, seconds):
        self.queued += count
        while self.queued:
            self.step()
            self.step()
            while self.handle(seconds):
                pass

    def sleep(self):
        """Return the call that the worker makes when its next wait ends."""
        self.step()
        self.now = self.wake_at + 1e-9
        self.step()
        return self.calls[-1]

    def rooms(self):
        return [room for room, _ in itertools.groupby(call.room for call in self.calls)]


@pytest.fixture
def start(monkeypatch, request):
    def start(concurrency=1, prefetch=None):
        driver = Driver(concurrency, prefetch)
        monkeypatch.setattr(module, "time", types.SimpleNamespace(monotonic=lambda: driver.now))
        request.addfinalizer(driver.worker.close)
        return driver

    return start


@pytest.mark.parametrize(
    ("seconds", "rooms", "fetch"), [(QUICK_S, [1, 64], 64), (0.006, [1, 64], 3), (0.05, [1, 8], 1), (0.2, [1], 1)]
)
def test_room_and_fetch_follow_the_handlers_speed(start, seconds, rooms, fetch):
    driver = start()
    driver.run(200, seconds)
    assert driver.rooms() == rooms
    assert [call.limit for call in driver.calls[: MIN_SAMPLES + 2]] == [1] * MIN_SAMPLES + [fetch] * 2


@pytest.mark.parametrize(("concurrency", "prefetch", "rooms"), [(1, 1, [1]), (2, 16, [32]), (8, None, [8, MAX_ROOM])])
def test_room_stays_within_a_given_prefetch_and_the_limit(start, concurrency, prefetch, rooms):
    driver = start(concurrency, prefetch)
    driver.run(200, QUICK_S)
    assert driver.rooms() == rooms


def test_single_tasks_take_one_call_each_and_pauses_keep_the_room(start):
    driver = start()
    for pause_s in [0.01, 600] * 50:
        driver.run(1, QUICK_S)
        driver.now += pause_s
    assert (driver.rooms(), len(driver.calls)) == ([1, 64], 100)


def test_speed_that_varies_around_a_step_keeps_the_room(start):
    driver = start()
    for seconds in [0.005, 0.014, 0.018, 0.014, 0.018, 0.014]:
        driver.run(200, seconds)
    assert driver.rooms() == [1, 64, 8]


def test_slow_task_holds_up_neither_results_nor_other_tasks(start):
    driver = start()
    driver.run(MIN_SAMPLES, QUICK_S)
    began = driver.now
    driver.queued = 100
    driver.step()
    driver.step()
    driver.handle(0)
    driver.worker.take(0)
    assert driver.wake_at == pytest.approx(began + BATCH_S)
    driver.now = driver.wake_at + 1e-9
    driver.step()
    assert (len(driver.calls[-1].results), len(driver.calls[-1].returned)) == (1, 62)
    call = driver.sleep()
    assert (call.room, call.limit, driver.now) == (1, 0, pytest.approx(began + AHEAD_S))


@pytest.mark.parametrize("repeat", [False, True])
def test_results_wait_for_their_batch_unless_it_runs_one_by_one(start, repeat):
    driver = start()
    driver.run(MIN_SAMPLES, QUICK_S)
    driver.queued = 2
    driver.repeat = repeat
    driver.step()
    driver.handle(QUICK_S)
    assert driver.worker._is_woken == repeat
