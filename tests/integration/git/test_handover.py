"""Git hand-over between real repositories."""

import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from fleettrio._util.transfers import FileError
from fleettrio.attachments.handover import announced_commits, build_handover, handover_instructions
from fleettrio.git.scratch_repository import ScratchRepository
from fleettrio.schema import AgentView
from tests.support.repositories import Repo

SHORT = "a665f711"
LONG_TEXT = "".join(f"line {number}\n" for number in range(200))
BINARY = bytes(range(256)) * 40


@pytest.fixture(autouse=True)
def home(tmp_path, monkeypatch):
    """Give git an empty home folder, so that no user name is configured."""
    for name in [name for name in os.environ if name.startswith(("GIT_", "XDG_CONFIG"))]:
        monkeypatch.delenv(name)
    (folder := tmp_path / "home").mkdir()
    monkeypatch.setenv("HOME", str(folder))
    monkeypatch.setenv("GIT_CONFIG_NOSYSTEM", "1")
    return folder


@pytest.fixture
def origin(tmp_path):
    """The recipient's repository."""
    files = {"a_txt": "a\n", "gone_txt": "gone\n", "run_sh": "true\n", "src__long_txt": LONG_TEXT, "doc__b_txt": "b\n"}
    return Repo.new(tmp_path / "origin", _gitignore="*.log\n", **files)


@pytest.fixture
def sender(origin):
    return clone(origin, "the sender's: clone")


@pytest.fixture
def build(tmp_path):
    """Build a hand-over, and check that no file of the test changes."""

    def run(repo, below=".", **options):
        into = Path(tempfile.mkdtemp(prefix="saved files ", dir=tmp_path))
        before = files_of(tmp_path, skip=into.name)
        handover = build_handover(repo.folder / below, into, **options)
        assert files_of(tmp_path, skip=into.name) == before
        assert set(into.iterdir()) == set(handover.paths)
        return handover

    return run


def clone(repo, name, *options):
    repo.git("clone", "-q", *options, repo.folder.as_uri(), f"../{name}")
    return Repo(repo.folder.with_name(name))


def files_of(folder, skip=".git"):
    """Map each path below `folder` to its link target, or its content and whether it is executable."""
    return {
        str(path.relative_to(folder)): os.readlink(path)
        if path.is_symlink()
        else (path.read_bytes(), bool(path.stat().st_mode & 0o100))
        for path in folder.rglob("*")
        if (path.is_symlink() or path.is_file()) and skip not in path.relative_to(folder).parts
    }


def shell(command, cwd):
    subprocess.run(["sh", "-c", command], cwd=cwd, check=True)


def fetch(handover, recipient):
    instructions = handover_instructions(handover.paths, SHORT)
    assert f"work-{SHORT}" in "".join(instructions.lines()).replace(instructions.checkout, "").replace(
        instructions.fetch, ""
    )
    assert instructions.base == handover.base
    shell(instructions.fetch, recipient.folder)
    recipient.git("fsck", "--strict")
    return instructions.ref


def received(handover, recipient):
    """Return the files that the recipient gets, which must be the same from the bundle and from the diff."""
    shell(handover_instructions(handover.paths, SHORT).apply, recipient.folder)
    applied = files_of(recipient.folder)
    ref = fetch(handover, recipient)
    recipient.git("clean", "-fdq")
    recipient.git("reset", "-q", "--hard", ref)
    assert files_of(recipient.folder) == applied
    return applied


def notes_on(handover, name):
    return [note for note in handover.notes if name in note]


def omitted(handover):
    """Return the omissions as the recipient sees them."""
    return handover_instructions(handover.paths, SHORT).omitted


def refusal(build, repo, **options):
    with pytest.raises(FileError) as caught:
        build(repo, **options)
    assert caught.value.hint
    return caught.value.reason, caught.value.exit_code


