"""A new worktree has the sender's tags and branch names, and is set up before its agent starts."""

import subprocess

import pytest

from fleettrio._util.processes import status_of
from fleettrio._util.transfers import FileError
from fleettrio.errors import FAILED, USAGE
from fleettrio.git.projects.sending import send_project
from fleettrio.schema import Spawn
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.calls import attach, call, send
from tests.support.e2e.teams import spawn_here, worktree_of, worktrees


def test_names_arrive_for_the_sent_history_and_no_other_commit_does(laptop, box, repo, name):
    fork = repo.head
    repo.git("tag", "-am", "private words", "v1.2.0")
    later = repo.commit(-40, "lead", later_txt="stays")
    repo.git("tag", "v2")
    repo.git("switch", "-qc", "feature/a", fork)
    repo.commit(-30, "lead", a_txt="a")
    repo.git("tag", "light")
    tree = worktree_of(box, spawn_here(laptop, repo, "--name", name)[0])
    assert tree.git("describe") == repo.git("describe")
    assert tree.git("tag").split() == ["light", "v1.2.0"]
    assert tree.git("rev-parse", "main", "feature/a").split() == [fork, repo.head]
    assert "private" not in tree.git("cat-file", "-p", "v1.2.0")
    with pytest.raises(subprocess.CalledProcessError):
        tree.git("cat-file", "-e", later)
    tree.git("fsck", "--strict")


def test_a_name_follows_the_operator_until_an_agent_uses_it(laptop, box, repo, tree):
    def send_new_commit(token=None):
        repo.commit(-40, "lead")
        spawn_here(laptop, repo, token=token)
        return tree.git("rev-parse", "main")

    assert (sent := send_new_commit()) == repo.head
    assert send_new_commit(attach(laptop, "lead", role="lead")) == sent
    tree.git("switch", "-q", "main")
    assert send_new_commit() == sent
    own = tree.commit(1, "agent", a_txt="work")
    tree.git("switch", "-q", "--detach")
    assert send_new_commit() == own


def test_no_name_reaches_a_clone_or_hides_another(laptop, repo, tree):
    def left(refs, cwd=""):
        root = repo.git("rev-list", "--max-parents=0", "HEAD")
        with laptop.client() as client:
            offer = {"host": "box", "profile": "shell", "cwd": cwd, "project": root, "name": "shop", "commits": []}
            transfer = client.call("project.offer", offer).transfer
        return set(call(laptop, "project.name", host="box", transfer=transfer, refs=dict.fromkeys(refs, root)).left)

    refused = {"refs/tags/main", "refs/heads/main/a", "refs/heads/fleettrio", "refs/replace/a", "refs/tags/a b", "HEAD"}
    assert left([*refused, "refs/tags/new"]) == refused
    assert left(["refs/tags/new"], repo.cwd) == {"refs/tags/new"}
    assert (tree.git("tag"), repo.git("tag")) == ("new", "")


def test_what_stays_behind_is_named_even_if_the_tags_cannot_be_sent(laptop, repo):
    repo.write(0, _env="A=1", build__a_o="")
    (repo.folder / "gone/__pycache__").mkdir(parents=True)
    (repo.folder / "gone/__pycache__/a.pyc").touch()
    notes = []
    with laptop.client() as client:

        def failing(method, params):
            if method == "project.name":
                raise FileError("no room", reason="disk-full")
            return client.call(method, params)

        send_project(failing, repo.cwd, Spawn(profile="shell", host="box"), laptop.paths, notes.append)
    assert [note.rpartition(": ")[2] for note in notes[1:]] == [".env, build/", "no room"]


def test_set_up_runs_in_the_sandbox_without_a_token(laptop, box, repo, name):
    repo.commit(-40, "lead", setup_sh='echo "$CAGE$A$FLEETTRIO_TOKEN" > .env')
    [agent] = spawn_here(laptop, repo, "--name", name, profile="prepared@box")
    assert (worktree_of(box, agent).folder / ".env").read_text() == "1a\n"


def test_a_failed_set_up_fails_the_spawn_and_leaves_nothing(laptop, box, repo):
    repo.commit(-40, "lead", setup_sh="touch .env; echo no compiler; exit 2")
    before = worktrees(box)
    done = laptop.cli("spawn", "prepared@box", "--from-here", "--count", "2", "--json", cwd=repo.folder)
    [result] = done.json()["agents"]
    assert (done.code, result["reason"], worktrees(box)) == (FAILED, "spawn: setup", before)
    assert "no compiler" in result["detail"]


def test_stop_ends_the_command_of_a_spawned_script(laptop, agent, tmp_path):
    task = send(laptop, agent, f"echo $$ > {tmp_path}/pid; exec sleep 600").msg_id
    pid = wait_until("it runs", lambda: (tmp_path / "pid").exists() and (tmp_path / "pid").read_text())
    laptop.ok("stop", agent)
    assert (status := status_of(int(pid))) is None or status.is_zombie
    assert laptop.cli("wait", task).code == FAILED


def test_stop_ends_a_set_up(laptop, box, repo, name, tmp_path):
    repo.commit(-40, "lead", setup_sh=f"echo $$ > {tmp_path}/pid; exec sleep 600")
    laptop.ok("spawn", "prepared@box", "--from-here", "--name", name, "--no-wait", cwd=repo.folder)
    pid = wait_until("it runs", lambda: (tmp_path / "pid").exists() and (tmp_path / "pid").read_text())
    box.ok("stop", name)
    assert (status := status_of(int(pid))) is None or status.is_zombie


@pytest.mark.parametrize("words", [["--yolo"], ["-m", "o3"], ["--model=o3"], ["--model o3 --yolo"], ["Fix it", "-y"]])
def test_client_options_are_no_prompt(laptop, words):
    assert laptop.cli("spawn", "absent@box", "--", *words).code == USAGE


@pytest.mark.parametrize("prompt", ["--force is ignored; fix that", "- one\n- two"])
def test_a_prompt_may_begin_with_a_dash(laptop, prompt):
    assert laptop.cli("spawn", "absent@box", "--", prompt).code == FAILED
