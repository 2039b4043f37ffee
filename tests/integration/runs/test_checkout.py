"""Whatever an agent leaves in a checkout is saved, is judged truly, and reaches no other attempt."""

import os
import re
import shutil
import subprocess
import sys

import pytest

from fleettrio.errors import FleetTrioError
from tests.support.run_repository import RunRepository, make_source, sh

COMMIT = "git add -A; git commit -qm own"
WORK = f"echo WORK > a; {COMMIT}"
AUTHOR = "-c user.name=A -c user.email=a@b.test"
NESTED = f"git init -q lib; echo WORK > lib/f; git -C lib add f; git -C lib {AUTHOR} commit -qm f"
REFTABLE = "-c init.defaultRefFormat=reftable"
"""Has no effect before git 2.47."""
CONFLICT = f"git checkout -qb x; {WORK}; git checkout -q -; echo two > a; {COMMIT}; ! git merge x"
STATE = r"""
find . -path ./.git -prune -o -type f -exec cksum {} + -o -print | sort; ls ..
find . -path ./.git -prune -o -exec ls -ld {} + | cut -c-10 | sort
git status --porcelain; git for-each-ref; git stash list; git ls-files -v; cat .git/config .git/HEAD; ls .git .git/hooks
"""
DEEP = f"""{sys.executable} -c 'import os, sys
for _ in range(4400 // len(sys.argv[1])): os.mkdir(sys.argv[1]); os.chdir(sys.argv[1])
open("f", "w").close()'"""
CLEAN = {
    "nothing": ("touch a", []),
    "edits": ("echo two > a; rm src/b; echo x > new; chmod +x log", ["a", "log", "new", "src/b"]),
    "commit and more": (f"{WORK}; echo x > new", ["a", "new"]),
    "another branch": (f"git checkout -qb x; {WORK}; git tag -am t t; git gc -q", ["a"]),
    "detached": (f"git checkout -q --detach; {WORK}", ["a"]),
    "hidden bits": (
        "git update-index --assume-unchanged a; git update-index --skip-worktree log; echo two | tee a log",
        ["a", "log"],
    ),
    "sparse": ("git sparse-checkout set src; echo two > a", ["a"]),
    "split index": ("git update-index --split-index; echo two > a; git add a", ["a"]),
    "own exclusion": ("echo new >> .git/info/exclude; echo x > new", ["new"]),
    "deleted .git": (f"{WORK}; rm -rf .git", ["a"]),
    ".git as a file": ("rm -rf .git; echo two | tee a .git", ["a"]),
    "damaged .git": (f"{WORK}; echo [ | tee .git/config .git/index .git/index.lock .git/refs/heads/x", ["a"]),
    "damaged objects": (f"{WORK}; for f in .git/objects/??/*; do rm -f $f; echo x > $f; done", ["a"]),
    "caches": (f"mkdir src/__pycache__; echo x > src/__pycache__/b.pyc; {WORK}", ["a"]),
    "leftovers": ("mkdir -p deps/in empty/in; echo x > deps/in/f; chmod 600 a; chmod 700 src .", []),
    "new ignore rule": ("echo out >> .gitignore; echo x > out", [".gitignore"]),
    "ignored .gitignore": ("mkdir -p src/o/p; echo '*' | tee src/.gitignore src/o/.gitignore src/o/p/f", []),
    "no ignore rules": (f"rm .gitignore; {COMMIT}", [".gitignore"]),
    "forced": ("mkdir __pycache__; echo x > __pycache__/f; git add -f __pycache__", ["__pycache__/f"]),
    "untracked on purpose": ("git rm -q --cached a; echo a >> .gitignore", [".gitignore", "a"]),
    "other types": (
        "rm -r a src log; mkdir a; echo x > a/f; ln -s tests src; mkfifo log",
        ["a", "a/f", "log", "src", "src/b"],
    ),
    "odd names": (r"""touch -- -n ':(x)*' "$(printf 'q\n"\377')" """, ["-n", ":(x)*", os.fsdecode(b'q\n"\xff')]),
    "repository in a tracked folder": ("git init -q src; echo two > src/b", ["src/b"]),
    "attributes": ("echo '* eol=crlf' > src/.gitattributes; echo two > src/b", ["src/.gitattributes", "src/b"]),
    "resolved by editing": (f"{CONFLICT}; echo both > a", ["a"]),
}
UNCLEAN = {
    "side branch": f"git checkout -qb 'x/ü'; {WORK}; git checkout -q -",
    "older stash": "echo WORK > a; git stash -q; echo two > a; git stash -q",
    "stash of new files": "echo WORK > new; git stash -qu",
    "linked worktree": f"git worktree add -q ../../linked; cd ../../linked; {WORK}",
    "uncommitted in a linked worktree": "git worktree add -q deps; echo WORK > deps/a",
    "conflict": CONFLICT,
    "committed conflict": f"{CONFLICT}; {COMMIT}",
    "rebase": f"{WORK}; ! git rebase -x false HEAD~",
    "nested": NESTED,
    "nested, committed": f"{NESTED}; {COMMIT}",
    "nested twice, without commits": "git init -q lib; git init -q lib/in; echo WORK > lib/in/f",
    "included, staged": "git add -f .env; echo WORK > a",
    "included in an earlier commit": f"git add -f .env; {WORK}; git rm -q --cached .env; {COMMIT}",
    "included, copied": "cp .env example; echo WORK > a",
    "git-crypt": "echo SECRET WORK > new.key",
    "git-crypt without its attribute": f"rm .gitattributes; echo SECRET WORK > new.key; {COMMIT}",
    "lfs": f"echo SECRET WORK > new.psd; {COMMIT}",
    "amended base": "echo WORK > a; git commit -qa --amend -m x",
    "older branch": "git checkout -q main; echo WORK > new",
    "new repository": f"rm -rf .git; git init -q; echo WORK > a; git add -A; git {AUTHOR} commit -qm x",
    "refused name": "echo WORK | tee a git~1",
    "wrong encoding": "echo 'new working-tree-encoding=UTF-16' >> .gitattributes; echo WORK > new",
    "wrong encoding of a tracked file": "echo 'a working-tree-encoding=UTF-16' >> .gitattributes; echo WORK > a",
}