def change_everything(repo):
    folder = repo.folder
    repo.commit(1, "worker", committed_txt="committed\n")
    repo.git("mv", "src/long.txt", "src/moved.txt")
    repo.write(2, a_txt="staged\n", intended_txt="intended\n")
    repo.git("add", "a.txt")
    repo.git("add", "-N", "intended.txt")
    repo.write(3, a_txt="edited, with a trailing space \nand no newline", new__empty_txt="")
    (folder / "gone.txt").unlink()
    (folder / "gone.txt").mkdir()
    (folder / "gone.txt/inner").write_text("a file became a folder\n")
    shutil.rmtree(folder / "doc")
    (folder / "doc").symlink_to("src")
    (folder / "run.sh").chmod(0o755)
    (folder / "image.bin").write_bytes(BINARY)
    (folder / '-odd "näme"\n*').write_text("odd\n")
    (folder / "outside").symlink_to("/no/such/file")


def test_bundle_and_diff_reproduce_every_kind_of_change(origin, sender, build):
    change_everything(sender)
    expected = files_of(sender.folder)
    sender.write(3, build_log="ignored\n")
    handover = build(sender, below="src")
    assert handover.base == origin.head
    assert received(handover, origin) == expected
    assert origin.git("rev-parse", "HEAD^") == sender.head
    assert "rename to src/moved.txt" in handover.paths[1].read_text()
    assert notes_on(handover, "image.bin")
    assert (len(handover.paths), omitted(handover)) == (2, {})
    assert all(note.isprintable() for note in handover.notes)


def test_checkout_and_apply_work_in_a_subdirectory_and_do_not_write_to_the_repository(origin, sender, build):
    change_everything(sender)
    handover = build(sender)
    instructions = handover_instructions(handover.paths, SHORT)
    before = files_of(origin.folder / ".git")
    shell(instructions.checkout, origin.folder / "src")
    shell(instructions.apply, origin.folder / "src")
    assert files_of(handover.paths[0].with_name(f"work-{SHORT}")) == files_of(origin.folder) == files_of(sender.folder)
    assert files_of(origin.folder / ".git") == before


def test_unchanged_worktree_gives_the_same_bytes(sender, build):
    change_everything(sender)
    first = build(sender, confined=True)
    sender.git("gc", "-q", "--aggressive")
    os.utime(sender.folder / "image.bin", (1, 1))
    assert [path.read_bytes() for path in build(sender).paths] == [path.read_bytes() for path in first.paths]


def test_clean_worktree_adds_no_commit(origin, sender, build):
    head = sender.commit(1, "worker", a_txt="new\n")
    assert origin.git("rev-parse", fetch(build(sender), origin)) == head


def test_edit_within_the_timestamp_of_the_index_is_found(origin, sender, build):
    sender.git("config", "core.trustctime", "false")
    sender.write(1, a_txt="1\n")
    sender.git("add", "a.txt")
    sender.write(1, a_txt="2\n")
    shutil.copystat(sender.folder / "a.txt", sender.folder / ".git/index")
    assert received(build(sender), origin) == files_of(sender.folder)


def test_user_settings_supply_the_author_and_ignore_rules(origin, sender, build, home):
    (home / ".gitconfig").write_text("[user]\nname = worker\nemail = w@example.org\n[core]\nexcludesFile = ~/ignore\n")
    (home / "ignore").write_text(".env\n")
    (sender.folder / ".git/info").mkdir(exist_ok=True)
    (sender.folder / ".git/info/exclude").write_text("notes.txt\n")
    sender.write(1, _env="secret", notes_txt="private", a_txt="new\n")
    assert not {".env", "notes.txt"} & set(received(build(sender), origin))
    assert origin.git("log", "-1", "--format=%an %ae") == "worker w@example.org"


def test_base_is_the_newest_commit_that_all_recipients_have(origin, sender, build):
    published = origin.head
    first, second = sender.commit(1, "worker"), sender.commit(2, "worker")
    sender.git("checkout", "-q", "-b", "side", first)
    side = sender.commit(3, "reviewer")
    sender.git("checkout", "-q", "main")
    sender.write(4, a_txt="new\n")
    for announced, base in [
        ([second], second),
        ([side], first),
        ([second, side], first),
        ([second, ""], published),
        (["f" * 40], published),
        (["--all"], published),
    ]:
        assert build(sender, announced=announced).base == base
    assert build(sender, base="side", announced=[second]).base == first


