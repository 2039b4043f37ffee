"""Drift detection against real git worktrees, including malicious `causal` fields."""

import os
import shutil
from pathlib import Path

import pytest
import trio

from fleettrio.core.model.drift import Drift, Relation, drift
from fleettrio.daemon.git import repository
from fleettrio.daemon.git.command import GitError
from fleettrio.daemon.git.files import MAX_BYTES, FingerprintError, read_file
from fleettrio.daemon.git.repository import compare_worktree, inspect_worktree, mentioned_paths, take_snapshot
from fleettrio.git.safety import find_worktree_root
from fleettrio.ids import WallMs
from fleettrio.wire.causal import MAX_PATHS, Causal
from tests.support.repositories import MESSAGE_TIME, Repo

TIMEOUT_S = 60.0
SOURCE_FILE = "crates/src/herdr.rs"


async def drift_in(tree: Repo, causal: Causal) -> Drift | None:
    """Return the drift reported for a message with this snapshot if it were delivered in `tree` now."""
    seen = await compare_worktree(tree.cwd, causal)
    return drift(causal, seen, WallMs(MESSAGE_TIME)) if seen else None


async def causal_from(sender: Repo, head: str, *paths: str) -> Causal:
    snapshot = await take_snapshot(sender.cwd, paths)
    assert snapshot is not None
    return snapshot.causal(head)


def assert_drift(found: Drift | None, *fragments: str, is_stale: bool = True) -> None:
    """Check that drift was reported, with each fragment exactly once in its note."""
    assert found is not None
    assert found.is_stale is is_stale
    assert [found.note.count(fragment) for fragment in fragments] == [1] * len(fragments), found.note


@pytest.fixture(autouse=True)
def _long_git_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    """Allow git to be slow on a busy machine. The timeout is tested separately."""
    monkeypatch.setattr(repository, "LIMIT_S", TIMEOUT_S)


@pytest.fixture
def repo(tmp_path: Path) -> Repo:
    return Repo.new(tmp_path / "work", crates__src__herdr_rs="one\n", other_md="text\n")


# --- changes that are drift ---------------------------------------------------------------------


async def test_unchanged_worktree_has_no_drift(repo: Repo) -> None:
    assert await drift_in(repo, await causal_from(repo, repo.head, SOURCE_FILE, "other.md")) is None


async def test_note_names_commits_paths_and_author(repo: Repo) -> None:
    causal, first = await causal_from(repo, repo.head, SOURCE_FILE, "other.md"), repo.head
    repo.commit(5, "w9", crates__src__herdr_rs="two\n")
    repo.commit(7, "w3", unrelated_txt="x\n")
    repo.commit(12, "w9", crates__src__herdr_rs="three\n")
    found = await drift_in(repo, causal)
    assert_drift(found, "herdr.rs", "twice", "12 min", "w9", f"{first[:7]} → {repo.head[:7]}", "3 commits")
    assert found is not None
    assert "w3" not in found.note
    assert "other.md" not in found.note


async def test_each_author_is_named_once(repo: Repo) -> None:
    causal = await causal_from(repo, repo.head, SOURCE_FILE)
    for at, by in enumerate(["w9", "w3", "w9"]):
        repo.commit(at + 1, by, crates__src__herdr_rs=f"{at}\n")
    assert_drift(await drift_in(repo, causal), "herdr.rs", "3 times", "3 min", "w9", "w3")


async def test_commit_older_than_the_message_is_reported_relative_to_the_base_commit(repo: Repo) -> None:
    """The HEAD that the recipient last announced can be slightly out of date."""
    causal, first = await causal_from(repo, repo.head, SOURCE_FILE), repo.head
    repo.commit(-5, "w9", crates__src__herdr_rs="two\n")
    found = await drift_in(repo, causal)
    assert found is not None
    assert_drift(found, "herdr.rs", "once", "w9")
    assert first[:7] in found.note.split(" · ")[0]


