"""`run --dry-run` shows what agents would get, with or without a repository."""

import json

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
