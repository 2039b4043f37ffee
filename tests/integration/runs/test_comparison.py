import pytest

from fleettrio.runs.git.comparison import LARGE_BYTES, compare
from fleettrio.schema.runs import Changes
from tests.support.run_repository import RunRepository, make_source


@pytest.fixture
def run(tmp_path):
    return RunRepository(tmp_path / "run", make_source(tmp_path / "source"))


def test_a_comparison_counts_lines_and_names_files(run):
    script = r"""echo two | tee a image src/b tests/test_new.py "$(printf '\377')"; rm tests/test_a.py"""
    commit = run.attempt(script).commit
    comparison = compare(run.repository.objects.git, run.base, commit)
    assert (comparison.changes, comparison.large) == (Changes(6, 4, 3), {})
    assert len("\n".join(comparison.files).encode().split()) == 6
    assert compare(run.repository.objects.git, commit, commit).changes == Changes()


def test_a_large_file_is_named_even_if_only_the_history_has_it_but_not_when_it_is_edited(run):
    git = run.repository.objects.git
    script = f"truncate -s {LARGE_BYTES} gone.db; git add -A; git commit -qm a; mv gone.db test.db; echo >> test.db"
    first = run.attempt(script).commit
    assert compare(git, run.base, first).large == {"test.db": LARGE_BYTES + 1, "gone.db": LARGE_BYTES}
    assert compare(git, first, run.attempt("echo >> test.db", first).commit).large == {}


def test_prefetched_changes_equal_those_of_single_commands_and_need_no_more_processes(run, monkeypatch):
    commit = run.attempt(r"""echo new | tee :100644 $(git rev-parse HEAD) "$(printf 'a\n\377')"; rm a""").commit
    spans = [(run.base, commit), (commit, commit), (commit, run.base)]
    git = run.repository.objects.git.using()
    expected = [git.using().changes("diff-tree", *span) for span in spans]
    git.prefetch_changes(spans)
    monkeypatch.setenv("PATH", "")
    assert [git.changes("diff-tree", *span) for span in spans] == expected
    assert [*map(len, expected)] == [4, 0, 4]
