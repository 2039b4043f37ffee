"""Each key has at most one holder, across concurrent processes, hosts and daemon crashes."""

import itertools
import json
import subprocess
import sys
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import Host, end_process
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.calls import attach

CLAIMANT = Path(__file__).with_name("claimant.py")
PROCESSES, CLAIMS, KEYS = 8, 125, 100
TIMEOUT_S = 400.0
"""Every claim is written to disk before it is granted, so a thousand claims take long on a slow disk."""


@pytest.fixture
def solo() -> Iterator[Host]:
    with Fleet(None, "solo") as fleet:
        yield fleet["solo"]


def _lines(log: Path) -> list[dict[str, Any]]:
    return [json.loads(line) for line in log.read_text().splitlines() if line.endswith("}")]


def _wait_claims(logs: list[Path], wanted: int) -> None:
    wait_until(f"{wanted} claims", lambda: sum(log.read_text().count("\n") for log in logs) >= wanted, TIMEOUT_S)


@pytest.mark.release
def test_concurrent_claims_stay_exclusive_across_two_daemon_crashes(solo: Host, tmp_path: Path) -> None:
    tokens = [attach(solo, f"worker-{number}") for number in range(PROCESSES)]
    logs = [tmp_path / f"{number}.log" for number in range(PROCESSES)]
    started = []
    try:
        for number, (token, log) in enumerate(zip(tokens, logs, strict=True)):
            argv = [sys.executable, str(CLAIMANT), str(solo.paths.socket), token, str(number), str(CLAIMS), str(KEYS)]
            with log.open("w") as out:
                started.append(subprocess.Popen(argv, env=solo.env, stdout=out, stderr=subprocess.STDOUT))
        for part in (1, 2):
            _wait_claims(logs, part * PROCESSES * CLAIMS // 3)
            solo.kill()
            solo.up()
        codes = [process.wait(TIMEOUT_S) for process in started]
    finally:
        for process in started:
            end_process(process)
    assert codes == [0] * PROCESSES, [log.read_text()[-500:] for log in logs]

    grants = defaultdict[str, list[tuple[int, float, float, int]]](list)
    for number, log in enumerate(logs):
        lines = _lines(log)
        assert len(lines) == CLAIMS
        for line in lines:
            if "from" in line:
                until = line["until"] if line["until"] is not None else float("inf")
                grants[line["key"]].append((line["fence"], line["from"], until, number))
    assert len(grants) > KEYS * 0.9
    for key, held in grants.items():
        by_fence = sorted(held)
        for (fence, _, until, holder), (next_fence, begin, _, next_holder) in itertools.pairwise(by_fence):
            if holder == next_holder:
                continue  # The same process renewed its claim or acquired it again.
            assert fence < next_fence, f"{key}: fence {fence} was issued twice"
            assert until <= begin, f"{key}: {holder} held it with {fence} while {next_holder} got {next_fence}"


def test_agents_on_two_hosts_share_one_arbiter(fleet: Fleet) -> None:
    alpha, beta = fleet["alpha"], fleet["beta"]
    lead, worker = attach(alpha, "claim-lead"), attach(beta, "claim-worker")
    wait_until("beta lists the lead", lambda: beta.agent("claim-lead@alpha"))
    claimed = alpha.ok("claim", "beta:issue-149", "--json", token=lead).json()
    assert (claimed["granted"], claimed["arbiter"]) == (True, "beta")
    held = beta.cli("claim", "issue-149", token=worker)
    assert held.code == 3
    assert "claim-lead@alpha" in held.err
    alpha.ok("release", "beta:issue-149", token=lead)
    beta.ok("claim", "issue-149", token=worker)
    unknown = alpha.cli("claim", "gamma:issue-149", token=lead)
    assert (unknown.code, "'gamma'" in unknown.err) == (2, True)


@pytest.mark.release
def test_claim_fails_if_arbiter_is_unresponsive(fleet: Fleet) -> None:
    alpha, beta = fleet
    lead = attach(alpha, "lead")
    alpha.ok("claim", "beta:issue-1", token=lead)
    beta.kill()
    failed = alpha.cli("claim", "beta:issue-2", token=lead)
    beta.up()
    assert failed.code == 8, failed.err
    assert "beta" in failed.err