@pytest.fixture(scope="module")
def source(tmp_path_factory):
    return make_source(tmp_path_factory.mktemp("runs") / "source")


@pytest.fixture(scope="module")
def template(tmp_path_factory, source):
    return RunRepository(tmp_path_factory.mktemp("runs") / "template", source).repository.objects.path


@pytest.fixture
def run(tmp_path, source, template):
    shutil.copytree(template, tmp_path / "a run: ü" / template.name)  # a repository that exists is not created again
    return RunRepository(tmp_path / "a run: ü", source)


def attempt_without_trace(run, script):
    run.checkout.reset(run.base)
    fresh = sh(run.path, STATE)
    sh(run.path, script)
    contents = "find . -type f -exec cksum {} +"
    before = sh(run.path, contents)
    snapshot = run.checkout.snapshot("The task")
    assert run.checkout.snapshot("The task") == snapshot
    assert sh(run.path, contents) == before
    run.checkout.reset(run.base)
    assert sh(run.path, STATE) == fresh
    run.git(f"prune; git fsck --strict {snapshot.commit} {' '.join(snapshot.side.values())}")
    run.git(f"merge-base --is-ancestor {run.base} {snapshot.commit}")
    assert not run.has("SECRET", snapshot.commit)
    return snapshot


@pytest.mark.parametrize("case", CLEAN)
def test_clean_work_is_one_commit(run, case):
    script, changed = CLEAN[case]
    snapshot = attempt_without_trace(run, script)
    assert (snapshot.unclean, list(snapshot.side), run.changed(snapshot.commit)) == ("", [], changed)
    assert (snapshot.commit == run.base) == (not changed)


@pytest.mark.parametrize("case", UNCLEAN)
def test_unclean_work_is_reported_and_kept(run, case):
    snapshot = attempt_without_trace(run, UNCLEAN[case])
    assert snapshot.unclean
    assert run.has("WORK", snapshot.commit, *snapshot.side.values())
    assert "160000 " not in run.git(f"ls-tree -r {snapshot.commit}")
    for label in snapshot.side:
        run.git(f"check-ref-format refs/x/{label}")


@pytest.mark.parametrize(
    ("case", "repair"),
    [
        ("side branch", "git show 'x/ü:a' > a"),
        ("nested", "rm -rf lib/.git"),
        ("included in an earlier commit", "git reset -q HEAD~2"),
        ("committed conflict", "echo WORK > a"),
    ],
)
def test_the_model_can_repair_unclean_work(run, case, repair):
    run.attempt(UNCLEAN[case])
    snapshot = run.go_on(repair)
    assert not snapshot.unclean
    assert run.has("WORK", snapshot.commit)


