"""`run --dry-run` shows what agents would get, with or without a repository."""

import json
import re

from click.testing import CliRunner

from fleettrio.cli.main import cli
from tests.support.e2e.teams import new_project

PLAN = "## Task 1: A\n\n- [x] a\n\n## Task 2: B\n\n- [ ] b\n\n## Task 3: C\n\n- [ ] c\n"


def test_the_order_names_open_tasks_and_only_a_committed_plan_is_named(tmp_path, monkeypatch):
    repo = new_project(tmp_path)
    (file := repo.folder / "login.md").write_text(PLAN)

    def dry_run(folder, *options):
        monkeypatch.chdir(folder)
        done = CliRunner().invoke(cli, ["run", str(file), "--dry-run", "--json", *options], catch_exceptions=False)
        found = json.loads(done.stdout)
        return found["format"], {task["n"]: task["after"] for task in found["tasks"]}, "../login.md" in done.stdout

    assert dry_run(tmp_path) == dry_run(repo.folder / "src") == ("sections", {1: [], 2: [1]}, False)
    repo.commit(0, "lead")
    assert dry_run(repo.folder / "src") == ("sections", {1: [], 2: [1]}, True)
    assert dry_run(tmp_path, "--as-list") == ("list", {1: [], 2: []}, False)
    assert dry_run(tmp_path, "--as-list", "--in-order") == ("list", {1: [], 2: [1]}, False)


def test_a_cut_document_must_be_committed_as_it_is(tmp_path, monkeypatch):
    repo = new_project(tmp_path)
    (file := repo.folder / "login.md").write_text("## Why\n" + "Some prose.\n" * 4_000)
    monkeypatch.chdir(repo.folder / "src")

    def dry_run():
        done = CliRunner().invoke(cli, ["run", "../login.md", "--dry-run"])
        return done.output + str(done.exception)

    assert "more than 32,000 characters" in dry_run()
    repo.commit(0, "lead")
    assert re.search(r"(?s)in \.\./login\.md.*1 task, the whole document, because it has no list", dry_run())
    file.write_text(file.read_text() + "More prose.\n")
    assert "has uncommitted changes" in dry_run()


def test_the_included_files_and_the_lines_that_select_nothing_are_shown(tmp_path, monkeypatch):
    repo = new_project(tmp_path)
    for name, text in {".gitignore": ".env\n", ".env": "A=1", ".worktreeinclude": "./.env\n.env, other\n"}.items():
        (repo.folder / "src" / name).write_text(text)
    monkeypatch.chdir(repo.folder / "src")
    done = CliRunner().invoke(cli, ["run", "-", "--dry-run", "--json"], input="Add a page.", catch_exceptions=False)
    notes = " ".join(done.stderr.split())
    assert "gets these ignored files: src/.env" in notes
    assert "select no ignored file: `.env, other` (src/.worktreeinclude:2);" in notes
    assert len(json.loads(done.stdout)["tasks"]) == 1


def test_a_preview_needs_no_check_but_knows_what_a_run_would_refuse(tmp_path, monkeypatch):
    repo = new_project(tmp_path)
    repo.commit(0, "lead", tests__test_py="")
    (repo.folder / "design.md").touch()
    monkeypatch.chdir(repo.folder)

    def dry_run(task, *options):
        return CliRunner().invoke(cli, ["run", "-", "--dry-run", "--json", *options], input=task)

    plain, named = dry_run("Add a page."), dry_run("Follow design.md.")
    assert (plain.exit_code, plain.stderr) == (0, "")
    assert (len(json.loads(named.stdout)["tasks"]), "commit design.md" in " ".join(named.stderr.split())) == (1, True)
    assert "--verify needs a check" in str(dry_run("Add a page.", "--verify", "codex").exception)
    assert dry_run("Add a page.", "--verify", "codex", "--check", "make test").exit_code == 0
