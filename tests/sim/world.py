"""The simulation's scheduler and virtual clocks. A run is fully determined by its seed.

Keys, nonces and blinds stay random, so nothing may depend on a leaf or a ciphertext, except on its length.

A step is an async function that never blocks: it runs to completion or until its process crashes. Steps run one at a
time, in time order. A step that models a slow operation, such as typing into an agent, calls `World.pass_time` to let
other steps run meanwhile.
"""

import heapq
import itertools
import random
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import TYPE_CHECKING

import trio

from fleettrio.ids import Now, Seconds, WallMs
from tests.sim.broker import Broker
from tests.sim.checker import Exemptions
from tests.sim.faults import FILE_CHANCES, Faults
from tests.sim.history import History
from tests.sim.tiers import Tier
from tests.sim.wiretap import Wiretap

if TYPE_CHECKING:
    from tests.sim.files.folder import Folder
    from tests.sim.host import Host

START = 1_800_000_000_000
QUIET_S = 15.0
HOOKS_SHARE, LEADS_SHARE, TAMPERING_SHARE, FILES_SHARE = 0.4, 0.25, 0.25, 0.4
"""The fractions of runs that have hooks, leads, attacks on the encryption and attachments."""
LARGE_SKEW_MS = 12_000
"""Two clocks that are each within this skew stay inside the 30 s tolerance between hosts."""
Step = Callable[[], Awaitable[None]]


class Crash(BaseException):
    """Unwinds a process that has crashed. It is not an `Exception`, so that the code under test does not catch it."""


class World:
    """The state of one run: virtual time, scheduled steps, brokers, hosts, faults and history."""

    def __init__(self, seed: int, *, has_files: bool | None = None) -> None:
        self.seed = seed
        self.rng = random.Random(seed)
        self.hooks_rng = random.Random(f"hooks {seed}")
        self.has_hooks = self.hooks_rng.random() < HOOKS_SHARE
        """Whether the agents run hooks."""
        self.leads_rng = random.Random(f"leads {seed}")
        self.has_leads = self.leads_rng.random() < LEADS_SHARE
        """Whether the main preset includes leads."""
        self.tampering_rng = random.Random(f"tampering {seed}")
        self.files_rng = random.Random(f"files {seed}")
        self.has_files = self.files_rng.random() < FILES_SHARE if has_files is None else has_files
        """Whether messages have attachments."""
        self.folder: Path
        """A temporary folder that lasts as long as the run."""
        self.folders: list[Folder] = []
        self.now = 0.0
        """Seconds since the start of the run."""
        self.faults = Faults(self.rng, lambda: self.now)
        if self.tampering_rng.random() < TAMPERING_SHARE:
            self.faults.enabled.add("tampering")
        if not self.has_files:
            self.faults.enabled -= FILE_CHANCES.keys()
        self.tier = Tier.C
        """Selects the checks. A scripted scenario has them all."""
        self.history = History(self)
        self.exemptions = Exemptions()
        self.wiretap = Wiretap(self)
        self.broker = Broker(self)
        self.leads = Broker(self, "leads")
        """The coordinator's broker."""
        self.hosts: list[Host] = []
        self.clones: list[Host] = []
        """Machines started from a copy of another host's disk."""
        self.ask_question: Step
        """A step that sends a random question."""
        self.events = 0
        """The number of events handled by all gateways, excluding timers."""
        self._steps: list[tuple[float, int, Step]] = []
        self._counter = itertools.count()

    @property
    def is_quiet(self) -> bool:
        """Whether faults stopped more than `QUIET_S` ago."""
        return self.faults.is_healed and self.now > self.history.healed_at + QUIET_S

    def after(self, seconds: float, step: Step) -> None:
        heapq.heappush(self._steps, (self.now + seconds, next(self._counter), step))

    async def run_until(self, deadline: float) -> None:
        """Run all steps that are due by `deadline`."""
        while self._steps and self._steps[0][0] <= deadline:
            at, _, step = heapq.heappop(self._steps)
            self.now = max(self.now, at)
            await step()
        self.now = max(self.now, deadline)

    async def pass_time(self, seconds: float) -> None:
        await self.run_until(self.now + seconds)

    @property
    def wall_ms(self) -> int:
        """The true wall-clock time."""
        return START + round(self.now * 1000)

    def seconds(self, wall_ms: int) -> float:
        """Convert a host's wall-clock reading to seconds since the start of the run."""
        return (wall_ms - START) / 1000

    def short_delay(self, min_s: float = 0.0005, max_s: float = 0.02) -> float:
        """Return a random duration for a fast operation."""
        return self.rng.uniform(min_s, max_s)


class Clock:
    """A host's monotonic clock and its wall clock, which can be skewed."""

    def __init__(self, world: World, host: str) -> None:
        self._world = world
        self._host = host
        self.skew_ms = 0

    def set_skew(self, skew_ms: int) -> None:
        """Set the wall clock's offset from the true time."""
        history = self._world.history
        if self.skew_ms or skew_ms:
            history.record_fault("skew", self._host, is_over=not skew_ms)
        history.has_large_skew |= abs(skew_ms) > LARGE_SKEW_MS
        self.skew_ms = skew_ms

    def now(self) -> Now:
        elapsed = self._world.now
        return Now(WallMs(START + round(elapsed * 1000) + self.skew_ms), Seconds(1_000.0 + elapsed))


class VirtualClock(trio.abc.Clock):
    """A Trio clock that follows `World.now`, so that the deadlines of the code under test use virtual time."""

    def __init__(self, world: World) -> None:
        self._world = world

    def start_clock(self) -> None:
        pass

    def current_time(self) -> float:
        return 1_000.0 + self._world.now

    def deadline_to_sleep_time(self, deadline: float) -> float:
        return max(0.0, deadline - self.current_time())
