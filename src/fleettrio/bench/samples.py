"""Sampling and statistics. Cases run in alternation so that all of them see the same machine conditions."""

import dataclasses
import functools
import statistics
import time
from collections.abc import Callable, Iterator, Mapping, Sequence

_MIN_S = 0.05


@dataclasses.dataclass(frozen=True, slots=True)
class Samples:
    """One value per round, in round order."""

    values: tuple[float, ...]

    @property
    def median(self) -> float:
        return statistics.median(self.values)

    @property
    def spread(self) -> float:
        """Half the interquartile range as a fraction of the median: 0.05 is ± 5 %."""
        if len(self.values) < 2 or not self.median:
            return 0.0
        low, _, high = statistics.quantiles(self.values, n=4, method="inclusive")
        return (high - low) / 2 / abs(self.median)


def alternate[T](cases: Mapping[str, Callable[[], T]], rounds: int) -> Iterator[tuple[int, str, T]]:
    """Run each case once per round and yield `(round, name, result)`, reversing the order in every second round."""
    for number in range(rounds):
        names = list(cases)
        for name in reversed(names) if number % 2 else names:
            yield number, name, cases[name]()


def interleaved(cases: Mapping[str, Callable[[], float]], rounds: int) -> dict[str, Samples]:
    """Run the cases in alternation and return the samples of each."""
    values: dict[str, list[float]] = {name: [] for name in cases}
    for _, name, value in alternate(cases, rounds):
        values[name].append(value)
    return {name: Samples(tuple(found)) for name, found in values.items()}


def fastest[T](candidates: Sequence[T], rate: Callable[[T], float], rounds: int) -> T:
    """Return the candidate with the highest median rate in up to three rounds. One round often picks by chance."""
    rates = interleaved({str(each): functools.partial(rate, each) for each in candidates}, min(rounds, 3))
    return max(candidates, key=lambda each: rates[str(each)].median)


def ratios(numerator: Samples, denominator: Samples) -> Samples:
    """Divide round by round, which cancels noise that affected both values in a round."""
    return Samples(tuple(one / other for one, other in zip(numerator.values, denominator.values, strict=True)))


def cpu_per_item(run: Callable[[int], object], *, min_s: float = _MIN_S) -> float:
    """Return this process's CPU seconds per item, where `run(n)` processes n items.

    n grows until a run takes at least `min_s`. Other processes have little effect on the result.
    """
    return _per_item(run, time.process_time, min_s)


def wall_per_item(run: Callable[[int], object], *, min_s: float = _MIN_S) -> float:
    """Return the wall-clock seconds per item. Use this instead of `cpu_per_item` for multithreaded work."""
    return _per_item(run, time.perf_counter, min_s)


def _per_item(run: Callable[[int], object], clock: Callable[[], float], min_s: float) -> float:
    count = 1
    while True:
        began = clock()
        run(count)
        spent = clock() - began
        if spent >= min_s:
            return spent / count
        count = max(count * 2, int(count * min_s * 1.2 / spent)) if spent > min_s / 100 else count * 10


def quantile(values: Sequence[float], share: float) -> float:
    """Return the quantile at `share`, where 0.5 is the median. Raises ValueError if `values` is empty."""
    if not values:
        raise ValueError("no values")
    ordered = sorted(values)
    return ordered[min(len(ordered) - 1, int(len(ordered) * share))]
