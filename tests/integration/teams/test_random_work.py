"""Agents of one name work at random in two projects, between random commands. Nothing of theirs is lost."""

import os
import random

import pytest

from fleettrio.testing.waiting import wait_until
from tests.support.e2e.teams import new_project, spawn_here, worktree_of, worktrees

STEPS = 36
OPERATIONS = ("commit", "commit", "edit", "branch", "return", "detach", "stash", "reset", "amend", "rebase", "ignored")


class Project:
    """A caller's repository, and what its agents had when they were stopped."""

    def __init__(self, repo):
        self.repo = repo
        self.objects = set()
        self.ignored = []

    def check(self):
        reachable = {line[:40] for line in self.repo.git("rev-list", "--objects", "--all").splitlines()}
        assert self.objects <= reachable
        assert all(path.exists() for path in self.ignored)


def operate(operation, tree, project, number):
    """Change a worktree, and remember the commit that this makes."""
    text = f"{project.repo.folder.name} {number}"
    if operation in ("commit", "edit", "stash", "amend"):
        tree.write(number, **{f"f{number}": text})
    match operation:
        case "commit":
            tree.commit(number, "agent")
        case "branch" | "detach":
            tree.git("switch", *(["-c", f"topic/{number}"] if operation == "branch" else ["--detach"]))
            tree.commit(number, "agent", **{f"f{number}": text})
        case "return":
            tree.git("switch", f"fleettrio/{tree.folder.name}")
        case "stash":
            tree.git("stash", "-u")
            project.objects.add(tree.git("rev-parse", "stash"))
        case "reset":
            tree.git("reset", "--hard", project.repo.head)
        case "amend":
            tree.git("add", "-A")
            tree.git("commit", "--amend", "-m", text)
        case "rebase":
            tree.git("rebase", "--force-rebase", f"{project.repo.head}^", at_min=number)
        case "ignored":
            tree.write(number, **{f"build__f{number}": text})
            project.ignored.append(tree.folder / f"build/f{number}")
    project.objects.add(tree.head)


@pytest.mark.release_variants
@pytest.mark.parametrize("seed", range(int(os.environ.get("FLEETTRIO_WORK_SEEDS", "4"))))
def test_everything_at_a_stop_can_be_fetched_unless_it_was_discarded(laptop, box, name, tmp_path, seed):
    rng = random.Random(seed)
    projects = [Project(new_project(tmp_path, each)) for each in ("shop", "blog")]
    agent = f"{name}@box"
    tree = None
    for number in range(STEPS + 1):
        if tree is None:
            owner = rng.choice(projects)
            spawn_here(laptop, owner.repo, "--name", name, "--group", name)
            tree = worktree_of(box, agent)
        caller = rng.choice(projects)
        address = rng.choice([agent, f"group:{name}"])
        step = rng.choice([*OPERATIONS, "fetch", "fetch", "stop", "discard", "prune"])
        if number == STEPS:
            step, caller = "stop", owner
        print(step, address, caller.repo.folder.name, tree.folder.name)
        if step == "fetch":
            laptop.cli("fetch", address, cwd=caller.repo.folder)
        elif step == "prune":
            box.cli("prune", "--yes")
        elif step in ("stop", "discard"):
            files = tree.git("hash-object", *tree.git("ls-files", "-co", "--exclude-standard").split()).split()
            laptop.cli("stop", address, *["--discard-ignored"] * (step == "discard"), cwd=caller.repo.folder)
            if step == "discard":
                caller.ignored.clear()
            if not box.agent(agent):
                wait_until("it is gone", lambda: not laptop.agent(agent))
                owner.objects.update(files)
                tree = None
        else:
            operate(step, tree, owner, number)
    for project in projects:
        laptop.cli("fetch", agent, cwd=project.repo.folder)
        project.check()
        laptop.cli("stop", agent, "--discard-ignored", cwd=project.repo.folder)
    assert box.cli("prune", "--yes").code == 0
    assert (worktrees(box), [*box.paths.projects_dir.iterdir()]) == ([], [])
