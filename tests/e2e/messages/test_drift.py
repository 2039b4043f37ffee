"""Drift detection when code changes between sending and delivery, on two hosts with real panes and repositories."""

from pathlib import Path

import pytest

from fleettrio.testing.agents.room import StandIn, TmuxRoom
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.calls import view, wait_status_text
from tests.support.repositories import Repo

FILE = "crates/adapters/src/herdr.rs"


@pytest.fixture(scope="module")
def ours(tmp_path_factory: pytest.TempPathFactory) -> Repo:
    """Create the sender's worktree on alpha."""
    return Repo.new(tmp_path_factory.mktemp("alpha") / "project", crates__adapters__src__herdr_rs="one\n")


@pytest.fixture(scope="module")
def theirs(ours: Repo, tmp_path_factory: pytest.TempPathFactory) -> Repo:
    """Create the worker's worktree on beta: a clone on another branch, with one commit of its own."""
    folder = tmp_path_factory.mktemp("beta") / "checkout"
    ours.git("clone", "-q", ours.cwd, str(folder))
    repo = Repo(folder)
    repo.git("checkout", "-q", "-b", "feature")
    repo.commit(-10, "w9", crates__adapters__src__herdr_rs="of the feature\n")
    return repo


@pytest.fixture(scope="module")
def worker(fleet: Fleet, room: TmuxRoom, theirs: Repo) -> StandIn:
    agent = room.place()
    wait_until("the worker is on the screen", lambda: "stand-in agent" in room.screen(agent.pane))
    attach = ("attach", "--name", "w9", "--pane", agent.target, "--harness", "script")
    fleet["beta"].ok(*attach, cwd=theirs.folder)
    wait_until("alpha knows the worker's HEAD", lambda: (seen := fleet["alpha"].agent("w9@beta")) and seen.head)
    return agent


def _wait_for_turn(worker: StandIn, text: str) -> str:
    return str(
        wait_until("the message is delivered", lambda: next((turn for turn in worker.turns() if text in turn), ""))
    )


def _block(room: TmuxRoom, worker: StandIn) -> None:
    """Open a dialog in the worker, which blocks delivery until `worker.finish()` is called."""
    worker.open_dialog()
    wait_until("the dialog is open", lambda: "1. Yes" in room.screen(worker.pane))


def test_different_branches_are_not_reported_as_drift(fleet: Fleet, worker: StandIn, ours: Repo) -> None:
    send = ("send", "w9@beta", f"look at {FILE} as it is", "--wait=delivered")
    done = fleet["alpha"].ok(*send, cwd=ours.folder)
    assert "delivered" in done.text
    assert "stale" not in _wait_for_turn(worker, "as it is")


def test_drift_note_appears_in_pane_and_in_show_on_both_hosts(
    fleet: Fleet, room: TmuxRoom, worker: StandIn, ours: Repo, theirs: Repo
) -> None:
    _block(room, worker)
    first = theirs.head
    short = fleet["alpha"].ok("send", "w9@beta", "rename it", "--path", FILE, cwd=ours.folder).text.split()[0]
    for minute, content in enumerate(("two\n", "three\n")):
        theirs.commit(minute + 1, "w9-pj", crates__adapters__src__herdr_rs=content)
    theirs.commit(4, "lead", notes_md="unrelated\n")
    worker.finish()
    note = f"w9-pj · HEAD {first[:7]} → {theirs.head[:7]}, 3 commits"
    framed = " ".join(_wait_for_turn(worker, "rename it").split())
    assert "stale: herdr.rs" in framed
    assert note in framed

    wait_until("the sender has the note", lambda: note in view(fleet["alpha"], short).stale)
    for host in fleet.hosts.values():
        assert note in " ".join(host.ok("show", short).text.split())


def test_on_stale_drop_discards_message_and_reports_reason(
    fleet: Fleet, room: TmuxRoom, worker: StandIn, ours: Repo, theirs: Repo
) -> None:
    _block(room, worker)
    alpha = fleet["alpha"]
    send = ("send", "w9@beta", "only as it was", "--path", FILE, "--on-stale", "drop")
    short = alpha.ok(*send, cwd=ours.folder).text.split()[0]
    theirs.write(9, crates__adapters__src__herdr_rs="mid-edit\n")
    worker.finish()
    wait_status_text(alpha, short, "stale-dropped")
    (dropped,) = alpha.ok("show", short, "--json").json()["messages"]
    assert "herdr.rs" in dropped["sentence"]
    assert "uncommitted" in dropped["sentence"]
    after = alpha.cli("send", "w9@beta", "and this one", "--wait=delivered", cwd=ours.folder)
    assert after.code == 0, after.err
    assert not any("only as it was" in turn for turn in worker.turns())


def test_send_outside_repository_works_unless_path_is_given(fleet: Fleet, worker: StandIn, tmp_path: Path) -> None:
    alpha = fleet["alpha"]
    assert alpha.ok("send", "w9@beta", "from nowhere", "--wait=delivered", cwd=tmp_path).code == 0
    refused = alpha.cli("send", "w9@beta", "about what?", "--path", "a.rs", cwd=tmp_path)
    assert refused.code == 2
    assert str(tmp_path) in refused.err
    assert "--path" in refused.err