def test_commits_that_were_undone_are_kept(run):
    for undo in "git reset -q --hard HEAD~", "git revert --no-edit HEAD":
        snapshot = attempt_without_trace(run, f"{WORK}; {undo}")
        assert (snapshot.commit, snapshot.unclean) == (run.base, "")
        assert run.has("WORK", *snapshot.side.values())


def test_a_repeated_snapshot_sees_each_later_change(run):
    snapshots = [run.attempt("echo two > a; mkdir deps; echo one > deps/f")]
    for script in ("echo six > a", "git add -f deps/f", "echo two > deps/f", "git commit -qm own", "git stash -q"):
        snapshots.append(run.go_on(script))
        assert snapshots[-1] not in snapshots[:-1]


def test_the_agent_has_the_projects_names_and_keeps_its_commits(run):
    snapshot = run.attempt(f"git diff main; git describe | grep ^v1-1-; {WORK}; echo x > new")
    assert run.git(f"log --format=%an:%s {run.base}..{snapshot.commit}").split("\n") == ["Ann:The task", "Ann:own"]


def test_a_title_stays_text(run):
    for title, subject in ("--amend $(x) é", None), ("# 1", None), ("a\0\x1b", r"a\x00\x1b"):
        run.attempt("echo two > a")
        assert run.git(f"log -1 --format=%s {run.checkout.snapshot(title).commit}") == (subject or title)


def test_no_program_that_an_agent_configured_runs(run, tmp_path):
    script = f"""
    {WORK}; echo two > log; echo '* filter=x diff=x' > .gitattributes
    printf '#!/bin/sh\ntouch {tmp_path}/ran' > {tmp_path}/program; chmod +x {tmp_path}/program
    for key in filter.x.clean filter.x.smudge core.fsmonitor; do git config $key {tmp_path}/program; done
    for hook in pre-commit post-index-change reference-transaction; do cp {tmp_path}/program .git/hooks/$hook; done
    """
    assert not attempt_without_trace(run, script).unclean
    assert not (tmp_path / "ran").exists()


def test_set_up_is_not_the_tasks_work_unless_the_agent_changes_it(run):
    setup = f"echo two | tee a lock 'gen [1]'; rm log; {NESTED}; mkdir -p deps; echo x >> deps/count"
    snapshot = run.attempt("echo two > lock", setup=setup)
    assert (snapshot.commit, snapshot.unclean) == (run.base, "")
    assert run.changed(run.go_on("echo three | tee a lock").commit) == ["a", "lock"]
    snapshot = run.attempt(f"git checkout log; {WORK}", setup=setup)
    assert (run.changed(snapshot.commit), snapshot.unclean) == (["a"], "")
    assert (run.path / "deps/count").read_text() == "x\n"


def test_a_warm_reset_keeps_only_ignored_files_and_the_times_of_untouched_ones(run):
    run.attempt("mkdir deps empty; echo x | tee a .env new deps/f")
    written = (run.path / ".gitignore").stat().st_mtime_ns
    run.checkout.reset(run.base, warm=True)
    assert sh(run.path, "test ! -e new; test ! -e empty; cat a .env deps/f").split() == ["one", "SECRET=1", "x"]
    assert (run.path / ".gitignore").stat().st_mtime_ns == written


def test_renewed_files_are_unchanged_for_git_until_they_are_edited(tmp_path):
    for hashing in "sha1", "sha256":
        names = "touch 1 12 123 1234 12345 123456 1234567 12345678 ü; ln -s a link; git add -A"  # all paddings
        run = RunRepository(tmp_path / f"run-{hashing}", make_source(tmp_path / hashing, names, hashing))
        run.attempt("")
        written = (run.path / "a").stat().st_mtime_ns
        run.checkout.reset(run.base, renews=True)
        assert (run.path / "a").stat().st_mtime_ns != written
        assert sh(run.path, "git fsck --no-dangling >&2; git diff-files --name-only") == ""
        sh(run.path, "echo two > a")
        assert run.checkout.modified() == ["a"]


def test_a_renewal_hides_no_change_that_the_reset_has_overlooked(run, monkeypatch):
    run.attempt("echo two > a")
    sh(run.path, "touch -t 200001010000 a")
    monkeypatch.setattr("fleettrio.runs.git.checkout.check_out", lambda *_, **__: sh(run.path, "rm -rf .git"))
    run.checkout.reset(run.base, renews=True)
    assert run.checkout.modified() == ["a"]


