"""A run gets what the caller's own git applies to the project, and nothing else from the caller's machine."""

import os

import msgspec
import pytest

from fleettrio._util.transfers import FileError
from fleettrio.git.projects.packs import opened
from fleettrio.runs.git.repository import Repository
from fleettrio.runs.laptop.git_rules import branches_to_send, rules_of
from fleettrio.runs.laptop.included_files import select
from fleettrio.runs.laptop.project import notes, uncommitted, with_local_state
from fleettrio.schema.runs import GitRules, RunOptions, RunRequest
from tests.support.run_repository import RunRepository, make_source, sh


@pytest.fixture
def source(tmp_path, monkeypatch):
    (tmp_path / "home/.config/git").mkdir(parents=True)
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    for name in ("XDG_CONFIG_HOME", "GIT_CONFIG_GLOBAL"):
        monkeypatch.delenv(name, raising=False)
    return make_source(tmp_path / "source")


def request_of(repo):
    fields = {"name": "tasks", "project": repo.head, "project_name": "p", "base": repo.head, "tasks": []}
    return with_local_state(repo, RunRequest(**fields, options=RunOptions(), refs=branches_to_send(repo)))


def start(source):
    """Start a run on a host that has none of the caller's files."""
    with opened(source) as repo:
        request = msgspec.msgpack.decode(msgspec.msgpack.encode(request_of(repo)), type=RunRequest)
    sh(source.parent, "rm -r home/.config")
    return RunRepository(source.parent / "run", source, refs=request.refs, rules=request.rules, files=request.files)


def test_only_named_files_of_the_worktree_are_included(source):
    lists = {
        ".": ".env\n*.pem\nprivate/\ndeps/named/*.json\nlinked/key\n*.mine\n",
        "src": "/local\n!no.pem\n",
        "tests": "local\n",
    }
    wanted = [".env", ":(odd).pem", "a.mine", "only/.env", "private/a/b", "src/.env", "src/local"]
    others = ["src/deps/x.pem", ".venv/lib/ca.pem", ".venv/ca.pem", "src/no.pem", "src/a/local", "tests/local", "local"]
    for name in (*wanted, *others, "deps/named/a.json", "../outside/key"):
        (source / name).parent.mkdir(parents=True, exist_ok=True)
        (source / name).write_text("x")
    for folder, text in lists.items():
        (source / folder / ".worktreeinclude").write_text(text)
    sh(source, r"printf '*.pem\nlocal\n' >> .gitignore; echo '*' > .venv/.gitignore")
    sh(source, "echo '*.mine' > ~/.config/git/ignore; ln -s ../outside linked; ln -s ../outside/key out.pem")
    with opened(source) as repo:
        assert select(repo, "src") == (sorted([*wanted, "deps/named/a.json"]), {"linked", "out.pem"}, [])


TYPED = """# local settings
./.env
  config\\app.local\t
*.local
.env, other
missing.local
a
!.\\no.local
odd\\\x20
"""


@pytest.mark.parametrize(("encoding", "end"), [("utf-8", "\n"), ("utf-8-sig", "\r\n"), ("utf-16", "\r\n")])
def test_a_line_as_people_write_it_includes_its_file_or_is_reported(source, encoding, end):
    sh(source, "mkdir config; touch .env src/.env config/app.local no.local 'odd ' other")
    sh(source, r"printf '*.local\nodd?\nother\n' >> .gitignore")
    (source / ".worktreeinclude").write_text(TYPED, encoding, newline=end)
    with opened(source) as repo:
        files, _, idle = select(repo, "")
    assert (files, [line.number for line in idle]) == ([".env", "config/app.local", "odd "], [5, 6, 7])


def test_commits_follow_the_callers_rules_in_their_order(source):
    script = r"""
    printf '.notes/\n*.tmp' > ~/ignore; git config core.excludesFile '~/ignore'; echo '!kept.tmp' > .git/info/exclude
    printf 'weak -text\nmiddle -text\n' > ~/.config/git/attributes; echo 'strong -text' > .git/info/attributes
    printf 'middle text\nstrong text\n' >> .gitattributes; git commit -qam attributes; git config core.autocrlf input
    """
    sh(source, script)
    run = start(source)
    work = r"""
    mkdir .notes; touch .notes/index lost.tmp kept.tmp
    for name in plain weak middle strong; do printf 'x\r\n' > $name; done
    """
    for ending in (":", "git add -A; git commit -qm own"):
        commit = run.attempt(work + ending).commit
        sizes = {name: int(run.git(f"cat-file -s {commit}:{name}")) for name in run.changed(commit)}
        assert sizes == {"kept.tmp": 0, "middle": 2, "plain": 2, "strong": 3, "weak": 3}


def test_the_rules_of_the_hosts_user_do_not_apply(tmp_path, source):
    sh(source, "echo new > ~/.config/git/ignore; echo '* eol=crlf' > ~/.config/git/attributes")
    run = RunRepository(tmp_path / "run", source)
    assert run.changed(run.attempt("git check-ignore new || touch new").commit) == ["new"]
    assert (run.path / "a").read_bytes() == b"one\n"


def test_the_caller_is_told_what_a_run_does_otherwise(source):
    def count():
        with opened(source) as repo:
            return len([*notes(repo, request_of(repo), None, has_untracked=True)])

    sh(source, "echo .notes > ~/.config/git/ignore")
    assert count() == 0
    sh(source, "git config commit.gpgSign yes; ln -s a .env; echo .env > .worktreeinclude")
    assert count() == 2


