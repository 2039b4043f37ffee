"""Microbenchmark cases run and exclude one-off costs."""

import subprocess
import sys

import pytest

from benchmarks.gate.instructions import COUNTED, counted_case
from fleettrio import _pure
from fleettrio.bench import sample_data
from fleettrio.bench.cases import CASES, PIPELINES, seen_ids


def test_every_counted_case_exists() -> None:
    assert all(counted_case(name).items >= 1 for name in COUNTED)


def test_sample_publishes_are_encrypted():
    sent = sample_data.envelopes()
    published = sample_data.publishes(sent, sample_data.signer())
    assert not any(body in raw.body for (_, _, body, _), raw in zip(sample_data.messages(sent), published, strict=True))


@pytest.mark.parametrize("name", list(CASES))
def test_case_runs_with_pure_implementation(name: str) -> None:
    case = seen_ids(_pure, 20_000) if name == "seen" else CASES[name](_pure)
    case.run(1)
    assert case.items >= 1


@pytest.mark.release
@pytest.mark.parametrize("name", list(PIPELINES))
def test_cost_in_fresh_process_excludes_imports(name: str) -> None:
    code = f"""
import sys
from fleettrio.bench import cases
case, before = cases.build_case({name!r}), set(sys.modules)
print(cases.cost(case) > 0, *set(sys.modules) - before)
"""
    assert subprocess.check_output([sys.executable, "-c", code], text=True).split() == ["True"]
