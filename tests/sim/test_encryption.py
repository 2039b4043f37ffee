"""Messages that a host could not decrypt are reported and can be retried. `make sim` runs more seeds."""

import pytest

from tests.sim.missing_key import run_missing_key


@pytest.mark.parametrize("seed", range(3))
def test_undecryptable_messages_are_reported_and_their_retries_arrive_once(seed):
    assert run_missing_key(seed).violations == []


def test_runs_are_deterministic():
    assert run_missing_key(1) == run_missing_key(1)
