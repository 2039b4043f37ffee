"""What a later `run` inherits from an earlier one, and that each hint for it works."""

import re
import shlex

import pytest

from fleettrio.errors import FAILED
from fleettrio.testing.fleet import Fleet
from tests.support.e2e.teams import new_project
from tests.support.runs import CHECK, PROFILE, changed, review, shown

FAILS = "reply --failed; exit"


@pytest.fixture(scope="module")
def host():
    with Fleet(None, "desk", more=PROFILE) as fleet:
        yield fleet["desk"]


@pytest.fixture
def repo(tmp_path):
    return new_project(tmp_path)


@pytest.fixture
def run(host, repo, tmp_path):
    def command(text, *options, name="tasks", folder=""):
        (file := tmp_path / f"{name}.md").write_text(text)
        return host.cli("run", str(file), "--wait", *options, cwd=repo.folder / folder, limit_s=300)

    return command


def said(done):
    return " ".join((done.err + done.text).split())


def test_a_new_run_inherits_its_commands_and_agents_but_no_rights_even_after_a_prune(host, repo, run):
    given = ["--setup", "true", "--check", CHECK, "--teardown", "true", "--with", "scripted:2"]
    others = ("--in-order", "--skip-permissions", "--no-base-check", "--attempts", "1")
    text = f"- DO: touch a\n- DO: cp fix b || {{ {FAILS}; }}\n- DO: cp b c\n"
    assert run(text, *given, *others).code == FAILED
    repo.git("merge", "run/tasks/all")
    assert "prune" not in host.cli("review", cwd=repo.folder).text
    host.ok("prune", "run:tasks", "--yes", cwd=repo.folder)
    repo.commit(0, "lead", fix="x")
    done = run(text)
    assert (done.code, f"as in the run tasks: {shlex.join(given)}" in said(done)) == (0, True)
    view = shown(host, repo)
    assert [task.after for task in view.tasks] == [[], [1]]
    assert (view.options.check, view.extra.teardown, len(view.agents)) == (CHECK, "true", 2)
    assert (view.options.skip_permissions, view.options.base_check, view.options.attempts) == (False, True, 2)
    assert "another --check" in run(text, "--check", "").err
    assert run("- DO: touch d\n", "--check", "", "--teardown", "", name="other").code == 0
    view = shown(host, repo)
    assert (view.options.setup, view.options.check, view.extra.teardown) == ("true", "", "")
    assert run("- DO: touch e\n", "--with", "scripted", name="inner", folder="src").code == 0
    assert shown(host, repo).options.setup == ""


def test_the_hints_work_after_head_has_moved(host, repo, run, tmp_path):
    text = f"- DO: echo task >> README.md\n- DO: test -e {tmp_path}/go || {{ {FAILS}; }}; touch b\n"
    assert "repeat `fleettrio run` with --rerun-failed" in run(text, "--with", "scripted", "--attempts", "1").text
    for n in range(2):
        repo.commit(n, "lead", own=str(n))
    refused = run(text)
    assert (refused.code, "`fleettrio review --name tasks` advises" in said(refused)) == (FAILED, True)
    (tmp_path / "go").touch()
    done = run(text, "--rerun-failed")
    assert (done.code, "git merge" in done.text, review(host, repo)[1]["behind"]) == (FAILED, False, 2)
    assert "it lacks 2 commits of main\n" in done.text
    repo.commit(2, "lead", README_md="mine\n")
    advice = host.cli("review", cwd=repo.folder).text
    assert "they conflict in README.md" in advice
    failed = host.cli(*re.search(r": fleettrio (review.*--update)", advice)[1].split(), cwd=repo.folder, limit_s=300)
    assert (failed.code, "left out: conflicts in README.md" in failed.text) == (FAILED, True)
    assert changed(repo, "HEAD", re.search(r"git merge (\S+)", failed.text)[1]) == ["b"]
    both = "DO: echo mine > README.md; echo task >> README.md"
    done = host.cli("review", "1", "--again", both, "--wait", cwd=repo.folder, limit_s=300)
    assert (done.code, "has 2 of 2 tasks" in done.text, review(host, repo)[1]["behind"]) == (0, True, 0)
    repo.git("merge", "--ff-only", re.search(r"git merge (\S+)", done.text)[1])
    done = host.cli("review", "1", "--again", "DO: touch extra", "--wait", cwd=repo.folder, limit_s=300)
    assert (done.code, "prune" in done.text, "review --update" in done.text) == (FAILED, False, True)
    assert host.cli("prune", "--yes", cwd=repo.folder).code == FAILED
    assert host.cli("review", "--update", cwd=repo.folder, limit_s=300).code == 0
    repo.git("merge", "--ff-only", "run/tasks/all")
    assert (repo.folder / "extra").exists()
    repo.commit(3, "lead", later="x")
    done = host.ok("review", "--update", cwd=repo.folder)
    assert ("nothing to update" in done.err, "fleettrio prune --yes" in done.text) == (True, True)
    host.ok("prune", "--yes", cwd=repo.folder)
    assert repo.git("branch", "--format=%(refname:short)") == "main"


def test_a_follow_up_that_has_failed_is_done_in_the_next_night(host, repo, run):
    text = "- DO: touch a\n- DO: touch b\n"
    assert run(text, "--with", "scripted", "--in-order", "--attempts", "1").code == 0
    assert review(host, repo, "1", "--again", f"Correct it. DO: {FAILS}", "--wait")[0] == FAILED
    repo.git("merge", "run/tasks/all")
    assert "task 3 of the run tasks: the follow-up goes to the new run" in said(run(text))
    report = review(host, repo, "1")[1]
    assert (len(report["tasks"]), "Correct it." in report["text"], "An earlier run" in report["text"]) == (
        1,
        True,
        True,
    )


def test_neither_a_moved_file_nor_a_task_that_removes_another_brings_merged_work_back(host, repo, run):
    text = ""
    for name, line in (("tasks", "echo shim > shim"), ("todo", "rm shim"), ("todo", "touch a"), ("todo", "touch b")):
        text += f"- DO: {line}\n"
        report = run(text, "--with", "scripted", "--json", name=name).json()
        assert [task["title"] for task in report["tasks"]] == [f"DO: {line}"]
        repo.git("merge", "--squash", report["combined"]["branch"])
        repo.commit(0, "lead")
    review(host, repo, "1", "--again", "DO: touch c", "--wait")
    assert "HEAD lacks the follow-up" in said(run(text.replace("touch b", "touch d"), name="todo"))


def test_removing_one_of_two_equal_items_drops_its_own_task(host, repo, run):
    item = "- [ ] DO: for x in Server Client; do case $prompt in *'## '$x*) touch $x;; esac; done\n"
    assert run(f"## Server\n\n{item}\n## Client\n\n{item}", "--with", "scripted").code == 0
    assert run(f"## Client\n\n{item}").code == 0
    assert changed(repo, "HEAD", "run/tasks/all") == ["Client"]
    repo.git("merge", "--squash", "run/tasks/all")
    repo.commit(0, "lead")
    assert run(f"## Server\n\n{item}\n## Client\n\n{item}").code == 0
    assert changed(repo, "HEAD", "run/tasks-2/all") == ["Server"]
    repo.git("revert", "--no-edit", "HEAD")
    host.cli("prune", "--yes", cwd=repo.folder)
    assert repo.git("branch", "--list", "run/tasks/all")
