"""`review` in a real repository, with a canned host."""

import re

import pytest

from fleettrio.cli.runs import review
from fleettrio.demo.repository import Repository
from fleettrio.errors import FAILED, USAGE
from fleettrio.runs.laptop.fetching import Review
from fleettrio.schema.base import Done
from fleettrio.schema.runs import Changes, Combined
from tests.support.run_views import results, task, view


@pytest.fixture
def run(daemon, monkeypatch, tmp_path):
    """A run of two steps, whose commits are both HEAD."""
    project = Repository.create(tmp_path / "shop", "README", "0\n")
    head = project.git("rev-parse", "HEAD").strip()
    run = view(task(1, commit=head), task(2, commit=head, after=[1], changes=Changes()))
    run.summary.combined = Combined()
    daemon.answers["run.results"] = results(run.summary)
    monkeypatch.chdir(project.folder)
    monkeypatch.setattr(review.Session, "find", lambda *_: run.summary)
    monkeypatch.setattr(review, "fetch_run", lambda *_: Review(run, []))
    return run


@pytest.mark.parametrize(
    ("option", "detail", "named"),
    [
        (["--drop"], "task 1 is dropped, and so is task 2\x1b[2J", ["1", "2"]),
        (["--again", "More."], "task 3 was added\x1b[2J", ["3"]),
    ],
)
def test_a_change_names_the_tasks_that_it_affects(cli, daemon, run, option, detail, named):
    daemon.answers["run.change"] = Done(detail)
    notes = cli("review", "1", *option).err
    assert re.findall(r"task (\d)", notes) == named
    assert "\x1b" not in notes


@pytest.mark.parametrize(
    ("arguments", "code", "changed"),
    [
        (["3", "1-2,3", "--drop"], FAILED, [3, 1, 2]),
        (["1", "2", "--again", "More."], FAILED, [1, 2]),
        (["2", "--accept"], FAILED, [2]),
        (["--accept"], FAILED, [0]),
        (["1", "--accept", "--drop"], USAGE, []),
        (["1-1000", "1001-2000", "--drop"], USAGE, []),
        *(([word, "--drop"], USAGE, []) for word in ("0", "2-1", "1-9999999", "1,", "x", "²")),
        (["1", "--again", "2"], USAGE, []),
        (["--again", "1-2", "3"], USAGE, []),
        (["1", "--update"], USAGE, []),
        (["1", "--drop", "--update"], USAGE, []),
        (["1", "--accept", "--onto", "main"], USAGE, []),
        (["1", "2", "--json"], USAGE, []),
        (["--markdown", "--json"], USAGE, []),
    ],
)
def test_several_tasks_are_changed_in_one_call(cli, daemon, run, arguments, code, changed):
    run.tasks.append(task(3, "working"))
    daemon.answers["run.change"] = Done()
    assert cli("review", *arguments).code == code
    calls = [[params.n, *params.others] for method, params in daemon.calls if method == "run.change"]
    assert calls == [changed] * bool(changed)
