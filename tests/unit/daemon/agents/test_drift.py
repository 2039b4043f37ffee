"""Drift notes between two hosts with real repositories: in the frame, for pull clients and at the sender."""

import dataclasses
from collections.abc import AsyncIterator
from pathlib import Path

import msgspec
import pytest
import trio

from fleettrio import schema
from fleettrio.core.model.unchecked import unchecked
from fleettrio.daemon.agents.drift import announce_worktree, run_root_walks
from fleettrio.daemon.git import repository
from fleettrio.daemon.git.roots import NEARBY
from fleettrio.daemon.methods.messages.inspect import InspectMethods
from fleettrio.daemon.socket.auth.callers import Caller
from fleettrio.daemon.socket.jsonrpc import CallError
from fleettrio.daemon.socket.service import Connection
from fleettrio.testing.histories import make_history
from tests.support.broker_model.session import MemoryBroker
from tests.support.core.builders import agent
from tests.support.repositories import Repo
from tests.support.runtime_host import LIMIT_S, Pane, RuntimeHost, running, until, until_stored

HERDR = "crates/src/herdr.rs"
HERE = Connection(pid=1, uid=0)


@dataclasses.dataclass
class Stage:
    """Two hosts. alpha's lead works in `repo`; beta's pane worker and pull client work in its clone, `theirs`."""

    alpha: RuntimeHost
    beta: RuntimeHost
    repo: Repo
    theirs: Repo

    async def send(self, to: str, body: str = "do it", sender: str = "human", **options: object) -> schema.MessageView:
        params = schema.Send(to=[to], body=body.encode(), cwd=self.repo.cwd, **options)  # type: ignore[arg-type]
        caller = Caller(self.alpha.gid(sender), sender, sender == "human")
        return (await InspectMethods(self.alpha.executor).sending.send(params, caller, HERE)).messages[0]

    async def shown(self, view: schema.MessageView) -> schema.MessageView:
        caller = Caller(self.alpha.gid("human"), "human", True)
        shown = await InspectMethods(self.alpha.executor).show(schema.Show(view.msg_id), caller, HERE)
        return next(view for view in shown.messages if view.direction == "out")

    @property
    def pane(self) -> Pane:
        return self.beta.panes[self.beta.gid("worker")]

    async def wait_for(self, view: schema.MessageView, state: str) -> schema.MessageView:
        await until_stored(lambda: self.alpha.is_sent_state(view.msg_id, view.gid, state), f"{state} at the sender")  # type: ignore[arg-type]
        return await self.shown(view)


@pytest.fixture(autouse=True)
def _long_git_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    """Allow git more time, in case the machine is busy."""
    for module in ("git.repository", "agents.drift", "methods.messages.causal"):
        monkeypatch.setattr(f"fleettrio.daemon.{module}.LIMIT_S", LIMIT_S)


@pytest.fixture
async def stage(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Stage]:
    monkeypatch.setattr("fleettrio.core.fleet.presence.DEBOUNCE_S", 0.05)
    repo = Repo.new(tmp_path / "lead", crates__src__herdr_rs="one\n", other_md="text\n")
    repo.git("clone", "-q", repo.cwd, str(tmp_path / "elsewhere"))
    theirs = Repo(tmp_path / "elsewhere")
    broker = MemoryBroker()
    lead = agent("lead", "alpha", takes="pull", transport="pull", cwd=repo.cwd)
    worker = agent("worker", "beta", cwd=f"{theirs.cwd}/crates")
    puller = agent("puller", "beta", takes="pull", transport="pull", cwd=theirs.cwd)
    async with (
        running("alpha", tmp_path, broker, [lead]) as alpha,
        running("beta", tmp_path, broker, [worker, puller]) as beta,
    ):
        await announce_worktree(beta.gid("puller"), beta.executor)
        place = alpha.gateway.roster.repo_and_head
        for name in ("worker", "puller"):
            await until(lambda name=name: place(beta.gid(name))[1] == theirs.head, f"where {name} is")  # type: ignore[misc]
        yield Stage(alpha, beta, repo, theirs)


async def test_drift_note_reaches_the_agent_and_the_sender(stage: Stage) -> None:
    stage.pane.not_ready = "it is busy"
    first = stage.theirs.head
    sent = await stage.send("worker@beta", f"please rename it in {HERDR}")
    stage.theirs.commit(5, "w9", crates__src__herdr_rs="two\n")
    stage.pane.not_ready = ""
    await until(lambda: stage.pane.texts, "the frame")
    framed = stage.pane.texts[0].framed
    view = await stage.wait_for(sent, "injected")
    assert view.stale.startswith("herdr.rs ")
    (note,) = [line for line in framed.splitlines() if "stale: herdr.rs " in line]
    assert "w9" in note
    assert f"{first[:7]} → {stage.theirs.head[:7]}, 1 commit" in note
    place = stage.alpha.gateway.roster.repo_and_head
    await until(lambda: place(stage.beta.gid("worker"))[1] == stage.theirs.head, "the new HEAD")