def test_branch_without_upstream_is_based_on_a_remote_branch(origin, sender, build):
    linked = sender.worktree(sender.folder.with_name("linked"), "feature")
    linked.write(1, a_txt="new\n")
    assert build(linked).base == origin.head
    change_everything(linked)
    handover = build(linked, confined=True)
    assert handover.base == origin.head
    assert received(handover, origin) == files_of(linked.folder)


def test_base_is_reported_when_a_merged_branch_starts_before_it(origin, sender, build):
    sender.git("checkout", "-q", "-b", "side")
    sender.commit(5, "worker", side_txt="side\n")
    origin.commit(-70, "lead", a_txt="later\n")
    sender.git("pull", "-q", "--no-rebase", "--no-edit", "origin", "main")
    handover = build(sender, announced=[origin.head])
    assert handover.base == origin.head
    assert received(handover, origin) == files_of(sender.folder)


@pytest.mark.parametrize("object_format", ["sha1", "sha256"])
@pytest.mark.parametrize("commits", [0, 2])
def test_without_a_shared_commit_the_whole_history_is_sent(tmp_path, build, object_format, commits):
    sender, recipient = Repo(tmp_path / "sender"), Repo(tmp_path / "recipient")
    for repo in (sender, recipient):
        Repo(tmp_path).git("init", "-q", f"--object-format={object_format}", repo.cwd)
    assert refusal(build, sender) == ("no-changes", 2)
    for number in range(commits):
        sender.commit(number, "worker", a_txt=f"{number}\n")
    sender.write(3, new_txt="new\n")
    handover = build(sender)
    assert handover.base == ""
    assert received(handover, recipient) == files_of(sender.folder)
    assert recipient.git("rev-list", "--count", "HEAD") == str(commits + 1)
    sender.commit(4, "worker")
    sender.write(5, new_txt="newer\n")
    assert handover_instructions(build(sender, base="HEAD").paths, SHORT).base == sender.head


@pytest.mark.parametrize("has_remote", [True, False])
def test_shallow_clone(origin, build, has_remote):
    origin.commit(0, "lead", a_txt="second\n")
    sender = clone(origin, "shallow", "--depth=1")
    if not has_remote:
        sender.git("remote", "remove", "origin")
    change_everything(sender)
    assert received(build(sender), origin) == files_of(sender.folder)


@pytest.mark.parametrize("options", [(), ("--sparse-index",)])
def test_sparse_partial_clone_deletes_and_fetches_nothing(origin, build, options):
    origin.git("config", "uploadpack.allowFilter", "true")
    sender = clone(origin, "sparse", "--filter=blob:none", "--sparse")
    sender.git("sparse-checkout", "set", *options, "doc")
    sender.write(1, doc__b_txt="new\n", other__c_txt="outside the checkout\n")
    expected = files_of(origin.folder) | files_of(sender.folder)
    assert received(build(sender), origin) == expected


def test_missing_file_of_a_partial_clone_is_an_error_and_is_not_fetched(origin, build, tmp_path):
    origin.git("config", "uploadpack.allowFilter", "true")
    origin.commit(0, "lead", a_txt="second\n")
    sender = clone(origin, "partial", "--filter=blob:none")
    before = files_of(sender.folder / ".git")
    assert refusal(build, sender, base="HEAD^") == ("git-failed", 3)
    assert files_of(sender.folder / ".git") == before


def test_split_index_and_redirected_worktree(origin, sender, build, home):
    sender.git("update-index", "--split-index", "--untracked-cache")
    change_everything(sender)
    assert received(build(sender), origin) == files_of(sender.folder)
    sender.git("config", "core.worktree", str(home))
    assert refusal(build, sender) == ("no-work-tree", 2)