async def test_uncommitted_change_is_reported(repo: Repo) -> None:
    causal = await causal_from(repo, repo.head, SOURCE_FILE)
    repo.write(3, crates__src__herdr_rs="mid-edit\n")
    assert_drift(await drift_in(repo, causal), "herdr.rs", "uncommitted", "3 min")


async def test_deleted_file_is_reported(repo: Repo) -> None:
    causal = await causal_from(repo, repo.head, SOURCE_FILE)
    (repo.folder / SOURCE_FILE).unlink()
    assert_drift(await drift_in(repo, causal), "herdr.rs", "deleted", "uncommitted")


async def test_files_with_the_same_name_are_reported_by_path(tmp_path: Path) -> None:
    repo = Repo.new(tmp_path / "work", a__mod_rs="1\n", b__mod_rs="1\n")
    causal = await causal_from(repo, repo.head, "a/mod.rs", "b/mod.rs")
    repo.commit(1, "w9", b__mod_rs="2\n")
    found = await drift_in(repo, causal)
    assert found is not None
    assert_drift(found, "b/mod.rs", "once")
    assert "a/mod.rs" not in found.note


async def test_note_stays_short_when_many_files_changed(tmp_path: Path) -> None:
    files = {f"file{i}_txt": "1\n" for i in range(MAX_PATHS)}
    repo = Repo.new(tmp_path / "work", **files)
    causal = await causal_from(repo, repo.head, *(name.replace("_", ".") for name in files))
    repo.commit(1, "w9" * 200, **dict.fromkeys(files, "2\n"))
    found = await drift_in(repo, causal)
    assert found is not None
    assert len(found.note) <= 400
    omitted = len(files) - found.note.count(".txt")
    assert omitted > 0
    assert str(omitted) in found.note.split()


async def test_message_from_an_outdated_clone_is_stale(repo: Repo, tmp_path: Path) -> None:
    """The sender wrote about its own checkout, whichever HEAD the recipient had announced."""
    repo.git("clone", "-q", repo.cwd, str(tmp_path / "clone"))
    sender = Repo(tmp_path / "clone")
    repo.commit(-10, "w9", crates__src__herdr_rs="two\n")
    commits = (f"{sender.head[:7]} → {repo.head[:7]}", "1 commit")
    for announced in (repo.head, sender.head, ""):
        assert_drift(
            await drift_in(repo, await causal_from(sender, announced, SOURCE_FILE)), "herdr.rs", "once", "w9", *commits
        )
    found = await drift_in(repo, await causal_from(sender, repo.head, "other.md"))
    assert_drift(found, *commits)
    assert found is not None
    assert "other.md" not in found.note
    sender.git("pull", "-q")
    assert await drift_in(repo, await causal_from(sender, repo.head, SOURCE_FILE, "other.md")) is None


@pytest.mark.parametrize("where", ["ahead", "diverged", "detached"])
async def test_message_from_a_clone_that_is_not_behind_is_not_stale(repo: Repo, tmp_path: Path, where: str) -> None:
    repo.git("clone", "-q", repo.cwd, str(tmp_path / "clone"))
    sender = Repo(tmp_path / "clone")
    match where:
        case "ahead":
            sender.commit(-20, "lead", crates__src__herdr_rs="of the sender\n")
        case "diverged":
            sender.commit(-20, "lead", crates__src__herdr_rs="of the sender\n")
            repo.commit(-10, "w9", crates__src__herdr_rs="two\n")
        case _:
            sender.git("checkout", "-q", "--detach")
            repo.commit(-10, "w9", crates__src__herdr_rs="two\n")
    assert await drift_in(repo, await causal_from(sender, repo.head, SOURCE_FILE)) is None


# --- differences that are not drift -------------------------------------------------------------


async def test_worktrees_on_different_branches_do_not_make_a_message_stale(repo: Repo, tmp_path: Path) -> None:
    worker = repo.worktree(tmp_path / "wt", "feature")
    worker.commit(-30, "w9", crates__src__herdr_rs="of the feature\n")
    causal = await causal_from(repo, worker.head, SOURCE_FILE, "other.md")
    assert await drift_in(worker, causal) is None
    worker.commit(4, "w9", crates__src__herdr_rs="more of it\n")
    assert_drift(await drift_in(worker, causal), "herdr.rs", "once", "4 min", "w9", f"→ {worker.head[:7]}")


