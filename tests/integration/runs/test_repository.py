import errno
import io
import os
import shutil

import pytest

from fleettrio._util.transfers import FileError
from fleettrio.errors import FleetTrioError
from fleettrio.runs.git.repository import Repository
from tests.support.run_repository import RunRepository, make_source, sh


def replay(repository, tip, start, end):
    """Return a child of `tip` with the changes from `start` to `end`, or None if they conflict."""
    tree, conflicts = repository.replayed(tip, start, end)
    return None if conflicts else repository.objects.commit(tree, [tip], "Replay")


@pytest.fixture
def source(tmp_path):
    return make_source(tmp_path / "source", "git config uploadpack.allowFilter true")


@pytest.fixture
def run(tmp_path, source):
    return RunRepository(tmp_path / "run", source)


@pytest.fixture
def intercept(tmp_path, monkeypatch):
    """Run a line of the shell before each git command that has a word."""

    def install(word, line):
        script = f'#!/bin/sh\ncase " $* " in *" {word} "*) {line};; esac\nexec {shutil.which("git")} "$@"\n'
        (tmp_path / "git").write_text(script)
        (tmp_path / "git").chmod(0o755)
        monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")

    return install


@pytest.mark.parametrize(
    ("hashing", "clone"),
    [
        ("sha256", "git clone -q source clone"),
        ("sha1", "git clone -q --shared source clone"),
        ("sha1", "git clone -q --no-local --depth=1 source clone"),
        ("sha1", "git clone -q --no-local --filter=blob:none source clone"),
        ("sha1", "git -C source worktree add -q ../clone"),
    ],
)
def test_results_return_from_any_kind_of_source_after_it_has_gone(tmp_path, hashing, clone):
    source = make_source(tmp_path / "source", "git config uploadpack.allowFilter true", hashing)
    sh(tmp_path, clone)
    run = RunRepository(tmp_path / "run", tmp_path / "clone", refs={"refs/tags/v1": sh(source, "git rev-parse HEAD~")})
    sh(tmp_path, "rm -rf clone; mv source laptop")
    run.repository.create(tmp_path / "clone", run.request)
    ours = run.attempt("git log; echo ours >> log; git commit -qam own").commit
    theirs = run.attempt("echo theirs >> log").commit
    moved = Repository(run.folder.rename(tmp_path / "moved"))
    sh(moved.checkout("one").path, "git diff HEAD")
    merged = replay(moved, ours, run.base, theirs)
    with (tmp_path / "pack").open("wb") as file:
        moved.pack([merged], [run.base, "1" * len(ours)], file, 2**20, thin=True)
    sh(tmp_path / "laptop", f"git index-pack --stdin --fix-thin --strict < ../pack; git merge -q {merged}")
    assert sh(tmp_path / "laptop", f"cat log; git log -1 --format=%s {ours}").split() == [
        "one",
        "ours",
        "theirs",
        "own",
    ]


def test_a_source_without_the_bases_files_is_refused(tmp_path, source):
    sh(tmp_path, "git clone -qn --no-local --filter=blob:none source clone")
    with pytest.raises(FileError):
        RunRepository(tmp_path / "run", tmp_path / "clone")


@pytest.mark.parametrize("names", [["../x"], ["a/.GIT/config"], [""], ["a", "a/b"]])
def test_invalid_included_files_change_nothing(run, names):
    with pytest.raises(FileError):
        run.repository.include(dict.fromkeys(names, (0o600, b"")))
    assert sorted(os.listdir(run.folder / "include")) == [".env", "private"]


@pytest.mark.parametrize("ref", ["HEAD", "refs/replace/x", "refs/heads/../x", "refs/tags/../x", "refs/tags/a\nb"])
def test_an_invalid_ref_is_refused(tmp_path, source, ref):
    with pytest.raises(FleetTrioError):
        RunRepository(tmp_path / "run", source, refs={ref: sh(source, "git rev-parse HEAD")}, annotated=[ref])