def test_conflicts_are_sent_as_they_are_in_the_worktree(origin, sender, build):
    sender.git("checkout", "-q", "-b", "side")
    sender.commit(1, "worker", a_txt="side\n", gone_txt="side\n", key_enc="side\n")
    sender.git("checkout", "-q", "main")
    sender.commit(2, "worker", a_txt="main\n", gone_txt="main\n", key_enc="main\n", _gitattributes="*.enc filter=x\n")
    with pytest.raises(subprocess.CalledProcessError):
        sender.git("merge", "side")
    (sender.folder / "gone.txt").unlink()
    sender.git("config", "filter.x.clean", "cat")
    handover = build(sender)
    assert received(handover, origin) == files_of(sender.folder) | {"key.enc": (b"main\n", False)}
    assert notes_on(handover, "a.txt")


@pytest.mark.parametrize("confined", [pytest.param(False, marks=pytest.mark.release), True])
@pytest.mark.parametrize("has_attributes", [False, True])
def test_line_endings_are_converted_as_git_add_would(origin, build, has_attributes, confined):
    origin.commit(0, "lead", _gitattributes="a.txt eol=crlf\n" * has_attributes)
    sender = clone(origin, "crlf", f"--config=core.autocrlf={not has_attributes}")
    assert refusal(build, sender) == ("no-changes", 2)
    (sender.folder / "a.txt").write_bytes(b"a\r\nb\r\n")
    handover = build(sender, confined=confined)
    assert origin.git("cat-file", "-s", f"{fetch(handover, origin)}:a.txt") == str(len("a\nb\n"))
    shell(handover_instructions(handover.paths, SHORT).apply, origin.folder)
    assert (origin.folder / "a.txt").read_text() == "a\nb\n"


def configure_programs(repo, marker, *scope):
    """Configure every kind of program to create `marker`, which `build` would notice."""
    program = marker.with_suffix(".sh")
    program.write_text(f"#!/bin/sh\ntouch '{marker}'\ncat\n")
    program.chmod(0o755)
    (hooks := marker.with_suffix(".hooks")).mkdir()
    for hook in ("post-index-change", "reference-transaction", "pre-commit", "post-commit"):
        shutil.copy(program, hooks / hook)
    keys = ("filter.x.clean", "filter.x.smudge", "diff.x.textconv", "diff.x.command", "diff.external", "gpg.program")
    settings = dict.fromkeys((*keys, "core.fsmonitor", "core.pager", "core.alternateRefsCommand"), program)
    for key, value in (settings | {"core.hooksPath": hooks, "commit.gpgSign": "true"}).items():
        repo.git("config", *scope, key, str(value))


@pytest.mark.parametrize("is_global", [False, True])
def test_no_configured_program_runs_and_unstaged_filtered_files_are_omitted(origin, sender, build, home, is_global):
    sender.git("config", "filter.x.clean", "tr a-z A-Z")
    attributes = "*.enc filter=x\n*.txt diff=x\n*.dat filter=unconfigured\n"
    sender.commit(-9, "worker", _gitattributes=attributes, same_enc="same\n", edited_enc="old\n")
    sender.write(-8, staged_enc="staged\n")
    sender.git("add", "staged.enc")
    sender.git("config", "--remove-section", "filter.x")
    sender.write(2, edited_enc="secret\n", new_enc="secret\n", a_txt="new\n", plain_dat="plain\n")
    configure_programs(sender, home / "ran", *(("--file", str(home / ".gitconfig")) if is_global else ()))
    handover = build(sender)
    assert notes_on(handover, "new.enc")
    assert {"edited.enc", "new.enc"} <= set(omitted(handover)["unstaged-filter"])
    (home / ".gitconfig").write_text("")
    files = {name: content for name, (content, _) in received(handover, origin).items() if name[-3:] in ("enc", "dat")}
    assert files == {"same.enc": b"SAME\n", "edited.enc": b"OLD\n", "staged.enc": b"STAGED\n", "plain.dat": b"plain\n"}


