"""Two real daemons on one broker, for sending traffic between them and checking it at both ends."""

import collections
import contextlib
import functools
import operator
import sys
import time
from collections.abc import Callable, Sequence
from types import TracebackType
from typing import Any, Self

import msgspec

from fleettrio.bench.context import Context
from fleettrio.bench.hop_result import TICK_S, HopResult, cpu_s
from fleettrio.bench.patches import patched
from fleettrio.bench.processes import MeasurementFailed, Process, last_line, run_process, wait_ready
from fleettrio.bench.samples import fastest
from fleettrio.bench.traffic import IN_FLIGHT, Report, SendPattern, Task
from fleettrio.daemon.store.history.archive import BUSY_S
from fleettrio.schema import Attach
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import Host, clean_environment
from fleettrio.testing.waiting import wait_until

BODY = 1024
AGENTS = 4
PATTERNS = (SendPattern(4, IN_FLIGHT), SendPattern(1, 4, 64), SendPattern(2, 4, 64), SendPattern(1, 4, 256))
"""Candidate send patterns. The fastest depends on the machine, as a peer's best window does."""
_QUIET_S = 0.3
_SETTLE_S = 120.0


class HostPair:
    """A context manager that runs the hosts alpha and beta, with pull agents on beta.

    `implementation` is `compiled` or `pure`. `extra_config` is TOML added to the default settings, and `env` applies to
    both daemons. `port` overrides the broker port. `patch` is Python code that every process on these hosts runs at
    start-up. `pattern` fixes the send pattern; otherwise `best_pattern` selects it by measurement. `fleet` supplies
    the hosts, already configured, instead.
    """

    def __init__(
        self,
        context: Context,
        implementation: str = "compiled",
        *,
        agents: int = AGENTS,
        extra_config: str = "",
        env: dict[str, str] | None = None,
        port: int = 0,
        patch: str = "",
        pattern: SendPattern | None = None,
        fleet: Fleet | None = None,
    ) -> None:
        self._context = context
        self.implementation = implementation
        pure = {"FLEETTRIO_NO_EXTENSIONS": "1"} if implementation == "pure" else {}
        self._agents = agents
        patch_env = patched(context.folder, patch) if patch else {}
        host_env = {**pure, **patch_env, **(env or {})}
        self._fleet = fleet or Fleet(
            context.broker(), "alpha", "beta", fleet_id="bench", more=extra_config, env=host_env, port=port
        )
        self._pattern = pattern
        self.tokens: list[str] = []
        self.addresses: list[str] = []

    @property
    def alpha(self) -> Host:
        return self._fleet["alpha"]

    @property
    def beta(self) -> Host:
        return self._fleet["beta"]

    @property
    def lane(self) -> str:
        """The path that alpha publishes through: `fast`, or `stock` for the standard path."""
        return self.alpha.status().lane.partition(" ")[0]

    @property
    def labels(self) -> dict[str, Any]:
        """The configuration, as keyword arguments for a result row."""
        return {"implementation": self.implementation, "lane": self.lane, "fsync": "FULL"}

    def __enter__(self) -> Self:
        self._context.progress.step(f"starting two hosts ({self.implementation})")
        self._fleet.__enter__()
        try:
            self.grow(self._agents)
        except BaseException:
            self._fleet.close()
            raise
        return self

    def grow(self, agents: int) -> None:
        """Attach agents up to a total of `agents` and wait until both rosters list them."""
        with self.beta.client() as client:
            for number in range(len(self.addresses), agents):
                attached = client.call("attach", Attach(name=f"s{number}", takes="pull"))
                self.tokens.append(attached.token)
                self.addresses.append(f"s{number}@beta")
        self.wait_known(*self.addresses)

    def wait_known(self, *addresses: str) -> None:
        """Wait until both hosts' rosters list the agents."""
        for host in (self.alpha, self.beta):
            wait_until(
                f"{host.name} knows {', '.join(addresses[-1:])}", functools.partial(_knows, host, set(addresses))
            )

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self._fleet.close()

    @property
    def pattern(self) -> str:
        """A description of the send pattern, or "" if none has been selected yet."""
        return str(self._pattern or "")

    def best_pattern(self, count: int) -> SendPattern:
        """Return the send pattern with the highest throughput, trying each with `count` messages on first use."""
        if self._pattern is None:
            self._pattern = fastest(
                PATTERNS, lambda each: self.indexed_hop(count, pattern=each).rate, self._context.rounds
            )
        return self._pattern

    def hop(
        self,
        count: int,
        *,
        body: int = BODY,
        pattern: SendPattern = PATTERNS[0],
        readers: int | None = None,
        when_sent: Callable[[], None] = lambda: None,
    ) -> HopResult:
        """Send `count` messages and wait until all have arrived and both daemons are idle.

        Messages go round-robin to the first `readers` agents, or to all of them. Raises `MeasurementFailed` unless the
        sink receives each accepted message exactly once. `when_sent` is called once the broker has them all.
        """
        before = self.cpu_times()
        receiving = Task(socket=str(self.beta.paths.socket), tokens=self.tokens[:readers], count=count)
        tokens = [self.alpha.operator_token] * pattern.connections
        sending = Task(
            socket=str(self.alpha.paths.socket),
            tokens=tokens,
            count=count,
            to=self.addresses[:readers],
            body=body,
            in_flight=pattern.in_flight,
            group=pattern.group,
        )
        with _run_traffic("sink", receiving) as sink:
            wait_ready(sink)
            with _run_traffic("source", sending) as source:
                sent = _read_report(source)
            when_sent()
            received = _read_report(sink)
        compare_counts(sent, received, count)
        self.wait_idle()
        alpha_s, beta_s, broker_s = map(operator.sub, self.cpu_times(), before, strict=True)
        written = dict(zip(sent.ids, sent.at, strict=True))
        latencies = [at - written[msg_id] for msg_id, at in zip(received.ids, received.at, strict=True)]
        return HopResult(
            count, received.ended - sent.began, alpha_s, beta_s, broker_s, sent.cpu + received.cpu, latencies
        )

    def cpu_times(self) -> tuple[float, float, float]:
        """Return the CPU seconds that alpha, beta and the broker have used."""
        return cpu_s(self.alpha.pid), cpu_s(self.beta.pid), self._context.broker_cpu_s()

    def indexed_hop(self, count: int, **options: Any) -> HopResult:
        """Like `hop`, and then let the daemons index the messages, which would slow down the next measurement."""
        result = self.hop(count, **options)
        self.wait_indexed()
        return result

    def wait_indexed(self) -> None:
        """Wait until the history is indexed. That starts in a pause, and would slow down the next measurement."""
        time.sleep(2 * BUSY_S - _QUIET_S)
        self.wait_idle()

    def wait_idle(self) -> None:
        """Wait until both daemons stop using CPU, so that the measured cost includes delivery receipts."""
        deadline = time.monotonic() + _SETTLE_S
        spent = -1.0
        while (now := cpu_s(self.alpha.pid) + cpu_s(self.beta.pid)) > spent + 2 * TICK_S:
            if time.monotonic() > deadline:
                raise MeasurementFailed(
                    f"the daemons are still busy {_SETTLE_S:g} s after the last message was received"
                )
            spent = now
            time.sleep(_QUIET_S)