def test_only_a_plan_outside_the_repository_gets_a_warning(source):
    def counts(file):
        with opened(source) as repo:
            requests = (msgspec.structs.replace(request_of(repo), format=each) for each in ("list", "steps"))
            return [len([*notes(repo, request, file, has_untracked=True)]) for request in requests]

    sh(source, "echo one > plan.md")
    assert (counts(source / "plan.md"), counts(source.parent / "plan.md")) == ([0, 0], [1, 2])


@pytest.mark.parametrize(
    ("script", "file", "expected"),
    [
        ("echo two > a", None, ["a"]),
        ("git mv a b; touch new; git add new", "plan.md", ["a", "b", "new"]),
        ("git rm -q --cached a", None, ["a"]),
        ("echo two > a; touch design.md .worktreeinclude", "a", []),
        ("touch design.md", "../plan.md", []),
        (
            "mkdir -p s/api s2; touch other s2/x s/plan.md s/.env s/.worktreeinclude s/design.md s/api/x",
            "s/plan.md",
            ["s/api/x", "s/design.md"],
        ),
        ("git config status.showUntrackedFiles no; mkdir s; touch s/design.md", "s/plan.md", ["s/design.md"]),
        (
            (
                "git config filter.up.clean 'tr a-z A-Z'; echo 'f filter=up' > .git/info/attributes; echo x > f; "
                "git add f; git commit -qm filtered; touch -t 200101010000 f"
            ),
            None,
            [],
        ),
    ],
)
def test_uncommitted_work_is_what_is_tracked_or_in_the_plans_own_folder(source, script, file, expected):
    sh(source, script)
    with opened(source) as repo:
        assert sorted(uncommitted(repo, file and (source / file).resolve())) == expected


def test_a_checkout_has_the_remote_and_cannot_push_to_it(tmp_path, source):
    sh(source, "git branch topic; git commit -q --allow-empty -m ahead; git clone -q --bare . ../origin.git")
    sh(tmp_path, "git clone -q -b topic origin.git clone")
    before = sh(tmp_path / "origin.git", "git for-each-ref")
    run = start(tmp_path / "clone")
    assert not run.attempt("git diff --check origin/main...origin/topic; git fetch -q").unclean
    assert sh(run.path, "git symbolic-ref refs/remotes/origin/HEAD") == "refs/remotes/origin/main"
    sh(
        run.path,
        "for to in '' 'origin HEAD' '--all origin'; do git -c push.default=current push $to && exit 1; done; :",
    )
    assert sh(tmp_path / "origin.git", "git for-each-ref") == before


def test_a_remote_that_set_up_adds_is_left_to_it(source):
    sh(source, "git remote add origin /srv/shop.git")
    with opened(source) as repo:
        found = [rules_of(repo, {}, setup).settings for setup in ("make", "git remote add -f origin URL && make")]
    assert ["remote.origin.url" in settings for settings in found] == [True, False]


def test_borrowed_objects_are_found_by_an_absolute_path_and_after_a_move(tmp_path, source):
    run = RunRepository(tmp_path / "run", source)
    run.attempt("echo two > a; git commit -qam own")
    assert str(run.folder.resolve() / "repo.git/objects") in sh(run.path, "cat .git/objects/info/alternates").split()
    moved = Repository(run.folder.rename(tmp_path / "moved")).checkout("one")
    assert moved.snapshot("Rest").commit == sh(moved.path, "git log --format=%H | head -1")


def test_a_remotes_url_has_no_credentials(source):
    urls = {
        "https://ann:secret@git.test/a.git": "https://git.test/a.git",
        "https://secret@git.test:8443/a": "https://git.test:8443/a",
        "ssh://git:secret@git.test/a": "ssh://git@git.test/a",
        "git@git.test:org/a.git": "git@git.test:org/a.git",
        "../origin.git": str(source.parent / "origin.git"),
        "https://git.test/a?token=secret": None,
        "https://ann:se/cret@git.test/a": None,
        "helper::secret": None,
    }
    found = {}
    for url in urls:
        sh(source, f"git config remote.origin.url '{url}'")
        with opened(source) as repo:
            found[url] = rules_of(repo, {}).settings.get("remote.origin.url")
    assert found == urls


@pytest.mark.parametrize("settings", [{"core.fsmonitor": "true"}, {"remote.origin.url": "ext::true"}])
def test_a_setting_that_names_a_program_is_refused(tmp_path, source, settings):
    with pytest.raises(FileError):
        RunRepository(tmp_path / "run", source, rules=GitRules(settings=settings))


def test_an_old_git_is_refused_on_either_machine(tmp_path, source, monkeypatch):
    real = sh(source, "command -v git")
    script = f'#!/bin/sh\ncase "$*" in *--version) echo git version 2.24.4;; *) exec {real} "$@";; esac\n'
    (tmp_path / "git").write_text(script)
    (tmp_path / "git").chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    with pytest.raises(FileError) as here, opened(source) as repo:
        request_of(repo)
    with pytest.raises(FileError) as there:
        RunRepository(tmp_path / "run", source)
    assert here.value.reason == there.value.reason == "old-git"
