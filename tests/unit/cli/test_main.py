"""Top-level help, lazy imports, and the text that the reference pages are generated from."""

from __future__ import annotations

import collections
import subprocess
import sys
from collections.abc import Iterator

import click
import pytest

from fleettrio import schema
from fleettrio.cli.main import cli as root
from fleettrio.cli.main import run
from fleettrio.cli.usage import HELP_SECTIONS, help_text
from tests.support.cli.fake_daemon import Cli


def walk(command: click.Command) -> Iterator[click.Command]:
    yield command
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            child = command.get_command(context, name)
            assert child is not None
            yield from walk(child)


def test_every_command_is_in_exactly_one_help_section() -> None:
    listed = sorted(name for names in HELP_SECTIONS.values() for name in names)
    assert listed == sorted(set(root.list_commands(click.Context(root))))


def test_help_has_one_untruncated_line_per_command(cli: Cli) -> None:
    text = cli("--help").text
    for heading, names in HELP_SECTIONS.items():
        lines = text.partition(f"\n{heading}:\n")[2].partition("\n\n")[0].splitlines()
        assert tuple(line.split()[0] for line in lines) == tuple(names)
        assert all(len(line) <= 80 and not line.endswith("...") for line in lines)


def test_help_without_click_equals_the_commands_own_at_every_width(monkeypatch, capsys):
    for columns in (1, *range(51, 82), 200):
        monkeypatch.setenv("COLUMNS", str(columns))
        assert run(["--help"]) == 0
        assert help_text() == capsys.readouterr().out, columns


@pytest.mark.parametrize("option", ["--help", "-h"])
def test_help_loads_neither_click_nor_a_harness(option):
    program = "import sys; from fleettrio.__main__ import main; main(); print(*sys.modules, file=sys.stderr)"
    done = subprocess.run([sys.executable, "-c", program, option], capture_output=True, text=True, check=True)
    assert done.stdout.startswith("Usage: fleettrio ")
    assert not {"click", "msgspec", "fleettrio.integrations.harnesses.record"} & set(done.stderr.split())


def test_every_command_and_option_has_help() -> None:
    for command in walk(root):
        assert command.help, command.name
        for param in command.params:
            if isinstance(param, click.Option):
                assert param.help, (command.name, param.name)


def test_every_socket_method_is_documented() -> None:
    uses = collections.Counter(params for params, _ in schema.METHODS.values())
    for method, (params, result) in schema.METHODS.items():
        assert params.__doc__, method
        assert result.__doc__, method
        if uses[params] > 1:
            assert f"- `{method}`: " in params.__doc__


@pytest.mark.parametrize("command", ["send", "status", "list", "peek"])
def test_common_commands_load_without_heavy_modules(command: str) -> None:
    program = (
        f"import sys; from fleettrio.cli.main import run; run([{command!r}, '--help']); "
        "print(sorted({'trio', 'rich', 'sqlite3', 'fleettrio.identity', 'fleettrio.core'} & set(sys.modules)))"
    )
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=180, check=True)
    assert done.stdout.splitlines()[-1] == "[]"


@pytest.mark.parametrize("names", ["compat", "seed4"])
def test_mcp_accepts_both_spellings_of_names(cli: Cli, monkeypatch: pytest.MonkeyPatch, names: str) -> None:
    calls: list[list[str]] = []
    monkeypatch.setattr("fleettrio.cli.agents.mcp.main", calls.append)
    assert cli("mcp", "--names", names).code == 0
    assert calls == [["--names", names]]


def test_shell_completion_succeeds(monkeypatch):
    for name, value in {
        "_FLEETTRIO_COMPLETE": "bash_complete",
        "COMP_WORDS": "fleettrio sen",
        "COMP_CWORD": "1",
    }.items():
        monkeypatch.setenv(name, value)
    done = subprocess.run([sys.executable, "-m", "fleettrio"], capture_output=True, text=True)
    assert (done.returncode, done.stdout) == (0, "plain,send\n")
