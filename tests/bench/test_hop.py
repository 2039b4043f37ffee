"""Traffic generators and peers: message accounting, failure reporting and process clean-up."""

import contextlib
import json
import os
import pathlib
import signal
import sqlite3
import subprocess
import sys
from collections.abc import Callable

import pytest

from fleettrio.bench.context import Context
from fleettrio.bench.host_pair import HostPair, compare_counts
from fleettrio.bench.peers import BASELINE, PEERS, Peer, PeerMissing, Peers, command_of, suspect
from fleettrio.bench.processes import MeasurementFailed, last_line, run_process, wait_ready
from fleettrio.bench.traffic import Report, SendPattern, Task, _Requests
from fleettrio.testing.hosts import clean_environment


def report(*ids: str, **fields: object) -> Report:
    return Report(ids=list(ids), began=0.0, ended=1.0, cpu=0.0, **fields)  # type: ignore[arg-type]


def test_counts_match_when_each_message_arrives_once() -> None:
    compare_counts(report("a", "b"), report("b", "a"), 2)


def test_count_mismatch_is_described(snapshot: Callable[[str, str], None]) -> None:
    cases = {
        "lost": (report("a", "b"), report("a")),
        "duplicate": (report("a", "b"), report("a", "b", "b")),
        "unexpected": (report("a", "b"), report("a", "b", "c")),
        "not accepted": (report("a"), report("a")),
        "refused": (report("a", refused={"inbox-full": 1}), report("a")),
    }
    lines = []
    for name, (sent, received) in cases.items():
        with pytest.raises(MeasurementFailed) as raised:
            compare_counts(sent, received, 2)
        lines.append(f"[{name}] {raised.value}\n")
    snapshot("count_mismatches", "".join(lines))


@pytest.mark.parametrize(("count", "sizes"), [(32, [16, 16]), (33, [16, 16, 1]), (47, [16, 16, 15]), (5, [5])])
def test_remainder_is_sent_in_one_request(count, sizes):
    lines = _Requests(Task(socket="", tokens=[], count=count, to=["a", "b"], group=16)).next(99).splitlines()
    params = [json.loads(line)["params"] for line in lines]
    assert [len(one.get("messages", [one])) for one in params] == sizes


@pytest.mark.release
def test_two_hosts_deliver_single_and_grouped_sends(context: Context) -> None:
    with HostPair(context, "pure", agents=2) as pair:
        for pattern in (SendPattern(2, 8), SendPattern(1, 2, 16)):
            hop = pair.hop(40, pattern=pattern)
            assert hop.count == 40
            assert hop.rate > 0
            assert hop.sending_s >= 0


@pytest.fixture
def peers_here(monkeypatch: pytest.MonkeyPatch) -> None:
    """Locate the peers relative to these tests, in case fleettrio is installed elsewhere."""
    monkeypatch.setattr("fleettrio.bench.peers.checkout", lambda: pathlib.Path(__file__).resolve().parents[2])


@pytest.mark.release
@pytest.mark.usefixtures("peers_here")
@pytest.mark.parametrize("name", ["raw socket", "aio-pika"])
def test_peer_delivers_every_message_and_answers_every_call(context: Context, name: str) -> None:
    peers = Peers(context)
    assert peers.hop(PEERS[name], 60, 16).count == 60
    assert len(peers.trips(PEERS[name], 5)) == 5


@pytest.mark.usefixtures("peers_here")
def test_uninstalled_peer_raises_peer_missing() -> None:
    with pytest.raises(PeerMissing, match="no_such_library"):
        command_of(Peer("nobody", "nobody.py", "no_such_library", 1.0))


def test_peer_far_below_expected_share_is_suspect() -> None:
    assert suspect(PEERS["pika"], 0.3)
    assert not suspect(PEERS["pika"], 0.4)


def test_process_failure_includes_last_error_line() -> None:
    command = [sys.executable, "-c", "raise SystemExit('no broker there')"]
    with (
        run_process(command, b"", clean_environment()) as broken,
        pytest.raises(MeasurementFailed, match="no broker there"),
    ):
        wait_ready(broken)
    with (
        run_process(command, b"", clean_environment()) as broken,
        pytest.raises(MeasurementFailed, match="no broker there"),
    ):
        last_line(broken)


def test_process_is_killed_when_block_raises() -> None:
    command = [sys.executable, "-c", "import time; print('READY', flush=True); time.sleep(60)"]
    found: list[subprocess.Popen[bytes]] = []
    with contextlib.suppress(KeyboardInterrupt), run_process(command, b"", clean_environment()) as process:
        wait_ready(process)
        found.append(process)
        raise KeyboardInterrupt
    assert found[0].returncode == -signal.SIGKILL
    with pytest.raises(ProcessLookupError):
        os.kill(found[0].pid, 0)


@pytest.mark.release
@pytest.mark.usefixtures("peers_here")
def test_baseline_stores_and_receipts_every_message(context: Context) -> None:
    peers = Peers(context)
    for _ in range(2):  # A receipt left over from the first round would be rejected or miscounted in the second.
        assert len(peers.trips(BASELINE, 5)) == 5
        assert peers.hop(BASELINE, 300, 64).count == 300
    for side, table in (("publish", "outbox"), ("consume", "inbox")):
        with contextlib.closing(sqlite3.connect(peers.folder / f"{side}.db")) as store:
            assert store.execute(f"SELECT count(*), sum(done) FROM {table}").fetchone() == (600, 600)  # noqa: S608
