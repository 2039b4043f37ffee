"""Top-level help, lazy imports, and the text that the reference pages are generated from."""

import collections
import re
import subprocess
import sys
from collections.abc import Iterator

import click
import pytest

from fleettrio import schema
from fleettrio.cli.common.group import SectionedCommand
from fleettrio.cli.main import cli as root
from fleettrio.cli.main import run
from fleettrio.cli.usage import FIRST_COMMANDS, HELP_SECTIONS, help_text
from tests.support.cli.canned import fleet
from tests.support.cli.fake_daemon import Cli, FakeDaemon


def walk(command: click.Command) -> Iterator[click.Command]:
    yield command
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            child = command.get_command(context, name)
            assert child is not None
            yield from walk(child)


def test_every_command_is_in_exactly_one_help_section() -> None:
    listed = sorted(name for names in HELP_SECTIONS.values() for name in names.split())
    assert listed == sorted(set(root.list_commands(click.Context(root))))


def test_commands_option_has_one_untruncated_line_per_command(cli: Cli) -> None:
    text = cli("--commands").text
    for heading, names in HELP_SECTIONS.items():
        lines = text.partition(f"{heading}:\n")[2].partition("\n\n")[0].splitlines()
        assert [line.split()[0] for line in lines] == names.split()
        assert all(len(line) <= 80 and not line.endswith("...") for line in lines)


def test_help_describes_the_first_commands_and_names_all_others_on_one_screen(cli: Cli) -> None:
    text, context = cli("--help").text, click.Context(root)
    first, _, others = text.partition("Start here:\n")[2].partition("Other commands:\n")
    for line, name in zip(first.strip().splitlines(), FIRST_COMMANDS, strict=True):
        assert line.split(maxsplit=1) == [name, root.get_command(context, name).get_short_help_str(999).rstrip(".")]
    named = set(re.findall(r"\b[a-z]+", others.partition("\n\n")[0]))
    assert named == set(root.list_commands(context)) - set(FIRST_COMMANDS)
    assert len(text.splitlines()) <= 36


@pytest.mark.parametrize(
    ("words", "command"),
    [
        ("help", ""),
        ("help help", ""),
        ("help --help", ""),
        ("help send", "send"),
        ("help send worker text", "send"),
        ("help claude -- --resume", "claude"),
        ("help host", "host"),
        ("help host grant", "host grant"),
        ("host help grant", "host grant"),
        ("help ls", "list"),
        ("host ls -h", "host list"),
    ],
)
def test_help_command_and_ls_show_the_help_of_the_real_command(cli: Cli, words: str, command: str) -> None:
    result = cli(*words.split())
    assert (result.code, result.text) == (0, cli(*command.split(), "--help").text)


@pytest.mark.parametrize("words", ["help sned", "help host nothing", "config ls"])
def test_help_and_ls_fail_without_such_a_command(cli: Cli, words: str) -> None:
    result = cli(*words.split())
    assert (result.code, result.text) == (2, "")


def test_ls_lists_the_fleet(cli: Cli, daemon: FakeDaemon) -> None:
    daemon.answers["list"] = fleet()
    assert cli("ls", "--json") == cli("list", "--json")
    assert len(daemon.params_of("list")) == 2


def test_commands_with_many_options_group_them_and_show_each_once(cli: Cli) -> None:
    for command in walk(root):
        options = [param.opts[0] for param in command.params if isinstance(param, click.Option)]
        if len(options) > 12:
            assert isinstance(command, SectionedCommand), command.name
            text = cli(command.name, "--help").text.partition(f"\n{next(iter(command.sections))}:\n")[2]
            assert sorted(re.findall(r"^  (--[\w-]+)", text, re.MULTILINE)) == sorted(options)


def test_help_is_the_same_through_click_and_fits_every_width(monkeypatch, capsys):
    for columns in (1, 52, 60, 79, 80, 200):
        monkeypatch.setenv("COLUMNS", str(columns))
        assert run(["--help"]) == 0
        assert help_text() == capsys.readouterr().out, columns
        assert max(map(len, help_text().splitlines())) <= min(max(columns, 52), 80)


@pytest.mark.parametrize("option", ["--help", "-h", "help"])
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


@pytest.mark.parametrize(("typed", "word"), [("sen", "send"), ("unin", "uninstall"), ("help sen", "send")])
def test_shell_completion_succeeds(monkeypatch, typed, word):
    for name, value in {
        "_FLEETTRIO_COMPLETE": "bash_complete",
        "COMP_WORDS": f"fleettrio {typed}",
        "COMP_CWORD": str(len(typed.split())),
    }.items():
        monkeypatch.setenv(name, value)
    done = subprocess.run([sys.executable, "-m", "fleettrio"], capture_output=True, text=True)
    assert (done.returncode, done.stdout) == (0, f"plain,{word}\n")