async def test_unchanged_worktree_gets_no_drift_note(stage: Stage) -> None:
    stage.repo.commit(-1, "lead", other_md="another branch of work\n")  # changes only the sender's worktree
    sent = await stage.send("worker@beta", paths=[HERDR, "other.md"])
    await until(lambda: stage.pane.texts, "the frame")
    assert "stale" not in stage.pane.texts[0].framed
    assert (await stage.wait_for(sent, "injected")).stale == ""


async def test_on_stale_drop_fails_the_message_without_typing_it(stage: Stage) -> None:
    stage.pane.not_ready = "it is busy"
    sent = await stage.send("worker@beta", paths=[HERDR], on_stale="drop")
    stage.theirs.write(5, crates__src__herdr_rs="mid-edit\n")
    stage.pane.not_ready = ""
    view = await stage.wait_for(sent, "failed")
    assert (view.reason, view.exit_code) == ("stale-dropped", 3)
    assert "herdr.rs" in view.detail
    assert "uncommitted" in view.detail
    assert "herdr.rs" in view.sentence
    assert stage.pane.texts == []


async def test_pull_client_gets_the_drift_note(stage: Stage) -> None:
    sent = await stage.send("puller@beta", paths=[HERDR])
    await stage.wait_for(sent, "held")
    stage.theirs.commit(5, "w9", crates__src__herdr_rs="two\n")
    messages, caller = InspectMethods(stage.beta.executor), Caller(stage.beta.gid("puller"), "puller")
    pulled = await messages.waiting.pull(schema.Pull(), caller, HERE)
    (note,) = [message.stale for message in pulled.messages]
    assert note.startswith("herdr.rs ")
    assert "w9" in note
    await messages.waiting.confirm(schema.Confirm(pulled.cursor), caller, HERE)
    assert (await stage.wait_for(sent, "drained")).stale == note