async def test_earlier_uncommitted_work_of_the_recipient_is_not_drift(repo: Repo, tmp_path: Path) -> None:
    worker = repo.worktree(tmp_path / "wt", "feature")
    worker.write(-10, crates__src__herdr_rs="half done\n")
    assert await drift_in(worker, await causal_from(repo, worker.head, SOURCE_FILE)) is None


async def test_branch_switch_is_reported_but_stale_only_if_a_file_changed(repo: Repo, tmp_path: Path) -> None:
    worker = repo.worktree(tmp_path / "wt", "feature")
    worker.commit(-30, "w9", feature_txt="x\n")
    causal = await causal_from(repo, worker.head, SOURCE_FILE)
    worker.git("checkout", "-q", "-b", "second", "main")
    assert_drift(await drift_in(worker, causal), "branch", causal.head[:7], worker.head[:7], is_stale=False)
    worker.commit(8, "w9", crates__src__herdr_rs="new\n")
    assert_drift(await drift_in(worker, causal), "herdr.rs", "once", "8 min", "w9", "branch", causal.head[:7])


async def test_drift_is_detected_on_a_detached_head(repo: Repo) -> None:
    repo.git("checkout", "-q", "--detach")
    causal, first = await causal_from(repo, repo.head), repo.head
    assert await drift_in(repo, causal) is None
    repo.commit(1, "w9", new_txt="x\n")
    assert_drift(await drift_in(repo, causal), f"{first[:7]} → {repo.head[:7]}", "1 commit")


async def test_clone_at_another_path_is_the_same_repository(repo: Repo, tmp_path: Path) -> None:
    repo.git("clone", "-q", repo.cwd, str(tmp_path / "elsewhere" / "checkout"))
    other = Repo(tmp_path / "elsewhere" / "checkout")
    for file in other.folder.rglob("*.*"):
        os.utime(file, (MESSAGE_TIME / 1000 - 999, MESSAGE_TIME / 1000 - 999))
    causal = await causal_from(repo, other.head, SOURCE_FILE)
    assert await drift_in(other, causal) is None
    other.commit(2, "w9", crates__src__herdr_rs="two\n")
    found = await drift_in(other, causal)
    assert found is not None
    assert "w9" in found.note


async def test_unknown_commit_is_reported_but_stale_only_if_a_file_changed(repo: Repo) -> None:
    causal = await causal_from(repo, "c" * 40, SOURCE_FILE)
    assert_drift(await drift_in(repo, causal), "commit", causal.head[:7], repo.head[:7], is_stale=False)
    repo.write(-5, crates__src__herdr_rs="other\n")
    found = await drift_in(repo, causal)
    assert found is not None
    assert found.is_stale


async def test_without_a_base_commit_only_later_changes_are_drift(repo: Repo, tmp_path: Path) -> None:
    worker = repo.worktree(tmp_path / "wt", "feature")
    worker.commit(-30, "w9", crates__src__herdr_rs="of the feature\n")
    causal = await causal_from(repo, "", SOURCE_FILE)
    assert await drift_in(worker, causal) is None
    worker.write(6, crates__src__herdr_rs="later\n")
    assert_drift(await drift_in(worker, causal), "herdr.rs", "uncommitted", "6 min")


async def test_another_repository_gets_no_note(repo: Repo, tmp_path: Path) -> None:
    other = Repo.new(tmp_path / "other", crates__src__herdr_rs="something else\n")
    other.commit(3, "w9", crates__src__herdr_rs="again\n")
    assert await drift_in(other, await causal_from(repo, "", SOURCE_FILE)) is None


