"""Microbenchmarks of the hot path against other libraries and the pure-Python implementation.

The figures are CPU time per item. Header coding is limited by creating and reading Python objects, verification by
libsodium, and deduplication by cache misses. A batch has one signature, so each further message costs only a few
hashes. Both implementations call libsodium for the cipher, and the content key is already cached.
"""

import os
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterable, Iterator

import psutil

from fleettrio import _accel, _pure
from fleettrio.bench import sample_data
from fleettrio.bench.cases import CASES, PEERS, PIPELINES, cost
from fleettrio.bench.context import Context
from fleettrio.bench.reporting.environment import cores
from fleettrio.bench.results import Goal, Row, at_least, at_most, failed_row, ratio_at_least, row
from fleettrio.bench.samples import Samples, interleaved, ratios, wall_per_item

_COMPILED, _PURE = "compiled", "pure"
_TITLES = {
    "encode": "encode a canonical header",
    "decode": "decode and validate a canonical header",
    "verify": "verify a message in a signed batch of 64",
    "verify-one": "verify an individually signed message",
    "seen": "insert or look up an id in a set of 1 000 000",
    "publish": "encode a publish as AMQP frames, in a batch of 64",
    "read": "decode a delivery from AMQP frames, in a batch of 64",
    "send": "envelope to encrypted wire bytes, in a batch of 64",
    "receive": "encrypted wire bytes to verified envelope, in a batch of 64",
    "seal": "encrypt a 1 KiB message",
    "open": "decrypt and check a 1 KiB message",
    "envelope-out": "encode and validate an envelope",
    "envelope-in": "decode and validate an envelope",
}
_PEER_NAMES = {
    "encode": "cbor2",
    "decode": "cbor2",
    "verify": "PyNaCl",
    "verify-one": "PyNaCl",
    "seen": "OrderedDict",
}
_GOALS: dict[str, tuple[str, Goal]] = {
    "encode": ("G1", ratio_at_least(10)),
    "decode": ("G2", ratio_at_least(10)),
    "verify": ("G3", ratio_at_least(20)),
    "verify-one": ("G3.one", ratio_at_least(0.953)),
    "seen": ("G4", ratio_at_least(3)),
}
_SPEEDUP_GOALS = {"encode": ("G1.pure", ratio_at_least(15))}
_PIPELINE_GOALS = {"send": at_most(28), "receive": at_most(28)}
"""10 µs for coding, signatures and frames, and 18 µs for encryption."""
_UNIT = "µs"
_ID_COUNT = 1_000_000


def measure(context: Context) -> Iterator[Row]:
    """Time each case for both implementations and its peer, then measure thread scaling, memory and pauses."""
    is_compiled = _accel.IMPLEMENTATION == _COMPILED
    for name in filter(_TITLES.__contains__, CASES):
        context.progress.step(_TITLES[name])
        yield from _case_rows(name, context.rounds, is_compiled=is_compiled)
    yield from measure_pipelines(context, PIPELINES)
    if is_compiled:
        context.progress.step("multithreaded signature verification")
        yield from _threads(context.rounds)
        context.progress.step("deduplication memory and pauses")
        yield from _memory(context.rounds)


def measure_pipelines(context: Context, names: Iterable[str] = ("send", "receive")) -> Iterator[Row]:
    """Compare the compiled and pure-Python handling of whole messages."""
    for name in names:
        context.progress.step(_TITLES[name])
        yield from _pipeline_rows(name, context.rounds, is_compiled=_accel.IMPLEMENTATION == _COMPILED)


def _why_not_compiled() -> str:
    if not _accel.PROBLEM:
        return "the compiled extension is disabled; unset FLEETTRIO_NO_EXTENSIONS to compare with it"
    return (
        f"the compiled extension did not load ({_accel.PROBLEM}); "
        "install a C compiler and Python's headers, then reinstall fleettrio"
    )


def _in_microseconds(case: Callable[[], float]) -> Callable[[], float]:
    return lambda: 1e6 * case()


def _case_rows(name: str, rounds: int, *, is_compiled: bool) -> Iterator[Row]:
    cases: dict[str, Callable[[], float]] = {}
    pure = CASES[name](_pure)
    cases[_PURE] = _in_microseconds(lambda: cost(pure))
    if is_compiled:
        ours = CASES[name](_accel)
        cases[_COMPILED] = _in_microseconds(lambda: cost(ours))
    if name in PEERS:
        peer = PEERS[name]()
        cases["peer"] = _in_microseconds(lambda: cost(peer))
    samples = interleaved(cases, rounds)
    goal_id, goal = _GOALS.get(name, (name, None))
    for implementation in (_COMPILED, _PURE):
        if implementation in samples and "peer" in samples:
            yield row(
                goal_id,
                _TITLES[name],
                _UNIT,
                samples[implementation],
                samples["peer"],
                peer_name=_PEER_NAMES[name],
                goal=goal if implementation == _COMPILED else None,
                implementation=implementation,
            )
    if is_compiled:
        speedup_id, speedup_goal = _SPEEDUP_GOALS.get(name, (f"{name}.pure", None))
        yield row(
            speedup_id,
            _TITLES[name],
            _UNIT,
            samples[_COMPILED],
            samples[_PURE],
            peer_name="pure Python",
            goal=speedup_goal,
            implementation=_COMPILED,
        )
    elif "peer" not in samples:
        yield row(goal_id, _TITLES[name], _UNIT, samples[_PURE], implementation=_PURE)