def test_diffs_and_packs_are_bounded(run):
    commit = run.attempt(r"printf '\377\377é' > a; seq 30000 >> a").commit
    assert run.repository.diff(run.base, commit, 2**20).endswith("+30000\n")
    assert 990 < len(run.repository.diff(run.base, commit, 1_000).encode()) <= 1_000
    with pytest.raises(FileError) as raised:
        run.repository.pack([commit], [run.base], io.BytesIO(), 1_000, thin=False)
    assert raised.value.reason == "files-oversize"


@pytest.mark.parametrize("is_old_git", [False, True])
def test_replays_follow_renames_and_are_repeatable(run, intercept, is_old_git):
    edit, move, clash = (run.attempt(line).commit for line in ("echo two > a", "mv a src/c", "echo three > a"))
    if is_old_git:
        intercept("merge-tree", "exit 128")
    merged = replay(run.repository, edit, run.base, move)
    assert run.changed(merged) == ["a", "src/c"]
    assert run.git(f"show {merged}:src/c") == "two"
    assert replay(run.repository, edit, run.base, move) == merged
    assert run.repository.replayed(merged, run.base, edit) == (run.repository.tree_of(merged), [])
    assert run.repository.replayed(edit, run.base, clash) == ("", ["a"])


@pytest.mark.parametrize("attribute", ["-merge", "merge=binary", "merge=custom"])
def test_a_file_that_git_would_not_merge_as_text_conflicts(tmp_path, attribute):
    files = f"seq 20 > lock; echo 'lock {attribute}' > src/.gitattributes; cp lock src; git add -A"
    run = RunRepository(tmp_path / "run", make_source(tmp_path / "source", files))
    ours = run.attempt("echo last | tee -a lock >> src/lock").commit
    text, other = (run.attempt(f"(echo first; seq 20) > {name}").commit for name in ("lock", "src/lock"))
    assert replay(run.repository, ours, run.base, text)
    assert run.repository.replayed(ours, run.base, other) == ("", ["src/lock"])
    run.checkout.reset(ours, other)
    assert sh(run.path, "git diff --name-only --diff-filter=U") == "src/lock"


@pytest.mark.parametrize("command", ["unpack-objects", "--add"])
def test_a_killed_git_is_not_taken_for_damaged_work(run, intercept, command):
    intercept(command, "kill -9 $$")
    with pytest.raises(InterruptedError):
        run.attempt("echo two > a; git commit -qam own; echo x > new")


@pytest.mark.needs_root
def test_a_disk_that_fills_at_any_point_gives_an_error_or_the_whole_result(tmp_path, source):
    sh(tmp_path, "mkdir disk; mount -t tmpfs -o size=1m tmpfs disk")
    try:
        run = RunRepository(tmp_path / "disk/run", source)
        run.checkout.reset(run.base)
        sh(run.path, "echo two > a; git commit -qam own; echo x > new; ! cat /dev/zero > ../../../filler")
        filler = tmp_path / "disk/filler"
        errors = set()
        while True:
            try:
                snapshot = run.checkout.snapshot("rest")
                break
            except OSError as error:
                errors.add(error.errno)
                os.truncate(filler, filler.stat().st_size - 4096)
        assert (errors, snapshot.unclean, run.changed(snapshot.commit)) == ({errno.ENOSPC}, "", ["a", "new"])
        assert run.git(f"log -2 --format=%s {snapshot.commit}").split() == ["rest", "own"]
    finally:
        sh(tmp_path, "umount disk")


def test_objects_are_flushed_before_their_ref(run, monkeypatch):
    flushed = []
    monkeypatch.setattr("fleettrio._util.files.flush_to_disk", lambda handle: flushed.append(os.fstat(handle).st_ino))
    run.attempt("echo two > a")
    flushed.clear()
    commit = run.go_on("echo three > a").commit
    ref = run.git(f"for-each-ref --points-at={commit} '--format=%(refname)'")
    names = (f"objects/{commit[:2]}", "objects", ref, "refs/kept")
    order = [flushed.index((run.folder / "repo.git" / name).stat().st_ino) for name in names]
    assert order == sorted(order)
