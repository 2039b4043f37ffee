"""Only the project leaves the machine, and only within the limits."""

import os

import pytest

from fleettrio._util.transfers import FileError
from fleettrio.attachments.handover import build_handover
from fleettrio.errors import FAILED, USAGE
from fleettrio.git.projects.sending import send_project
from fleettrio.schema import Spawn
from tests.support.e2e.teams import spawn_here, worktree_of
from tests.support.git_work import PRIVATE_KEY, hand_over

SENDERS = [("spawn", "shell@box", "--from-here"), ("send", "human@box", "see", "--attach-git")]


@pytest.mark.parametrize("kind", ["hidden", "home", "bare", "git-folder", "ceiling"])
def test_a_folder_outside_any_project_is_refused(laptop, box, repo, kind, monkeypatch, tmp_path):
    repo.write(0, _ssh__key=PRIVATE_KEY, new__a_py="new", _env_local="TOKEN=1")
    folder = repo.folder / {"bare": "", "git-folder": ".git", "ceiling": "src"}.get(kind, "new")
    env = {"home": {"HOME": repo.cwd}, "ceiling": {"GIT_CEILING_DIRECTORIES": repo.cwd}}.get(kind, {})
    if kind == "hidden":
        repo.git("config", "status.showUntrackedFiles", "no")
    if kind == "bare":
        repo.git("config", "core.bare", "true")
        (folder / ".git").rename(folder / ".bare")
        (folder / ".git").write_text("gitdir: ./.bare\n")
    before = sorted(box.paths.projects_dir.glob("*"))
    assert [laptop.cli(*command, cwd=folder, env=env).code for command in SENDERS] == [USAGE, USAGE]
    assert sorted(box.paths.projects_dir.glob("*")) == before
    for variable in env.items():
        monkeypatch.setenv(*variable)
    with pytest.raises(FileError):
        build_handover(folder, tmp_path, confined=True)


def test_untracked_files_that_git_status_hides_stay(laptop, box, repo, name):
    repo.git("config", "status.showUntrackedFiles", "no")
    repo.write(0, diary__monday_txt="private", src__app_py="edited")
    received = hand_over(repo, repo.head)
    assert (received.changed, received.instructions.omitted) == (["src/app.py"], {"untracked": ["diary/"]})
    tree = worktree_of(box, spawn_here(laptop, repo, "--name", name)[0])
    assert tree.git("diff", "--name-only", repo.head) == "src/app.py"


def test_likely_secrets_stay_until_they_are_staged(laptop, box, repo, name):
    repo.write(0, _env_local="A=1", deploy_txt=PRIVATE_KEY, src__app_py=PRIVATE_KEY, test_key="fixture", b_txt="b")
    repo.git("add", "test.key")
    tree = worktree_of(box, spawn_here(laptop, repo, "--name", name)[0])
    received = hand_over(repo, repo.head)
    assert tree.git("diff", "--name-only", repo.head).split() == received.changed == ["b.txt", "test.key"]
    assert received.instructions.omitted == {"unstaged-secret": [".env.local", "deploy.txt", "src/app.py"]}


def test_untracked_files_are_named_before_the_transfer(laptop, repo):
    repo.write(0, notes_txt="untracked")
    events = []
    with laptop.client() as client:

        def recorded(method, params):
            events.append(method)
            return client.call(method, params)

        send_project(recorded, repo.cwd, Spawn(profile="shell", host="box"), laptop.paths, events.append)
    assert "notes.txt" in " ".join(events[: events.index("project.upload")])


@pytest.mark.release_variants
@pytest.mark.parametrize("is_committed", [False, True])
def test_past_the_limit_the_largest_file_is_named_and_no_pack_stays(laptop, box, repo, agent, tree, is_committed):
    for each in (repo, tree):
        (each.folder / "dataset").write_bytes(os.urandom(1_200_000))
        if is_committed:
            each.commit(1, "agent")
        else:
            os.truncate(each.folder / "dataset", 2**40)  # it could not be read in time
    for command in (*SENDERS, ("fetch", agent)):
        done = laptop.cli(*command, cwd=repo.folder)
        assert done.code == (FAILED if "fetch" in command else USAGE)
        assert "dataset" in done.err
    assert not any(box.paths.packs_dir.glob("*/*"))


def test_a_count_ends_at_the_first_refusal(laptop):
    done = laptop.cli("spawn", "pair@box", "--count", "1000", "--json")
    assert (done.code, [each["reason"] for each in done.json()["agents"]]) == (FAILED, ["", "", "spawn: max"])