def test_a_reset_restores_the_mode_of_a_file_that_was_written_long_before(run, monkeypatch):
    monkeypatch.setattr("fleettrio.runs.git.cleaning._MARGIN_NS", -(10**18))
    run.checkout.reset(run.base)
    mode = (run.path / "src/b").stat().st_mode
    run.attempt("", setup="chmod 600 src/b; touch -t 200001010000 src/b")
    assert run.checkout.modified() == []
    run.checkout.reset(run.base)
    assert (run.path / "src/b").stat().st_mode == mode


def test_unchanged_files_follow_the_attributes_of_each_commit(run):
    commit = run.attempt("echo 'b eol=crlf' > src/.gitattributes").commit
    for start, contents in ((commit, b"one\r\n"), (run.base, b"one\n")):
        run.checkout.reset(start)
        assert (run.path / "src/b").read_bytes() == contents


def test_a_merge_rewrites_other_files_only_if_it_changes_the_attributes(run):
    plain, crlf = (run.attempt(f"echo two > a; {line}").commit for line in (":", "echo 'a eol=crlf' >> .gitattributes"))
    run.checkout.reset(run.base)
    written = (run.path / "src/b").stat().st_ctime_ns
    run.checkout.reset(run.base, plain)
    assert (run.path / "src/b").stat().st_ctime_ns == written
    run.checkout.reset(run.base, crlf)
    assert (run.path / "a").read_bytes() == b"two\r\n"
    run.checkout.reset(plain)
    assert (run.path / "a").read_bytes() == b"two\n"


def test_modified_names_the_tracked_files_whose_contents_differ(run):
    run.checkout.reset(run.base)
    sh(run.path, "touch log new; echo x > .env")
    assert run.checkout.modified() == []
    sh(run.path, "echo two > a; git commit -qam own; rm src/b")
    assert run.checkout.modified() == ["a", "src/b"]


def test_shed_deletes_only_the_bulk_of_the_agents_files_that_nobody_tracks(run):
    run.attempt("", setup="mkdir deps; head -c 99999 /dev/urandom > deps/installed; sleep 0.02")
    sh(run.path, "mkdir data; for n in $(seq 30); do echo $n > data/$n; done")
    sh(run.path, "head -c 99999 /dev/urandom | tee a added new deps/log >/dev/null; git add added")
    sh(run.path, "echo x > small; truncate -s 1M sparse")
    assert run.checkout.shed(2**20) == {}
    assert set(run.checkout.shed(20_000)) == {"new", "deps/log", *(f"data/{n}" for n in range(1, 31))}
    assert sh(run.path, "ls small sparse; cat a added deps/installed | wc -c").split() == ["small", "sparse", "299997"]


@pytest.mark.parametrize("damage", [": > start.json", "echo '[1]' > start.json", ": > index", "rm -r ../one"])
def test_work_with_a_damaged_record_is_an_error_and_can_be_set_aside(run, damage):
    def spoil():
        sh(run.path, f"echo WORK > a; git worktree add -q ../feature; cd ../../indexes/one; {damage}")

    run.checkout.reset(run.base)
    spoil()
    with pytest.raises(FleetTrioError):
        run.checkout.snapshot("x")
    folder = run.checkout.set_aside()
    assert (folder.parent.name, sh(folder, "git diff --name-only")) == ("set-aside", "a")
    assert run.checkout.set_aside() is None
    run.checkout.reset(run.base)
    spoil()
    assert run.attempt("").commit == run.base
    spoil()
    run.checkout.remove()
    assert not run.path.exists()


def test_included_files_are_restored_without_following_symlinks(run, tmp_path):
    (outside := tmp_path / "outside").mkdir()
    commit = run.attempt(f"rm -r .env private; ln -s {outside}/env .env; ln -s {outside} private").commit
    run.checkout.reset(commit)
    assert list(outside.iterdir()) == []
    assert sh(run.path, "test -x private/tool; cat .env") == "SECRET=1"