def _pipeline_rows(name: str, rounds: int, *, is_compiled: bool) -> Iterator[Row]:
    """Measure a pipeline. The pure version needs a subprocess, because the implementation is selected at import."""
    ours = PIPELINES[name]()
    cases = {_accel.IMPLEMENTATION: _in_microseconds(lambda: cost(ours))}
    if is_compiled:
        cases[_PURE] = _in_microseconds(lambda: _pure_cost(name))
    samples = interleaved(cases, rounds)
    yield row(
        name,
        f"compiled against pure: {_TITLES[name]}" if is_compiled else _TITLES[name],
        _UNIT,
        samples[_accel.IMPLEMENTATION],
        samples[_PURE] if is_compiled else None,
        peer_name="pure Python" if is_compiled else "",
        goal=_PIPELINE_GOALS.get(name) if is_compiled else None,
        implementation=_accel.IMPLEMENTATION,
        notes=() if is_compiled else (_why_not_compiled(),),
    )


def _pure_cost(name: str) -> float:
    environment = {**os.environ, "FLEETTRIO_NO_EXTENSIONS": "1"}
    command = [sys.executable, "-P", "-m", "fleettrio.bench.cases", name]
    return float(subprocess.run(command, env=environment, capture_output=True, text=True, check=True).stdout)


# --- threads


def _threads(rounds: int) -> Iterator[Row]:
    """Measure the wall-time speed-up of two threads over one, and of a batched call over individual calls."""
    title = "verification speed-up with two threads"
    goal = at_least(1.7)
    if (number := cores()) < 2:
        yield failed_row(
            "G3.threads", title, "×", f"requires 2 cores, found {number}", goal=goal, implementation=_COMPILED
        )
        return
    busy_before = _other_cpu_s()
    samples = interleaved(_threaded_cases(), rounds)
    busy = _other_cpu_s() - busy_before
    notes = [f"other processes used {busy:.1f} s of CPU during the measurement"] if busy > 0.2 else []
    yield row(
        "G3.threads", title, "×", ratios(samples["one"], samples["two"]), goal=goal, implementation=_COMPILED,
        notes=notes, suspect=bool(notes),
    )  # fmt: skip
    title = "verification speed-up with 64 signatures per call"
    gain = ratios(samples["singly"], samples["together"])
    yield row("G3.split", title, "×", gain, implementation=_COMPILED, notes=notes)


def _threaded_cases() -> dict[str, Callable[[], float]]:
    """Return pairs of cases that each measure the wall time of the same work."""
    items = sample_data.signed_individually()
    share = items[:8]  # Few enough that `verify_many` does not split the work across cores.

    def one(count: int) -> None:
        for _ in range(count):
            _accel.verify_many(share)

    def two(count: int) -> None:
        threads = [threading.Thread(target=one, args=(count,)) for _ in range(2)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()

    def singly(count: int) -> None:
        for item in items * count:
            _accel.verify_many([item])

    def together(count: int) -> None:
        for _ in range(count):
            _accel.verify_many(items)

    return {
        "one": lambda: wall_per_item(one),
        "two": lambda: wall_per_item(two) / 2,
        "singly": lambda: wall_per_item(singly),
        "together": lambda: wall_per_item(together),
    }


def _other_cpu_s() -> float:
    """Return the CPU seconds used by all other processes."""
    times = psutil.cpu_times()._asdict()
    busy = sum(times.get(kind, 0.0) for kind in ("user", "nice", "system", "irq", "softirq", "steal"))
    return float(busy - time.process_time())


# --- memory and pauses


def _memory(rounds: int) -> Iterator[Row]:
    ids = [os.urandom(16) for _ in range(_ID_COUNT)]
    new = [os.urandom(16) for _ in range(_ID_COUNT // 10)]
    sizes, pauses = [], []
    for _ in range(min(rounds, 3)):
        before = _resident()
        seen = _accel.SeenSet(_ID_COUNT)
        for at in range(0, _ID_COUNT, sample_data.BATCH):
            seen.add_many(ids[at : at + sample_data.BATCH])
        sizes.append((_resident() - before) / _ID_COUNT)
        pauses.append(1e3 * _longest(seen.add, new))
        del seen
    title = "set of 1 000 000 ids"
    for row_id, label, unit, values, maximum in (
        ("G4.memory", "memory per id", "bytes", sizes, 48),
        ("G4.pause", "slowest insert with eviction", "ms", pauses, 1),
    ):
        yield row(
            row_id, f"{title}: {label}", unit, Samples(tuple(values)), goal=at_most(maximum), implementation=_COMPILED
        )


def _longest(add: Callable[[bytes], bool], ids: list[bytes]) -> float:
    """Return the CPU seconds of the slowest insertion. Thread time excludes pre-emption by the scheduler."""
    longest = 0.0
    for key in ids:
        began = time.thread_time()
        add(key)
        longest = max(longest, time.thread_time() - began)
    return longest


def _resident() -> int:
    """Return the resident memory of this process in bytes."""
    return psutil.Process().memory_info().rss
