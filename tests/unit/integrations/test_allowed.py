"""The commands that a permit covers, and the options that would have covered a denied one."""

import pytest

from fleettrio.core.model.delegates import Permit
from fleettrio.integrations.harnesses.allowed import covers, missing_prefixes

PERMIT = Permit(commands=("a && b",), prefixes=("make test", "uv add"))


@pytest.mark.parametrize(
    "command",
    [
        "a && b",
        "make test",
        "make  'test' -k 'a; $(b)' 2>&1",
        'uv add "rich>=13"',
        "mv a sub/b",
        "rm -rf build 'a b'",
        "git mv a b",
        "rm sub/old*.txt",
    ],
)
def test_a_permit_covers_its_commands_and_the_files_of_the_worktree(command, tmp_path):
    assert covers(PERMIT, command, tmp_path, tmp_path)
    assert not covers(PERMIT, command, tmp_path.parent, tmp_path)


@pytest.mark.parametrize(
    "command",
    [
        *("a && b && c", "make", "make tests", "X=1 make test", "", None, ["make", "test"]),
        *(f"make test{rest}" for rest in ("; x", " && x", " | x", " & x", "\nx", " > x", " <(x)", " $(x)", " `x`")),
        *('make test "$(x)"', "make test $X", "make test 'open", "make test #'\nx\n'", "make test \\\nx"),
        *(
            "rm ../x",
            "rm /etc/x",
            "rm ~/x",
            "rm .git/HEAD",
            "rm link/x",
            "rm .*/x",
            "mv -t/tmp a",
            "mv a {..,b}/x",
            "rm */x",
            "rm -r .*",
            "mv * a",
            "rm",
        ),
    ],
)
def test_a_permit_covers_nothing_else(command, tmp_path):
    (tmp_path / "link").symlink_to(tmp_path.parent)
    assert not covers(PERMIT, command, tmp_path, tmp_path)


@pytest.mark.parametrize(
    ("command", "prefixes"),
    [
        ("ruff check src/a.py", ["ruff check"]),
        ("cd sub && uv run mypy src 2>&1 | tail -5", ["uv run mypy"]),
        ("python -m pytest tests/a.py", ["python -m pytest"]),
        ("make test; curl https://example.org", ["curl"]),
        ("git commit -m work && python3.11 tool.py x", ["git commit", "python3.11 tool.py"]),
        ("rm ../x; echo $(id); python -c pass; uv run --with x y; uv run bash", []),
    ],
)
def test_a_denied_command_leads_to_the_prefixes_that_it_lacks(command, prefixes):
    assert missing_prefixes(command, PERMIT) == prefixes