@pytest.mark.parametrize(
    "leak",
    [
        "echo \"key = '$V'\" > example",
        f"head -c 65530 /dev/zero > example; echo $V >> example; {COMMIT}; rm example; {COMMIT}",
        "touch cache-$V; ln -s $V link",
        'git commit -q --allow-empty -m "Use it" -m "It is $V."',
    ],
    ids=["file", "earlier commit", "name", "message"],
)
def test_a_secret_of_an_included_file_enters_no_result(run, leak):
    value = "Xk9#mQ2$vL7@pR4!wZ"
    run.repository.include({".env": (0o600, f"DEBUG=1\nDB_PASS='{value}'\n".encode())})
    run.attempt(f". ./.env; V=$DB_PASS; {leak}; echo WORK > a")
    snapshot = run.checkout.snapshot(f"Use {value}")
    assert snapshot.unclean
    assert run.changed(snapshot.commit) == ["a"]
    assert value not in snapshot.unclean + run.git(f"log -p --text {snapshot.commit}")


def test_a_value_that_the_project_already_has_is_no_secret(run):
    start = run.attempt("echo KEY=plum-tree-123 > example").commit
    run.repository.include(
        {".env": (0o600, b"KEY=plum-tree-123\nB=filter=git-crypt\nC=tests/test_a.py\nD=q8Zr-41xWm0p")}
    )
    run.checkout.reset(start)
    public = "filter=git-crypt tests/test_a.py"
    assert not run.go_on(f"echo plum-tree-123 {public} > a").unclean
    assert run.checkout.mask(f"{public} é:q8Zr-41xWm0p") == f"{public} é:[secret]"


@pytest.mark.parametrize("tracked", [":", WORK])
def test_ignored_files_are_kept_apart_from_caches_and_those_of_set_up(run, tracked):
    run.attempt(tracked, setup="mkdir -p deps/node_modules deps/env; touch deps/env/pyvenv.cfg deps/installed")
    script = """
    echo WORK | tee .env deps/report deps/.notes deps/.cache deps/env/f deps/node_modules/f; touch private/tool
    mkdir own cache; echo '*' | tee own/.gitignore cache/.gitignore cache/CACHEDIR.TAG
    git init -q deps/clone; touch deps/clone/f; truncate -s 5M deps/big
    """
    commit = run.go_on(script).commit
    kept = run.checkout.save_ignored(1, commit)
    assert {label: run.git(f"diff --name-only {commit} {tip}").split() for label, tip in kept.items()} == {
        "ignored-files": ["deps/.notes", "deps/clone/f", "deps/report", "own/.gitignore"],
        "large-ignored-files": ["deps/big"],
        "secrets": [".env"],
    }
    assert run.checkout.save_ignored(1, commit) == kept
    assert run.checkout.save_ignored(2, run.attempt("").commit) == {}


def kept_files(run, commit, n=1):
    kept = run.checkout.save_ignored(n, commit)
    return {label: run.git(f"diff --name-only {commit} {tip}").split() for label, tip in kept.items()}


def test_folders_of_any_depth_are_reported_and_removed(run):
    name = "d" * 200
    snapshot = run.attempt(f"echo WORK > a; mkdir deps; cd deps; echo x > report; {DEEP} {name}")
    assert not snapshot.unclean
    assert kept_files(run, snapshot.commit) == {"ignored-files-incomplete": ["deps/report"]}
    assert run.go_on(f"cd src; {DEEP} {name}").unclean
    run.checkout.reset(run.base, warm=True)
    assert not (run.path / "src" / name).exists()
    run.checkout.reset(run.base)
    sh(run.path, f"test ! -e deps; {DEEP} deep")
    run.checkout.remove()
    assert not run.path.exists()


def test_uncommitted_work_in_a_worktree_beside_the_checkout_is_kept(run):
    snapshot = run.attempt("echo two > a; git worktree add -q ../feature")
    assert (snapshot.unclean, snapshot.side) == ("", {})
    snapshot = run.go_on("cd ../feature; mkdir deps; echo WORK | tee src/b new deps/report")
    assert [run.changed(tip) for tip in (snapshot.commit, *snapshot.side.values())] == [["a"], ["new", "src/b"]]
    assert list(kept_files(run, snapshot.commit).values()) == [["deps/report"]]
    run.checkout.reset(run.base)
    assert os.listdir(run.path.parent) == ["one"]