def test_lfs_pointers_are_named(sender, build):
    sender.commit(1, "worker", _gitattributes="*.psd filter=lfs\n", logo_psd="pointer\n")
    assert notes_on(build(sender), "logo.psd")


@pytest.mark.parametrize(
    "change",
    [
        "none",
        "edit",
        pytest.param("untracked", marks=pytest.mark.release),
        pytest.param("staged", marks=pytest.mark.release),
        "commit",
    ],
)
def test_submodule_changes_are_omitted_and_named(origin, build, tmp_path, home, change):
    library = Repo.new(tmp_path / "library", lib_txt="1\n", _gitattributes="*.txt filter=x\n")
    origin.git("submodule", "add", "-q", library.cwd, "vendor")
    origin.commit(0, "lead")
    sender = clone(origin, "sender", "--recurse-submodules")
    submodule = Repo(sender.folder / "vendor")
    submodule.write(1, **{"none": {"lib_txt": "1\n"}, "untracked": {"new_txt": ""}}.get(change, {"lib_txt": "2\n"}))
    if change == "staged":
        submodule.git("add", "-A")
    elif change == "commit":
        submodule.commit(1, "worker")
    configure_programs(submodule, home / "ran")
    sender.write(1, a_txt="new\n")
    handover = build(sender, confined=True)
    assert bool(notes_on(handover, "vendor")) == (change != "none")
    assert omitted(handover) == ({} if change == "none" else {"submodule": ["vendor"]})
    assert origin.git("diff", "--name-only", "HEAD", fetch(handover, origin)) == "a.txt"


@pytest.mark.parametrize(("confined", "outside"), [(False, ["my.txt"]), (True, [])])
def test_confined_caller_gets_no_untracked_files_from_above_its_directory(origin, sender, build, confined, outside):
    sender.write(1, a_txt="new\n", my_txt="private", src__new_txt="new\n")
    handover = build(sender, "src", confined=confined)
    assert origin.git("diff", "--name-only", "HEAD", fetch(handover, origin)).split() == [
        "a.txt",
        *outside,
        "src/new.txt",
    ]
    assert notes_on(handover, "my.txt")
    assert omitted(handover) == ({"outside": ["my.txt"]} if confined else {})


def test_nested_repositories_and_private_folders_are_omitted_and_named(origin, sender, build):
    sender.write(1, a_txt="new\n")
    expected = files_of(sender.folder)
    Repo.new(sender.folder / "nested", b_txt="b\n")
    sender.write(1, state__host_key="secret")
    handover = build(sender, private=[sender.folder / "state", sender.folder.parent])
    assert received(handover, origin) == expected
    assert notes_on(handover, "nested/")
    assert notes_on(handover, "state/host.key")
    assert omitted(handover) == {"nested-repository": ["nested/"], "own-files": ["state/host.key"]}


def test_output_folder_inside_the_worktree_is_not_included(origin, sender):
    sender.write(1, a_txt="new\n")
    expected = files_of(sender.folder)
    (into := sender.folder / "tmp").mkdir()
    assert received(build_handover(sender.folder, into), origin) == expected


def test_read_only_repository(origin, sender, tmp_path):
    change_everything(sender)
    (into := tmp_path / "out").mkdir()
    code = f"import pathlib, {build_handover.__module__} as m; m.build_handover('.', pathlib.Path({str(into)!r}))"
    sandbox = ["bwrap", "--dev-bind", "/", "/", "--ro-bind", sender.cwd, sender.cwd, "--chdir", sender.cwd]
    subprocess.run([*sandbox, sys.executable, "-c", code], check=True)
    shell(handover_instructions(into.iterdir(), SHORT).fetch, origin.folder)
    origin.git("reset", "-q", "--hard", f"refs/fleettrio/{SHORT}")
    assert files_of(origin.folder) == files_of(sender.folder)