async def test_history_that_was_replaced_after_the_send_is_drift(repo: Repo) -> None:
    causal = await causal_from(repo, repo.head, SOURCE_FILE)
    repo.git("checkout", "-q", "--orphan", "fresh")
    repo.commit(3, "w9", crates__src__herdr_rs="again\n")
    assert_drift(await drift_in(repo, causal), "herdr.rs", causal.head[:7])


async def test_shallow_clone_reports_drift_only_for_commits_it_has(repo: Repo, tmp_path: Path) -> None:
    first = repo.head
    causal = await causal_from(repo, first, SOURCE_FILE)
    repo.commit(1, "w9", crates__src__herdr_rs="two\n")
    repo.git("clone", "-q", "--depth", "1", f"file://{repo.cwd}", str(tmp_path / "shallow"))
    shallow = Repo(tmp_path / "shallow")
    info = await inspect_worktree(shallow.cwd)
    assert info is not None
    assert (info.repo, info.head, info.is_shallow) == ("", repo.head, True)
    with pytest.raises(GitError):  # no snapshot without the root commit
        await take_snapshot(shallow.cwd, ())
    with pytest.raises(GitError):  # the commit is missing, so this may be another repository
        await drift_in(shallow, causal)
    at_the_tip = await causal_from(repo, repo.head, SOURCE_FILE)
    assert await drift_in(shallow, at_the_tip) is None
    shallow.write(2, crates__src__herdr_rs="three\n")
    found = await drift_in(shallow, at_the_tip)
    assert found is not None
    assert "uncommitted" in found.note


async def test_sha256_repository_is_supported(tmp_path: Path) -> None:
    repo = Repo.new(tmp_path / "work")
    shutil.rmtree(repo.folder / ".git")
    repo.git("init", "-q", "-b", "main", "--object-format=sha256")
    repo.commit(-60, "lead", a_rs="one\n")
    worker = repo.worktree(tmp_path / "wt", "feature")
    worker.commit(-30, "w9", a_rs="of the feature\n")
    causal = await causal_from(repo, worker.head, "a.rs")
    assert len(causal.head) == 64
    assert await drift_in(worker, causal) is None
    worker.commit(4, "w9", a_rs="more\n")
    found = await drift_in(worker, causal)
    assert found is not None
    assert "w9" in found.note


async def test_submodule_is_a_separate_repository(repo: Repo, tmp_path: Path) -> None:
    library = Repo.new(tmp_path / "library", lib_rs="one\n")
    repo.git("submodule", "--quiet", "add", library.cwd, "vendor")
    repo.commit(-20, "lead")
    inside = Repo(repo.folder / "vendor")
    info = await inspect_worktree(inside.cwd)
    assert info is not None
    assert (info.tree, info.repo) == (inside.cwd, library.head)
    causal = await causal_from(repo, repo.head, "vendor/lib.rs")
    assert await drift_in(repo, causal) is None
    inside.write(2, lib_rs="two\n")
    found = await drift_in(repo, causal)
    assert found is not None
    assert "lib.rs" in found.note
    with pytest.raises(FingerprintError, match="vendor"):
        await take_snapshot(repo.cwd, ["vendor"])


@pytest.mark.parametrize("kind", ["no repository", "no commit yet", "bare", "gone", "relative"])
async def test_directory_without_commits_has_no_snapshot_and_no_drift(tmp_path: Path, kind: str) -> None:
    folder = tmp_path / "work"
    folder.mkdir()
    cwd = str(folder)
    match kind:
        case "no commit yet":
            Repo(folder).git("init", "-q")
        case "bare":
            Repo(folder).git("init", "-q", "--bare")
        case "gone":
            folder.rmdir()
        case "relative":
            cwd = "work"
    assert await inspect_worktree(cwd) is None
    assert await take_snapshot(cwd, ()) is None
    assert await compare_worktree(cwd, Causal(repo="a" * 40, head="b" * 40)) is None


