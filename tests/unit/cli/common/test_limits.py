"""A value past a limit is refused in the command's terms. No daemon runs here, so nothing can have been sent."""

import shlex

import click
import pytest

from fleettrio.cli.common.limits import FIELDS, type_of
from fleettrio.cli.main import cli as root

LONG = "x" * 5_000


@pytest.mark.parametrize(
    ("line", "error"),
    [
        ("run - --check LONG", "--check has 5,000 characters, but the limit is 4,096"),
        ("run - --setup LONG", "--setup has 5,000 characters, but the limit is 4,096"),
        ("run - --teardown LONG --dry-run", "--teardown has 5,000 characters, but the limit is 4,096"),
        ("run - --write /LONG", "--write has 5,001 characters, but the limit is 1,000"),
        ("run -" + " --read /a" * 65, "--read has 65 values, but the limit is 64"),
        ("run - --model claude=LONG", "--model has 5,000 characters, but the limit is 200"),
        ("review 1 --again " + "LONG" * 7, "--again has 35,000 characters, but the limit is 32,000"),
        ("review --name LONG", "--name has 5,000 characters, but the limit is 256"),
        (f"send w hi --attach {__file__} --key LONG", "--key has 5,000 characters, but the limit is 256"),
        ("send " + "w," * 101 + " hi", "TO has 101 values, but the limit is 100"),
        ("claim LONG", "KEY has 5,000 characters, but the limit is 4,096"),
        ("stop w LONG", "NAME has 5,000 characters, but the limit is 256"),
        ("dlq show LONG", "ID has 5,000 characters, but the limit is 256"),
        ("codex --role LONG", "--role has 5,000 characters, but the limit is 256"),
        ("attach --pid 9999999999", "--pid is 9,999,999,999, but the limit is 2,147,483,647"),
    ],
    ids=lambda text: text[:24],
)
def test_value_past_a_limit_is_named(cli, line, error):
    result = cli(*shlex.split(line.replace("LONG", LONG)))
    assert (result.code, result.err.splitlines()[0]) == (2, f"error: {error}")


@pytest.mark.parametrize("line", ["w LONG", "--coord c LONG", "--retry 1234 LONG", "w hi --key FULL"])
def test_body_and_value_at_the_limit_go_to_the_daemon(cli, line):
    assert cli("send", *line.replace("LONG", LONG).replace("FULL", "k" * 256).split()).code == 7


@pytest.mark.parametrize("path", FIELDS)
def test_table_names_real_parameters_and_fields_with_limits(path):
    command = root
    for name in path.split():
        command = command.get_command(click.Context(command), name)
    assert FIELDS[path].keys() <= {param.name for param in command.params}
    for field in FIELDS[path].values():
        kind = type_of(field)
        kind = getattr(kind, "item_type", None) or getattr(kind, "value_type", kind)
        assert getattr(kind, "max_length", None) or kind.le
