"""The benchmark of sends from git repositories, at a small size."""

import pytest

from fleettrio.bench.benchmarks import repository
from fleettrio.bench.context import Context


@pytest.fixture(autouse=True)
def _small(monkeypatch):
    monkeypatch.setattr(repository, "LONG", 500)
    monkeypatch.setattr(repository, "SENDS", 2)


def test_every_row_has_a_ratio_and_only_the_first_send_has_no_goal():
    with Context(rounds=1) as context:
        rows = list(repository.measure(context))
    assert [(row.id, row.ratio > 0, row.met is None) for row in rows] == [
        ("repository.send", True, False),
        ("repository.commit", True, False),
        ("repository.first", True, True),
    ]


def test_missing_git_fails_the_rows(monkeypatch, tmp_path):
    monkeypatch.setenv("PATH", str(tmp_path))
    with Context(rounds=1) as context:
        assert [(row.measured, "git" in row.notes[0]) for row in repository.measure(context)] == [(None, True)] * 3