async def test_empty_git_folder_is_ignored_as_git_ignores_it(repo: Repo, tmp_path_factory) -> None:
    outside = tmp_path_factory.mktemp("outside")
    for folder in (outside, repo.folder / "crates"):
        (folder / ".git").mkdir()
    assert await inspect_worktree(str(outside)) is None
    found = await inspect_worktree(f"{repo.cwd}/crates")
    assert found.tree == Repo(repo.folder / "crates").git("rev-parse", "--show-toplevel").strip() == repo.cwd


@pytest.mark.parametrize("kind", ["link", "object"])
async def test_broken_repository_is_an_error(repo: Repo, kind: str) -> None:
    cwd, head = f"{repo.cwd}/crates", repo.head
    if kind == "link":  # the surrounding repository must not be used instead
        (repo.folder / "crates" / ".git").write_text("gitdir: nowhere\n")
    else:
        (repo.folder / ".git" / "objects" / head[:2] / head[2:]).unlink()
    with pytest.raises(GitError):
        await take_snapshot(cwd, ())
    with pytest.raises(GitError):
        await compare_worktree(cwd, Causal(repo=head, head=head))


async def test_damaged_index_is_an_error_instead_of_a_snapshot_without_files(repo: Repo) -> None:
    (repo.folder / ".git" / "index").write_text("damaged")
    with pytest.raises(GitError):
        await take_snapshot(repo.cwd, (), [SOURCE_FILE])


# --- the sender's snapshot ----------------------------------------------------------------------


async def test_paths_are_resolved_from_the_senders_directory(repo: Repo) -> None:
    for cwd, path in [
        (repo.cwd, SOURCE_FILE),
        (f"{repo.cwd}/crates", "src/herdr.rs"),
        ("/", f"{repo.cwd}/{SOURCE_FILE}"),
    ]:
        snapshot = await take_snapshot(cwd if cwd != "/" else repo.cwd, [path])
        assert snapshot is not None
        assert snapshot.paths == (SOURCE_FILE,)


@pytest.mark.parametrize("path", ["../outside", "/etc/passwd", ".git/config", "nothing.rs"])
async def test_missing_or_forbidden_path_is_an_error_for_the_sender(repo: Repo, path: str) -> None:
    (repo.folder.parent / "outside").write_text("exists, but outside the worktree\n")
    with pytest.raises(FingerprintError, match=path):
        await take_snapshot(repo.cwd, [path])


async def test_too_many_paths_are_an_error_for_the_sender(tmp_path: Path) -> None:
    repo = Repo.new(tmp_path / "work", **{f"f{i}_txt": "x" for i in range(30)})
    with pytest.raises(FingerprintError, match=rf"\b30\b.*\b{MAX_PATHS}\b"):
        await take_snapshot(repo.cwd, [f"f{i}.txt" for i in range(30)])


async def test_snapshot_covers_tracked_files_mentioned_in_the_text(repo: Repo) -> None:
    repo.write(0, secret_env="password\n")
    text = (
        f"Please look at `{SOURCE_FILE}:12` and (other.md), not at secret.env, ../x, https://example.org/a.b or v1.2."
    )
    snapshot = await take_snapshot(repo.cwd, (), mentioned_paths(text))
    assert snapshot is not None
    assert snapshot.paths == (SOURCE_FILE, "other.md")


# --- hostile input ------------------------------------------------------------------------------


async def test_nothing_outside_the_tree_is_read_through_a_symlink(repo: Repo, tmp_path: Path) -> None:
    (tmp_path / "secret").mkdir()
    (tmp_path / "secret" / "key").write_text("secret\n")
    (repo.folder / "link").symlink_to(tmp_path / "secret" / "key")
    (repo.folder / "folder").symlink_to(tmp_path / "secret")
    for path in ("link", "folder/key"):
        with pytest.raises(FingerprintError):
            read_file(repo.cwd, path)
    causal = Causal(repo=repo.head, paths=("link", "folder/key"), fingerprints=(b"\0" * 32,) * 2)
    seen = await compare_worktree(repo.cwd, causal)
    assert seen is not None
    assert seen.files == ()