def _knows(host: Host, addresses: set[str]) -> bool:
    return addresses <= {agent.address for agent in host.status().fleet.agents}


def _run_traffic(role: str, task: Task) -> contextlib.AbstractContextManager[Process]:
    command = [sys.executable, "-P", "-m", "fleettrio.bench.traffic", role]
    return run_process(command, msgspec.json.encode(task), clean_environment())


def _read_report(process: Process) -> Report:
    return msgspec.json.decode(last_line(process), type=Report)


def compare_counts(sent: Report, received: Report, count: int) -> None:
    """Raise `MeasurementFailed` unless `count` messages were accepted and each was received exactly once."""
    failures: list[str] = []
    if sent.refused:
        failures.append("refused: " + ", ".join(f"{number} × {reason}" for reason, number in sent.refused.items()))
    if len(sent.ids) != count:
        failures.append(f"{len(sent.ids)} of {count} were accepted")
    if missing := set(sent.ids) - set(received.ids):
        failures.append(f"{len(missing)} of {len(sent.ids)} never arrived")
    if unexpected := set(received.ids) - set(sent.ids):
        failures.append(f"{len(unexpected)} arrived but were never sent")
    if duplicates := _count_duplicates(received.ids):
        failures.append(f"{duplicates} arrived more than once")
    if failures:
        raise MeasurementFailed("message counts do not match: " + "; ".join(failures))


def _count_duplicates(ids: Sequence[str]) -> int:
    return sum(1 for number in collections.Counter(ids).values() if number > 1)
