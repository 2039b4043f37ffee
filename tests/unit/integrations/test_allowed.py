"""The commands that `--allow` covers."""

import pytest

from fleettrio.integrations.harnesses.allowed import covers

ALLOWED = ("make test", "uv add")


@pytest.mark.parametrize("command", ["make test", "make  'test' -k 'a; $(b)' 2>&1", 'uv add "rich>=13"'])
def test_it_covers_a_simple_command_with_further_arguments(command):
    assert covers(ALLOWED, command)


@pytest.mark.parametrize(
    "command",
    [
        *("make", "make tests", "X=1 make test", "", None, ["make", "test"]),
        *(f"make test{rest}" for rest in ("; x", " && x", " | x", " & x", "\nx", " > x", " <(x)", " $(x)", " `x`")),
        *('make test "$(x)"', "make test $X", "make test 'open", "make test #'\nx\n'", "make test \\\nx"),
    ],
)
def test_it_covers_nothing_else(command):
    assert not covers(ALLOWED, command)
