"""A person's decisions, from the commands that they type."""

import pytest

from fleettrio.errors import FAILED, WAITING
from fleettrio.testing.fleet import Fleet
from tests.support.e2e.teams import new_project
from tests.support.runs import CHECK, PROFILE, TESTS, VERIFIED, VERIFIER, advice, review, run, shown

MERGE = "git merge run/tasks/all"


@pytest.fixture(scope="module")
def box():
    with Fleet(None, "box", more=PROFILE + VERIFIER) as fleet:
        yield fleet["box"]


@pytest.fixture
def repo(tmp_path):
    repo = new_project(tmp_path)
    (repo.folder / ".git/info/exclude").write_text(".env\ndata\nout\n")
    return repo


@pytest.fixture
def tested(repo):
    repo.commit(0, "lead", tests__app_sh="grep -qx v1 src/app.py\n")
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


def test_an_overwrite_is_accepted_while_the_tasks_are_combined_again(box, repo, tmp_path):
    (repo.folder / ".env").write_text("mine")
    check = f"while test -e {tmp_path}/hold; do sleep 0.1; done; {CHECK}"
    tasks = ["DO: touch a", "DO: echo theirs > .env; git add -f .env"]
    assert run(box, repo, tasks, "--check", check, "--wait").code == FAILED
    (tmp_path / "hold").touch()
    try:
        assert [advice(box, repo, *each)[0] for each in (("1", "--drop"), ("2", "--accept"))] == [WAITING] * 2
    finally:
        (tmp_path / "hold").unlink()
    code, report = review(box, repo, "--wait")
    assert (code, [task["decision"] for task in report["tasks"]]) == (0, [None, "accepted"])
    assert (repo.folder / report["tasks"][1]["saved_in"] / ".env").read_text() == "mine"


def test_a_repair_that_overwrites_a_file_is_held_until_a_follow_up_removes_that(box, tested, tmp_path):
    (tested.folder / ".env").write_text("mine")
    repair = "touch fixed; echo theirs > .env; git add -f .env"
    task = f"ONCE: {tmp_path}/once DO: if test -e tests/test_fixed.sh; then {repair}; else touch a; fi"
    assert run(box, tested, [task], *VERIFIED, "--wait").code == FAILED
    code, report = review(box, tested, "1", "--again", "DO: touch b", "--wait")
    assert (code, combined_branches(tested)) == (FAILED, ["proposed"])
    assert [(task["decision"], task["overwrites"]) for task in report["tasks"]] == [("held", [".env"]), (None, [])]

    code, commands = advice(box, tested, "1", "--again", "DO: git rm .env", "--wait")
    assert (code, commands[-1]) == (0, MERGE)
    tested.git("merge", "--ff-only", "run/tasks/all")
    assert (tested.folder / ".env").read_text() == "mine"


def test_names_that_differ_only_in_case_are_held_on_a_disk_that_ignores_it(box, repo):
    assert run(box, repo, ["DO: echo other > src/App.py", "DO: touch b"], "--wait").code == 0
    repo.git("config", "core.ignoreCase", "true")
    code, report = review(box, repo)
    assert [(task["decision"], task["collisions"]) for task in report["tasks"]] == [
        ("held", ["src/App.py"]),
        (None, []),
    ]
    assert (code, combined_branches(repo)) == (FAILED, ["proposed"])
    assert advice(box, repo, "--accept") == (FAILED, [])
    assert advice(box, repo, "1", "--again", "DO: mv src/App.py src/other.py", "--wait") == (0, [MERGE])


def test_one_command_accepts_a_held_task_and_updates(box, tested):
    task = "DO: echo v2 > src/app.py; echo 'grep -qx v2 src/app.py' > tests/app.sh"
    assert run(box, tested, [task], "--check", TESTS, "--wait").code == FAILED
    own = tested.commit(1, "lead", later="x")
    assert advice(box, tested) == (FAILED, ["fleettrio review --update"])
    assert advice(box, tested, "--accept", "--update") == (0, [MERGE])
    assert tested.git("rev-parse", "run/tasks/all^") == own


def test_a_gap_stays_open_in_the_next_night_until_its_test_passes(box, tested, tmp_path):
    tasks = [f"ONCE: {tmp_path}/once DO: echo a > a"]
    for name in ("tasks", "tasks-2"):  # in the second, the agent changes nothing, and the verifier says `done`
        done = run(box, tested, tasks, *VERIFIED, "--wait", "--json")
        report = done.json()
        assert (done.code, report["run"], [task["decision"] for task in report["tasks"]]) == (FAILED, name, ["gap"])
        assert advice(box, tested)[0] == FAILED
        tested.git("merge", "run/tasks/all")
    code, report = review(box, tested, "1", "--again", "DO: touch fixed", "--wait")
    assert (code, report["tasks"][0]["verified"]) == (0, "done")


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