async def test_hanging_git_delays_delivery_only_until_its_timeout(
    stage: Stage, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    stage.pane.not_ready = "it is busy"
    sent = await stage.send("worker@beta", paths=[HERDR])
    stage.theirs.commit(5, "w9")  # an unchanged HEAD needs no git
    (tmp_path / "bin").mkdir()
    program = tmp_path / "bin" / "git"
    program.write_text("#!/bin/sh\nexec sleep 600\n")
    program.chmod(0o755)
    monkeypatch.setenv("PATH", str(program.parent), prepend=":")
    monkeypatch.setattr(repository, "LIMIT_S", 0.2)
    stage.pane.not_ready = ""
    await until(lambda: stage.pane.texts, "the frame")
    note = unchecked(repository.TOO_SLOW).note
    assert (await stage.wait_for(sent, "injected")).stale == note
    assert note in stage.pane.texts[0].framed


async def test_pull_client_is_told_that_the_check_failed(stage: Stage) -> None:
    sent = await stage.send("puller@beta", paths=[HERDR], on_stale="drop")
    await stage.wait_for(sent, "held")
    (stage.theirs.folder / ".git" / "HEAD").write_text("damaged")
    caller = Caller(stage.beta.gid("puller"), "puller")
    pulled = await InspectMethods(stage.beta.executor).waiting.pull(schema.Pull(), caller, HERE)
    assert ["rev-parse" in message.stale for message in pulled.messages] == [True]


async def test_pull_client_is_told_that_the_queue_of_checks_was_full(stage: Stage, monkeypatch) -> None:
    full, _unread = trio.open_memory_channel(0)
    monkeypatch.setattr(stage.beta.executor, "_drift_checks", full)
    sent = await stage.send("puller@beta", paths=[HERDR], on_stale="drop")
    await stage.wait_for(sent, "held")
    await stage.beta.send("puller")  # has no snapshot
    caller = Caller(stage.beta.gid("puller"), "puller")
    waiting = InspectMethods(stage.beta.executor).waiting
    pulled = await waiting.pull(schema.Pull(), caller, HERE)
    note, no_note = (message.stale for message in pulled.messages)
    assert note.startswith(unchecked("\0").note.partition("\0")[0])
    assert (bool(note), no_note) == (True, "")
    await waiting.confirm(schema.Confirm(pulled.cursor), caller, HERE)
    assert (await stage.wait_for(sent, "drained")).stale == note


async def test_moved_head_is_stale_even_if_the_files_cannot_be_compared(stage: Stage) -> None:
    stage.pane.not_ready = "it is busy"
    sent = await stage.send("worker@beta", paths=[HERDR], on_stale="drop")
    head = stage.theirs.commit(5, "w9", crates__src__herdr_rs="two\n")
    tree = stage.theirs.git("rev-parse", "HEAD^{tree}")
    (stage.theirs.folder / ".git" / "objects" / tree[:2] / tree[2:]).unlink()
    stage.pane.not_ready = ""
    view = await stage.wait_for(sent, "failed")
    assert view.reason == "stale-dropped"
    assert head[:7] in view.detail
    assert "ls-tree" in view.detail


async def test_worktree_is_announced_when_its_long_walk_ends(
    stage: Stage, tmp_path: Path, nursery: trio.Nursery
) -> None:
    long, roster = Repo(make_history(tmp_path / "long", 2 * NEARBY, "walker")), stage.beta.gateway.roster
    gid = stage.beta.gid("puller")
    roster.put(msgspec.structs.replace(roster.entities[gid], cwd=long.cwd))
    nursery.start_soon(run_root_walks, stage.beta.executor)
    await repository.inspect_worktree(long.cwd)
    await until(lambda: stage.alpha.gateway.roster.repo_and_head(gid)[1] == long.head, "the announcement")


async def test_message_is_requeued_when_the_drift_check_is_cancelled(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    repo = Repo.new(tmp_path / "work", a_rs="one\n")
    worker = agent("worker", "beta", cwd=repo.cwd)
    async with running("beta", tmp_path, MemoryBroker(), [worker], connected=False) as beta:
        checking = trio.Event()

        async def hang(*_: object) -> None:
            checking.set()
            await trio.sleep_forever()

        monkeypatch.setattr("fleettrio.daemon.agents.drift.compare_worktree", hang)
        params = schema.Send(to=["worker"], body=b"look", cwd=repo.cwd)
        caller = Caller(beta.gid("human"), "human", True)
        sent = (await InspectMethods(beta.executor).sending.send(params, caller, HERE)).messages[0]
        await checking.wait()
    async with running("beta", tmp_path, MemoryBroker(), [worker], connected=False, deliver=False) as beta:
        assert await beta.is_state(sent.msg_id, "worker", "waiting")  # type: ignore[arg-type]


# --- validation of the sender's worktree snapshot


@pytest.mark.parametrize(
    ("options", "why"),
    [
        ({"paths": ["../secret"]}, r"\.\./secret"),
        ({"paths": ["nothing.rs"]}, r"nothing\.rs"),
        ({"paths": [f"{i}.rs" for i in range(25)]}, r"\b24\b"),
    ],
)
async def test_invalid_paths_are_a_usage_error(stage: Stage, options: object, why: str) -> None:
    with pytest.raises(CallError, match=why) as refused:
        await stage.send("worker@beta", **options)  # type: ignore[arg-type]
    assert refused.value.exit_code == 2


async def test_agent_may_snapshot_only_its_own_worktree(stage: Stage, tmp_path: Path) -> None:
    other = Repo.new(tmp_path / "other", secret_env="x\n")
    await stage.send("worker@beta", sender="lead", paths=[HERDR])
    stage.repo = other
    with pytest.raises(CallError, match=r"(?<!/)\blead\b"):
        await stage.send("worker@beta", sender="lead", paths=["secret.env"])
    await stage.send("worker@beta", "and that", sender="lead")  # sent without a snapshot
    await until(lambda: len(stage.pane.texts) == 2, "both")
    rows = await stage.beta.store.inbox_rows(stage.beta.gid("worker"))
    assert [row.has_causal for row in rows] == [False, True]  # newest first


async def test_on_stale_drop_is_refused_outside_a_repository(stage: Stage, tmp_path: Path) -> None:
    (tmp_path / "plain").mkdir()
    stage.repo = Repo(tmp_path / "plain")
    await stage.send("worker@beta")
    with pytest.raises(CallError, match=r"\bgit\b") as refused:
        await stage.send("worker@beta", on_stale="drop")
    assert refused.value.hint


async def test_agent_without_a_working_directory_gets_no_drift_check(stage: Stage) -> None:
    gid = stage.beta.gid("puller")
    entity = stage.beta.gateway.roster.entities[gid]
    stage.beta.gateway.roster.put(msgspec.structs.replace(entity, cwd=""))
    sent = await stage.send("puller@beta", paths=[HERDR])
    await stage.wait_for(sent, "held")
    stage.theirs.commit(5, "w9", crates__src__herdr_rs="two\n")
    pulled = await InspectMethods(stage.beta.executor).waiting.pull(schema.Pull(), Caller(gid, "puller"), HERE)
    assert [message.stale for message in pulled.messages] == [""]