async def test_special_and_huge_files_are_skipped_without_blocking(repo: Repo) -> None:
    os.mkfifo(repo.folder / "pipe")
    with (repo.folder / "huge").open("wb") as huge:
        huge.truncate(MAX_BYTES + 1)
    (repo.folder / "folder").mkdir()
    paths = ("pipe", "huge", "folder", "folder/nothing", f"{SOURCE_FILE}/under-a-file")
    causal = Causal(repo=repo.head, head=repo.head, paths=paths, fingerprints=(b"\0" * 32,) * len(paths))
    with trio.fail_after(TIMEOUT_S):
        seen = await compare_worktree(repo.cwd, causal)
    assert seen is not None
    assert [file.path for file in seen.files] == ["folder/nothing"]
    assert drift(causal, seen, WallMs(MESSAGE_TIME)) is None


async def test_hanging_git_is_killed_at_the_timeout(
    repo: Repo, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    program = tmp_path / "bin" / "git"
    program.parent.mkdir()
    program.write_text("#!/bin/sh\ntrap '' TERM\nexec sleep 600\n")
    program.chmod(0o755)
    monkeypatch.setenv("PATH", f"{program.parent}:{os.environ['PATH']}")
    monkeypatch.setattr(repository, "LIMIT_S", 0.5)
    with trio.fail_after(TIMEOUT_S), pytest.raises(GitError):
        await compare_worktree(repo.cwd, Causal(repo="a" * 40))


async def test_missing_git_is_an_error(repo: Repo, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(GitError):
        await compare_worktree(repo.cwd, Causal(repo="a" * 40))


async def test_drift_check_runs_no_configured_program_and_leaves_the_index_unchanged(
    repo: Repo, tmp_path: Path
) -> None:
    trap = tmp_path / "trap"
    trap.write_text(f"#!/bin/sh\ntouch {tmp_path}/sprung\nexec cat\n")
    trap.chmod(0o755)
    for key in ("core.fsmonitor", "core.sshCommand", "core.pager", "gpg.program", "filter.x.clean", "diff.external"):
        repo.git("config", key, str(trap))
    repo.git("config", "log.showSignature", "true")
    (repo.folder / ".gitattributes").write_text("* filter=x\n")
    shutil.copy(trap, repo.folder / ".git" / "hooks" / "post-index-change")
    causal = Causal(repo=repo.head, head=repo.head, paths=(SOURCE_FILE,), fingerprints=(b"\0" * 32,))
    index = (repo.folder / ".git" / "index").read_bytes()
    repo.write(4, crates__src__herdr_rs="two\n")
    found = await drift_in(repo, causal)
    assert found is not None
    assert await take_snapshot(repo.cwd, (), [SOURCE_FILE]) is not None
    assert not (tmp_path / "sprung").exists()
    assert (repo.folder / ".git" / "index").read_bytes() == index


async def test_inherited_git_variables_are_ignored(repo: Repo, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    other = Repo.new(tmp_path / "other", a_txt="x\n")
    monkeypatch.setenv("GIT_DIR", f"{other.cwd}/.git")
    monkeypatch.setenv("GIT_WORK_TREE", other.cwd)
    info = await inspect_worktree(repo.cwd)
    assert info is not None
    assert info.repo == repo.head


def test_worktree_root_is_the_nearest_directory_with_a_repository(repo: Repo) -> None:
    assert find_worktree_root(f"{repo.cwd}/crates/src") == repo.cwd
    assert find_worktree_root("crates") is None


async def test_comparison_reports_the_relation_between_commits(repo: Repo) -> None:
    first = repo.head
    second = repo.commit(1, "w9", a_txt="x\n")
    for head, relation in [(second, Relation.SAME), (first, Relation.BEHIND), ("", Relation.UNKNOWN)]:
        seen = await compare_worktree(repo.cwd, Causal(repo=first, head=head))
        assert seen is not None
        assert seen.relation is relation
    repo.git("reset", "-q", "--hard", first)
    seen = await compare_worktree(repo.cwd, Causal(repo=first, head=second))
    assert seen is not None
    assert seen.relation is Relation.DIVERGED