@pytest.mark.parametrize("link", ["alternates", "git-file", "symlink"])
def test_confined_caller_cannot_use_objects_of_another_repository(origin, build, link):
    sender = clone(origin, "sender")
    git_dir, other = sender.folder / ".git", origin.folder / ".git"
    if link == "alternates":
        (git_dir / "objects/info/alternates").write_text(f"{other}/objects\n")
    elif link == "git-file":
        shutil.rmtree(git_dir)
        git_dir.write_text(f"gitdir: {other}\n")
    else:
        shutil.rmtree(git_dir / "objects")
        (git_dir / "objects").symlink_to(other / "objects")
    sender.write(1, a_txt="new\n")
    assert refusal(build, sender, confined=True) == ("foreign-objects", 2)
    assert received(build(sender, base="HEAD"), origin) == files_of(sender.folder)


def test_confined_caller_cannot_replace_a_listed_folder_with_a_symlink(sender, tmp_path, home, monkeypatch):
    (home / "b.txt").write_text("private\n")
    sender.write(1, doc__b_txt="new\n")
    add = ScratchRepository.add

    def replace_then_add(repo, paths):
        shutil.rmtree(sender.folder / "doc")
        (sender.folder / "doc").symlink_to(home)
        add(repo, paths)

    monkeypatch.setattr(ScratchRepository, "add", replace_then_add)
    (into := tmp_path / "out").mkdir()
    with pytest.raises(FileError) as caught:
        build_handover(sender.folder, into, confined=True)
    assert (caught.value.reason, list(into.iterdir())) == ("git-failed", [])


@pytest.mark.parametrize("confined", [False, True])
def test_git_errors_are_quoted_unless_confined(sender, build, confined):
    (sender.folder / ".git/packed-refs").write_text("marker\n")
    with pytest.raises(FileError) as caught:
        build(sender, confined=confined)
    assert (caught.value.reason, "marker" in str(caught.value)) == ("git-failed", not confined)


def test_damaged_branch_is_not_mistaken_for_a_new_one(sender, build):
    (sender.folder / ".git/refs/heads/main").write_text("damaged\n")
    assert refusal(build, sender) == ("git-failed", 3)


@pytest.mark.parametrize("base", ["missing", "--all", "HEAD:a.txt", "HEAD^{tree}", "^HEAD", "a\0b", "unrelated"])
def test_bad_base(sender, build, base):
    sender.git("tag", "unrelated", sender.git("commit-tree", "-m", "unrelated", "HEAD^{tree}"))
    assert refusal(build, sender, base=base) == ("bad-base", 2)


def test_other_refusals(sender, build, home, monkeypatch):
    assert refusal(build, sender) == ("no-changes", 2)
    assert refusal(build, Repo(home)) == ("no-work-tree", 2)
    monkeypatch.setenv("PATH", str(home))
    assert refusal(build, sender) == ("git-failed", 3)


@pytest.mark.parametrize(
    "content",
    [
        None,
        b"",
        BINARY,
        b"# v2 git bundle\n-$(reboot)\n%b refs/heads/work\n\n" % (b"a" * 40),
        b"# v2 git bundle\n%b refs/heads/main\n\n" % (b"a" * 40),
    ],
    ids=["missing", "empty", "binary", "bad-base", "other-branch"],
)
def test_other_files_get_no_instructions(tmp_path, content):
    if content is not None:
        (tmp_path / "work.bundle").write_bytes(content)
    assert handover_instructions([tmp_path / "work.bundle"], SHORT) is None
    assert handover_instructions([tmp_path / "build.log"], SHORT) is None


def test_announced_commits_cover_every_agent_that_an_address_may_select():
    rest = {"takes": "pull", "groups": [], "status": "", "since": 0, "harness": "", "path": "", "wakes": False}
    agents = [
        AgentView(gid=f"g{head}", name=name, host=host, address="", role="review", head=head, waiting=0, **rest)
        for name, host, head in [("one", "desk", "1"), ("two", "desk", "2"), ("two", "lap", "3")]
    ]
    assert announced_commits(agents, ["one", "two@lap", "g2", "nobody"]) == ["1", "3", "2", ""]
    assert announced_commits(agents, ["role:review@desk"]) == ["1", "2"]
