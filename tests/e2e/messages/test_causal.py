"""A malicious `causal` field neither blocks its message nor reveals anything about files outside the worktree."""

import functools
import hashlib
from pathlib import Path

import pytest

from fleettrio.testing.agents.room import StandIn, TmuxRoom
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.waiting import wait_until
from fleettrio.wire.causal import MAX_CAUSAL, MAX_PATHS
from fleettrio.wire.plain import dump_plain
from tests.support.e2e.forger import raw_client, valid_message
from tests.support.repositories import Repo

SECRET = b"the code for the door\n"
RIGHT, WRONG = hashlib.sha256(SECRET).digest(), bytes(32)


@pytest.fixture(scope="module")
def repo(tmp_path_factory: pytest.TempPathFactory) -> Repo:
    """Create the worker's repository, with a symlink to a secret file outside it."""
    folder = tmp_path_factory.mktemp("beta")
    (folder / "secret").write_bytes(SECRET)
    repo = Repo.new(folder / "project", a_py="one\n")
    (repo.folder / "link").symlink_to(folder / "secret")
    return repo


@pytest.fixture(scope="module")
def worker(fleet: Fleet, room: TmuxRoom, repo: Repo) -> StandIn:
    agent = room.place()
    wait_until("the worker is on the screen", lambda: "stand-in agent" in room.screen(agent.pane))
    attach = ("attach", "--name", "careful", "--pane", agent.target, "--harness", "script")
    fleet["beta"].ok(*attach, cwd=repo.folder)
    wait_until("alpha sees the worker", lambda: fleet["alpha"].agent("careful@beta"))
    return agent


def encode_snapshot(repo: Repo, *paths: str, fingerprint: bytes = WRONG, head: str = "") -> bytes:
    fingerprints = [fingerprint] * len(paths)
    return dump_plain(
        {"repo": repo.head, "head": head or repo.head, "paths": list(paths), "fingerprints": fingerprints}
    )


def malicious_snapshots(repo: Repo) -> dict[str, bytes]:
    absolute: Path = repo.folder.parent / "secret"
    return {
        "noise": b"\xff" * 64,
        "out of the tree": encode_snapshot(repo, "../secret"),
        "an absolute path": encode_snapshot(repo, str(absolute)),
        "git's own files": encode_snapshot(repo, ".git/config"),
        "a head that is an option": encode_snapshot(repo, "a.py", head="--output=/tmp/x"),
        "too many paths": encode_snapshot(repo, *(f"f{number}" for number in range(MAX_PATHS + 1)))[:MAX_CAUSAL],
        "through a link, with the right fingerprint": encode_snapshot(repo, "link", fingerprint=RIGHT),
        "through a link, with a wrong one": encode_snapshot(repo, "link", fingerprint=WRONG),
    }


def test_malicious_snapshot_is_delivered_without_drift_note(fleet: Fleet, worker: StandIn, repo: Repo) -> None:
    alpha, beta = fleet["alpha"], fleet["beta"]
    agent = alpha.agent("careful@beta")
    assert agent is not None
    sessions = beta.log.count("session open")
    forged = {
        case: valid_message(alpha, agent.gid, case.encode(), causal=causal)
        for case, causal in malicious_snapshots(repo).items()
    }
    with raw_client(fleet) as raw:
        assert {message.send(raw) for message in forged.values()} == {"ack"}
    for case, message in forged.items():
        turn = wait_until(f"the message is delivered: {case}", functools.partial(_find_turn, worker, case))
        assert "stale" not in turn, case
        assert beta.ok("show", message.fields["msgId"], "--json").json()["messages"][0]["stale"] == ""
    assert beta.log.count("session open") == sessions
    done = alpha.ok("send", "careful@beta", "and a good one", "--wait=delivered")
    assert "delivered" in done.text


def _find_turn(worker: StandIn, text: str) -> str:
    return next((turn for turn in worker.turns() if f"│ {text}\n" in turn), "")