@pytest.mark.parametrize(("setting", "options"), [("", ""), ("", "--depth 1"), (REFTABLE, "--depth 1")])
def test_only_the_work_in_an_ignored_clone_is_kept(run, source, setting, options):
    commit = run.attempt(
        f"git {setting} clone -q {options} file://{source} deps/lib; git -C deps/lib checkout -q --detach"
    ).commit
    assert kept_files(run, commit) == {}
    run.go_on(f"""
    cd deps/lib; git config user.name A; git config user.email a@b.test
    git checkout -qb fix; echo BRANCH > a; {COMMIT}; git checkout -q main
    echo STASH > a; git stash -q; echo UNTRACKED > new; git stash -qu; echo EDIT > log
    """)
    assert kept_files(run, commit) == {"ignored-files": ["deps/lib/log"], "nested-commits": ["deps/lib.patch"]}
    patch = run.git(f"show {run.checkout.save_ignored(1, commit)['nested-commits']}:deps/lib.patch")
    assert set(re.findall(r"(?m)^\+(\w+)", patch)) == {"BRANCH", "STASH", "UNTRACKED"}


def test_build_output_is_kept_apart_and_a_large_part_stays_on_the_host(run):
    tick = "sleep 0.02"  # the times of files are coarse
    setup = f"{tick}; mkdir -p deps/dist; cat a > deps/lib.js; {tick}"
    checker = run.repository.checkout("check")
    checker.reset(run.base)
    sh(checker.path, setup)
    with checker.checking():
        sh(checker.path, f"{tick}; touch deps/results")
    script = f"echo two > a; {setup}; cd deps; echo two | tee results dist/app-1f3.js dist/report.md; cp /bin/sh app"
    script += "; truncate -s 5M dist/bundle.js"
    commit = run.attempt(f"{tick}; {script}", setup=setup).commit
    assert kept_files(run, commit) == {
        "ignored-files": ["deps/dist/report.md"],
        "build-output": ["deps/app", "deps/dist/app-1f3.js", "deps/lib.js"],
    }
    assert run.changed("refs/kept/build-output-1") == ["a", "deps/dist/bundle.js"]


def test_ignored_secrets_are_kept_apart_from_other_ignored_files(run):
    run.repository.include({"deps/settings": (0o600, b"KEY=plum-tree-123\n")})
    run.attempt("")
    script = """
    cd deps; echo WORK | tee report prod.tfvars
    truncate -s 1048570 log; cat settings >> log; echo DEBUG=1 > settings
    """
    commit = run.go_on(script).commit
    assert kept_files(run, commit) == {
        "ignored-files": ["deps/report"],
        "secrets": ["deps/log", "deps/prod.tfvars", "deps/settings"],
    }


def test_a_file_that_is_no_longer_included_stays_private_and_then_goes(run):
    run.checkout.reset(run.base)
    run.repository.include({"private": (0o600, b"new")})
    assert not run.has("SECRET", run.go_on("rm .gitignore").commit)
    run.checkout.reset(run.base)
    assert sh(run.path, "test ! -e .env; cat private") == "new"


@pytest.mark.parametrize("script", ["rm -rf one", "mv one moved; ln -s moved one", "rm -rf one ../indexes"])
def test_a_missing_checkout_is_unclean_and_is_created_again(run, script):
    snapshot = run.attempt(f"cd ..; {script}")
    assert snapshot.unclean
    assert snapshot.commit == run.base
    assert run.changed(run.attempt(WORK).commit) == ["a"]


def test_the_locks_of_a_killed_git_do_no_harm(run):
    assert attempt_without_trace(run, f"{WORK}; cd ../../indexes/one; touch index.lock index.snapshot.lock").commit


def test_unreadable_and_read_only_files_are_saved_and_removed(run):
    run.checkout.reset(run.base)
    sh(run.path, "mkdir -p new/in deps/in; echo WORK | tee a src/b new/in/f deps/in/f tests/f")
    sh(run.path, "chmod 0 a src new/in/f new/in; chmod 500 new deps/in tests .git .")
    program = f"""if True:
        import os, pathlib
        from fleettrio.runs.git.repository import Repository
        checkout = Repository(pathlib.Path({str(run.folder)!r})).checkout("one")
        assert not os.access(checkout.path / "a", os.R_OK)
        snapshot = checkout.snapshot("x")
        print(snapshot.commit, snapshot.unclean)
        (checkout.path / "new").chmod(0o500)
        checkout.reset({run.base!r})
        assert not (checkout.path / "new").exists()
        (checkout.path / "src").chmod(0o500)
        checkout.remove()
        checkout.remove()
    """
    unprivileged = ["setpriv", "--bounding-set=-all", "--inh-caps=-all"] * (os.getuid() == 0)
    [commit] = subprocess.check_output([*unprivileged, sys.executable, "-c", program], text=True).split()
    assert run.changed(commit) == ["a", "new/in/f", "src/b", "tests/f"]
    assert not run.path.exists()


