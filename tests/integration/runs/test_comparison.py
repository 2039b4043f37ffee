from fleettrio.runs.git.comparison import compare
from fleettrio.schema.runs import Changes
from tests.support.run_repository import RunRepository, make_source


def test_a_comparison_counts_lines_and_names_files(tmp_path):
    run = RunRepository(tmp_path / "run", make_source(tmp_path / "source"))
    script = r"""echo two | tee a image src/b tests/test_new.py "$(printf '\377')"; rm tests/test_a.py"""
    commit = run.attempt(script).commit
    comparison = compare(run.repository.objects.git, run.base, commit, "true&&sh './b'", "src")
    assert comparison.changes == Changes(6, 4, 3)
    assert comparison.tests_changed == ["src/b", "tests/test_a.py"]
    assert len("\n".join(comparison.files).encode().split()) == 6
    assert compare(run.repository.objects.git, commit, commit, "'", "").changes == Changes()
