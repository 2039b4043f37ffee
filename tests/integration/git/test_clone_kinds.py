"""In every kind of clone, each printed command of a hand-over works, or fails and works after the printed advice."""

import os
import re
import shutil
import subprocess

import pytest

from fleettrio.attachments.handover import build_handover, handover_instructions
from tests.support.repositories import Repo

LINES = "".join(f"line {number}\n" for number in range(200))
ENV = {"PATH": os.environ["PATH"], "GIT_CONFIG_NOSYSTEM": "1", "GIT_ALLOW_PROTOCOL": "file"}
ALL = "fetch checkout apply"
KINDS = {  # the options of the clone, and the commands that must work at once with and without its remote
    "full": ("", ALL, ALL),
    "blobless": ("--filter=blob:none", ALL, "apply"),
    "treeless": ("--filter=tree:0", "apply", "apply"),
    "sparse": ("--sparse", "fetch checkout", "fetch checkout"),
    "sparse blobless": ("--sparse --filter=blob:none", "fetch checkout", ""),
    "shallow with the base": ("--depth=2", ALL, ALL),
    "shallow without the base": ("--depth=1", "apply", "apply"),
    "shallow blobless": ("--depth=2 --filter=blob:none", "fetch apply", "apply"),
    "another branch": ("--single-branch --branch=old", "apply", "apply"),
    "blobless from another remote": ("--filter=blob:none --origin=hub", "fetch apply", "apply"),
}
IN_CI = ("full", "treeless", "sparse", "shallow without the base")
"""A whole clone, and one for each thing that a clone can lack: objects, files and history."""


@pytest.fixture(scope="module")
def work(tmp_path_factory):
    """The origin, which has moved on since the base, the sender, and the hand-over's files."""
    folder = tmp_path_factory.mktemp("kinds")
    origin = Repo.new(folder / "origin", a_txt=LINES, b_txt="b\n", src__c_txt="c\n", doc__d_txt="d\n")
    origin.git("config", "uploadpack.allowFilter", "true")
    origin.git("branch", "old")
    origin.commit(-50, "lead", doc__d_txt="base\n")
    origin.git("clone", "-q", ".", "../sender")
    origin.commit(-40, "lead", a_txt="first\n" + LINES, b_txt="later\n")
    sender = Repo(folder / "sender")
    sender.commit(0, "worker", a_txt=LINES + "last\n", src__c_txt="changed\n")
    return origin, sender, build_handover(sender.folder, folder).paths


def succeeds(command, cwd):
    return subprocess.run(["sh", "-c", command], cwd=cwd, env=ENV, check=False).returncode == 0


def texts(folder):
    return {str(path.relative_to(folder)): path.read_text() for path in folder.rglob("*.txt")}


@pytest.mark.parametrize("is_online", [True, False], ids=["online", "offline"])
@pytest.mark.parametrize("command", ALL.split())
@pytest.mark.parametrize(
    "kind", [pytest.param(kind, marks=() if kind in IN_CI else pytest.mark.release) for kind in KINDS]
)
def test_command_works_or_fails_until_the_advice_is_followed(work, tmp_path, kind, command, is_online):
    (origin, sender, paths), (options, online, offline) = work, KINDS[kind]
    origin.git("clone", "-q", *options.split(), origin.folder.as_uri(), str(tmp_path / "clone"))
    clone = Repo(tmp_path / "clone")
    remote = clone.git("remote")
    printed = handover_instructions([tmp_path / os.path.basename(shutil.copy(path, tmp_path)) for path in paths], "a1")
    before, stored = texts(clone.folder), set(clone.folder.glob(".git/**/*"))
    if not is_online:
        clone.git("remote", "set-url", remote, (tmp_path / "unreachable").as_uri())

    has_worked = succeeds(getattr(printed, command), clone.folder)
    assert command == "fetch" or set(clone.folder.glob(".git/**/*")) == stored
    if not has_worked:
        assert command not in (online if is_online else offline)
        assert texts(clone.folder) == before
        assert printed.advice in printed.lines()
        clone.git("remote", "set-url", remote, origin.folder.as_uri())
        for repair in re.findall("`(.*?)`", printed.advice):
            succeeds(repair, clone.folder)  # not all apply
        shutil.rmtree(printed.folder, ignore_errors=True)
        assert succeeds(getattr(printed, command), clone.folder)

    if command == "fetch":
        assert clone.git("rev-parse", printed.ref) == sender.head
        assert clone.git("show", f"{printed.ref}:a.txt").endswith("last")
    elif command == "checkout":
        assert texts(tmp_path / printed.folder) == texts(sender.folder)
    else:
        assert (texts(clone.folder)["a.txt"][-5:], texts(clone.folder)["src/c.txt"]) == ("last\n", "changed\n")


@pytest.mark.parametrize("is_bare", [True, False], ids=["bare", "no repository"])
def test_without_a_worktree_only_a_whole_history_is_checked_out_and_nothing_is_applied(tmp_path, is_bare):
    sender = Repo.new(tmp_path / "sender", a_txt="a\n")
    printed = handover_instructions(build_handover(sender.folder, tmp_path).paths, "a1")
    (here := tmp_path / "here").mkdir()
    if is_bare:
        Repo(here).git("init", "-q", "--bare")
    assert (succeeds(printed.apply, here), texts(here)) == (False, {})
    assert succeeds(printed.checkout, here)
    assert texts(tmp_path / printed.folder) == texts(sender.folder)