@pytest.mark.parametrize("finish", [":", COMMIT])
def test_a_merge_is_unclean_until_the_model_has_settled_each_conflict(run, finish):
    ours = run.attempt(r"echo ours | tee a src/b; printf '\0ours' > image").commit
    theirs = run.attempt(r"echo theirs | tee a new; printf '\0theirs' > image; rm src/b").commit
    assert run.attempt("grep '^<<<<<<<' a", ours, theirs).unclean
    assert run.go_on("echo both > a; rm src/b").unclean
    snapshot = run.go_on(f"touch image; {finish}")
    assert (snapshot.unclean, run.changed(snapshot.commit)) == ("", ["a", "image", "new", "src/b"])
    assert run.git(f"rev-parse {snapshot.commit}^@").split() == [ours, theirs]


def test_markers_that_a_file_shows_on_purpose_are_no_conflict(tmp_path):
    example = r"printf '<<<<<<< HEAD\nmine\n=======\nyours\n>>>>>>> topic\n'"
    run = RunRepository(tmp_path / "run", make_source(tmp_path / "source", f"{example} > guide; git add guide"))
    ours = run.attempt(f"(echo ours; seq 9; {example}) >> guide").commit
    theirs = run.attempt(f"({example}; seq 10 19; echo theirs) >> guide").commit
    assert run.attempt("echo more >> guide", ours, theirs).unclean
    assert not run.go_on(f"({example}; echo ours; {example}; {example}; echo theirs) > guide").unclean
    assert run.go_on("echo '<<<<<<< HEAD' >> guide").unclean


def test_an_aborted_merge_does_not_claim_the_other_side(run):
    ours = run.attempt("echo ours > a").commit
    theirs = run.attempt("echo theirs | tee a new").commit
    snapshot = run.attempt("git merge --abort", ours, theirs)
    assert snapshot.unclean
    assert snapshot.commit == ours


def test_submodules_filtered_files_and_tracked_caches_survive(tmp_path, source):
    add = f"git -c protocol.file.allow=always submodule add -q {source} src/sub"
    extra = f"{add}; mkdir node_modules; echo stored | tee old.key node_modules/f; git add -A"
    run = RunRepository(tmp_path / "run", make_source(tmp_path / "source", extra))
    snapshot = attempt_without_trace(run, "mv old.key new.key; echo x > node_modules/g")
    assert (snapshot.unclean, run.changed(snapshot.commit)) == ("", ["new.key", "node_modules/g", "old.key"])
    setup = "git -c protocol.file.allow=always submodule update -q --init; echo SECRET > old.key"
    for _ in range(2):
        snapshot = run.attempt("echo two > a", setup=setup)
        assert (snapshot.unclean, run.changed(snapshot.commit)) == ("", ["a"])
    snapshot = attempt_without_trace(run, "echo WORK > src/sub/a")
    assert snapshot.unclean
    assert run.has("WORK", *snapshot.side.values())


@pytest.mark.parametrize(("ignore", "setting"), [("none", ""), ("dirty", ""), ("none", REFTABLE)])
def test_a_submodule_is_judged_as_git_status_would_and_its_edits_are_kept(tmp_path, source, ignore, setting):
    git = f"git -c protocol.file.allow=always {setting}"
    extra = f"{git} submodule add -q {source} sub; git config -f .gitmodules submodule.sub.ignore {ignore}; git add -A"
    run = RunRepository(tmp_path / "a: run", make_source(tmp_path / "source", extra))
    snapshot = run.attempt(f"echo two > a; {git} submodule update -q --init; mkdir sub/deps; touch sub/deps/lib.o")
    assert (snapshot.unclean, snapshot.side, kept_files(run, snapshot.commit)) == ("", {}, {})
    snapshot = run.go_on("touch sub/lib.o; echo WORK > sub/a")
    assert bool(snapshot.unclean) == (ignore == "none")
    assert kept_files(run, snapshot.commit) == {"ignored-files": ["sub", "sub/a"]}
    assert run.go_on(f"git -C sub {AUTHOR} commit -qam own").unclean
