"""A person's decisions, from the commands that they type."""

import pytest

from fleettrio.errors import FAILED
from fleettrio.testing.fleet import Fleet
from tests.support.e2e.teams import new_project
from tests.support.runs import PROFILE, review, run, shown


@pytest.fixture(scope="module")
def box():
    with Fleet(None, "box", more=PROFILE) as fleet:
        yield fleet["box"]


@pytest.fixture
def repo(tmp_path):
    repo = new_project(tmp_path)
    (repo.folder / ".git/info/exclude").write_text(".env\ndata\nout\n")
    return repo


def combined_branches(repo):
    return repo.git("branch", "--format=%(refname:lstrip=4)", "--list", "run/*/all", "run/*/proposed").split()


def test_a_merge_that_overwrites_ignored_files_is_held_until_they_have_a_copy(box, repo):
    own = {".env": "mine", "data/rows": "rows", "out": "log"}
    (repo.folder / "data").mkdir()
    for name, text in own.items():
        (repo.folder / name).write_text(text)
    added = (".env", "data", "out/file", "other/.env")
    run(box, repo, [f"DO: mkdir -p $(dirname {name}); echo theirs > {name}; git add -f {name}" for name in added])
    code, report = review(box, repo, "--wait")
    assert [task["overwrites"] for task in report["tasks"]] == [[".env"], ["data/rows"], ["out"], []]
    assert (code, report["combined"]["branch"], combined_branches(repo)) == (FAILED, "", ["proposed"])
    assert (review(box, repo, "1", "--accept")[0], review(box, repo, "--accept")[0]) == (FAILED, 0)
    assert (review(box, repo)[0], combined_branches(repo)) == (0, ["all"])

    (repo.folder / ".env").write_text("edited")
    code, report = review(box, repo)
    assert [task["decision"] for task in report["tasks"]] == ["held", "accepted", "accepted", None]
    assert (code, combined_branches(repo)) == (FAILED, ["proposed"])
    report = review(box, repo, "1", "--accept")[1]
    repo.git("merge", "-q", "run/tasks/all")
    copies = {name: repo.folder / task["saved_in"] / name for task in report["tasks"] for name in task["overwrites"]}
    assert {name: path.read_text() for name, path in copies.items()} == own | {".env": "edited"}
    assert review(box, repo)[0] == 0


def test_the_next_run_does_what_is_unfinished_or_undone_unless_it_was_accepted(box, repo):
    partly = "DO: echo {0} >> {0}; ANSWER='Not done: more of {0}.' FIX: ANSWER='Not done: more of {0}.'".format
    tasks = [partly("a"), partly("b"), "DO: echo c > c", "DO: rm c; touch d"]
    run(box, repo, tasks, "--in-order")
    code, report = review(box, repo, "--wait")
    assert (code, [task["decision"] for task in report["tasks"]]) == (FAILED, ["unfinished"] * 2 + ["undone", None])
    assert review(box, repo, "2", "--accept")[0] == FAILED
    repo.git("merge", "-q", "run/tasks/all")
    assert box.cli("prune", "--yes", cwd=repo.folder).code == FAILED

    assert run(box, repo, tasks, "--in-order").code == 0
    assert [task.title for task in shown(box, repo).tasks] == [tasks[0], tasks[2]]
    assert review(box, repo, "1", "--wait")[1]["text"].endswith("\nmore of a.")
