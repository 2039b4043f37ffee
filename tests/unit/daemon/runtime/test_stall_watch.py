"""After a process stall or suspend, in-flight deliveries are not committed and the session is reopened."""

from pathlib import Path
from types import SimpleNamespace

import pytest
import trio

from fleettrio._util.observe import COUNTERS
from fleettrio.daemon.clock import Stall, StallDetector, since_boot, stall_limit
from fleettrio.daemon.runtime.stall_watch import watch_stalls
from fleettrio.ids import Seconds
from tests.support.broker_model.session import MemoryBroker
from tests.support.runtime_host import two_hosts, until, until_stored


class Machine:
    """Fake clocks of a machine that the test can freeze or suspend."""

    def __init__(self) -> None:
        self.boot, self.slept = 1_000.0, 0.0

    def read(self) -> tuple[Seconds, Seconds]:
        return Seconds(self.boot), Seconds(self.slept)

    def freeze(self, seconds: float) -> None:
        self.boot += seconds

    def suspend(self, seconds: float) -> None:
        self.boot += seconds
        self.slept += seconds


def test_real_clocks_show_no_stall() -> None:
    boot, slept = since_boot()
    assert boot > slept >= 0
    assert StallDetector(15.0).tick() is None


@pytest.mark.parametrize(
    ("platform", "counts_sleep"),
    [
        ("linux", {"CLOCK_MONOTONIC": False, "CLOCK_MONOTONIC_RAW": False, "CLOCK_BOOTTIME": True}),
        ("darwin", {"CLOCK_MONOTONIC": True, "CLOCK_MONOTONIC_RAW": True, "CLOCK_UPTIME_RAW": False}),
    ],
)
def test_suspend_is_measured_with_the_clocks_of_each_system(platform, counts_sleep, monkeypatch) -> None:
    machine = Machine()

    def clock_gettime(name):
        return machine.boot if counts_sleep[name] else machine.boot - machine.slept

    clocks = SimpleNamespace(clock_gettime=clock_gettime, **{name: name for name in counts_sleep})
    monkeypatch.setattr("fleettrio.daemon.clock.time", clocks)
    monkeypatch.setattr("fleettrio.daemon.clock.sys", SimpleNamespace(platform=platform))
    detector = StallDetector(15.0)
    machine.suspend(3600)
    assert detector.tick() == Stall(3600, 3600)
    machine.freeze(StallDetector.EVERY_S + 60)
    assert detector.tick() == Stall(60, 0)


def test_long_freeze_and_short_suspend_are_stalls() -> None:
    machine = Machine()
    detector = StallDetector(15.0, machine.read)
    machine.freeze(StallDetector.EVERY_S + 14)
    assert not detector.is_in_doubt
    assert detector.tick() is None
    machine.freeze(StallDetector.EVERY_S + 16)
    assert detector.tick() == Stall(16.0, 0.0)
    machine.suspend(5)
    assert detector.tick() == Stall(5.0, 5.0)


@pytest.mark.parametrize("waited", [0.0, 1.0, StallDetector.EVERY_S])
@pytest.mark.parametrize("heartbeat_s", [4, 10, 60])
def test_stall_of_one_and_a_half_heartbeats_is_detected_at_any_tick_phase(heartbeat_s: int, waited: float) -> None:
    machine = Machine()
    detector = StallDetector(stall_limit(heartbeat_s), machine.read)
    machine.freeze(waited)
    machine.freeze(1.5 * heartbeat_s + 0.1)
    assert detector.is_in_doubt
    assert detector.tick() is not None


def test_tick_late_by_less_than_a_heartbeat_is_not_a_stall() -> None:
    machine = Machine()
    detector = StallDetector(stall_limit(2), machine.read)
    machine.freeze(StallDetector.EVERY_S + 1.9)
    assert detector.tick() is None


def test_deliveries_are_in_doubt_from_the_stall_until_the_next_session() -> None:
    machine = Machine()
    detector = StallDetector(15.0, machine.read)
    machine.suspend(60)
    assert detector.is_in_doubt
    detector.renew()
    assert detector.is_in_doubt, "no tick has reported the stall yet, so this session will end too"
    assert detector.tick() is not None
    assert detector.is_in_doubt
    detector.renew()
    assert not detector.is_in_doubt


async def test_in_flight_delivery_is_committed_only_in_the_next_session(tmp_path: Path, memory: MemoryBroker) -> None:
    machine = Machine()
    detector = StallDetector(15.0, machine.read)
    async with two_hosts(tmp_path, memory, stall_detector=detector) as (alpha, beta), trio.open_nursery() as nursery:
        machine.suspend(3600)
        epochs, before = beta.broker_session.epoch, COUNTERS.value("not-taken")
        msg_id, _ = await alpha.send("worker@beta")
        await until(lambda: COUNTERS.value("not-taken") > before, "the skipped delivery")
        assert beta.gateway.ledger.get((msg_id, beta.gid("worker"))) is None
        nursery.start_soon(watch_stalls, detector, beta.executor)
        await until(lambda: beta.link == "up" and beta.broker_session.epoch > epochs, "the next session")
        await until_stored(lambda: beta.is_state(msg_id, "worker", "injected"), "the message, delivered once more")
        assert len(beta.panes[beta.gid("worker")].texts) == 1
        nursery.cancel_scope.cancel()
