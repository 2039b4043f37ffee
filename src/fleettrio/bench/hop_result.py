"""The result of one round of a throughput benchmark, and per-process CPU accounting."""

import dataclasses
import os
from collections.abc import Sequence

import psutil

TICK_S = 1 / os.sysconf("SC_CLK_TCK")


@dataclasses.dataclass(frozen=True, slots=True)
class HopResult:
    """Elapsed and CPU time for sending `count` messages through the broker.

    `seconds` runs from the first send to the last message received. `sending_s` and `receiving_s` are the CPU time of
    the two daemons, or of a peer's two processes. `programs_s` is the CPU time of the traffic source and sink.
    """

    count: int
    seconds: float
    sending_s: float
    receiving_s: float
    broker_s: float
    programs_s: float = 0.0
    latencies: Sequence[float] = ()
    """Seconds that each message took from the sender's socket to the reader's, or that each sequential call took."""

    @property
    def rate(self) -> float:
        return self.count / self.seconds

    @property
    def sending_us(self) -> float:
        return 1e6 * self.sending_s / self.count

    @property
    def receiving_us(self) -> float:
        return 1e6 * self.receiving_s / self.count

    @property
    def broker_us(self) -> float:
        return 1e6 * self.broker_s / self.count

    @property
    def programs_us(self) -> float:
        return 1e6 * self.programs_s / self.count


def cpu_s(pid: int) -> float:
    """Return the CPU seconds used by all threads of a process, at a resolution of `TICK_S`."""
    times = psutil.Process(pid).cpu_times()
    return times.user + times.system
