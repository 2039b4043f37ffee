"""Every command, option, setting, tool and page that the source's texts name exists."""

import ast
import functools
import inspect
import re
import sys

import click
import pytest

from fleettrio.bridge.settings import Peer
from fleettrio.config.profiles import Profile
from fleettrio.config.regions import LinkSection
from fleettrio.config.settings import SECTIONS
from fleettrio.daemon.mcp.registry import TOOLS
from fleettrio.errors import OPERATOR_COMMANDS
from tests.architecture.sources import PACKAGE, ROOT, imported, nodes, package

sys.path.append(str(ROOT / "scripts"))
from check_docs import anchors
from mentions import OPTION, command_problems, commands, mentions, options

TABLES = {**SECTIONS, "profile": Profile, "regions.link": LinkSection, "peers": Peer}
KEYS = {name: set(table.__struct_encode_fields__) for name, table in TABLES.items()}
OTHER_PROGRAMS = re.compile(
    r"\b(?:git|gpg|ssh|tmux|pip|systemctl|micromamba|rabbitmqctl|lavinmqctl|mcp add) .*| '[^'\n]*'"
)
"""Command lines of other programs, named or in quotes."""
OTHER_OPTIONS = {"--acp"}
"""Options of other programs that a hint names without their command."""
ABOUT_OTHER_PROGRAMS = ("integrations/", "transports/harness/", "testing/", "bench/")
"""Here, options and tables may be those of a client or a tool."""
NOT_INSTALLED = re.compile(r"(?<![\w/])(?:docs|how-to|reference|examples)/[\w/-]+|\b(?:README|CHANGES|CONTRIBUTING)\b")
"""The files that only a clone has."""
NAMES_SOMETHING = re.compile(rf"fleettrio|--|\[|fleet_|{NOT_INSTALLED.pattern}")


def strings(tree):
    """Yield the line and text of each string, and whether it is more than a docstring. A field becomes `{}`."""
    parts, docstrings = set(), set()
    for node in nodes(tree):  # parents come first
        kind = type(node)
        if kind is ast.Expr:
            docstrings.add(node.value)
        elif kind is ast.JoinedStr:
            parts.update(node.values)
            yield node.lineno, "".join(part.value if type(part) is ast.Constant else "{}" for part in node.values), True
        elif kind is ast.Constant and isinstance(node.value, str) and node not in parts:
            yield node.lineno, node.value, node not in docstrings


def texts():
    """Yield the file, line and text of each string, other file and command's help, and whether users see it."""
    for name, tree in package().items():
        yield from ((name, *each) for each in strings(tree))
    for file in sorted(PACKAGE.rglob("*.*")):
        if file.suffix in (".js", ".html", ".json", ".toml", ".md") and "demo" not in file.parts:
            lines = file.read_text(encoding="utf-8").replace("\\`", "`").splitlines()
            yield from ((file.relative_to(PACKAGE).as_posix(), *each, True) for each in enumerate(lines, 1))
    for path, context in commands().items():
        yield file_of(path), 0, inspect.cleandoc(context.command.help or ""), True
        yield file_of(path), 0, context.command.epilog or "", True


def file_of(path):
    return commands()[path].command.callback.__module__.removeprefix("fleettrio.").replace(".", "/") + ".py"


@functools.cache
def options_in(file):
    """Return the options of the commands that `file` defines or serves. A file without commands may serve any."""
    files = {path: file_of(path) for path in commands()}
    module = f"fleettrio.{file.removesuffix('.py').replace('/', '.')}"
    served = [path for path, own in files.items() if own == file or module in imports_of(own)]
    return frozenset().union(*map(options, served if file in files.values() else files))


@functools.cache
def imports_of(file):
    return set(imported(package()[file]))


def bare_option_problems(text, file):
    known, prose = set(OTHER_OPTIONS), text
    for mention in mentions(text):
        known |= options(mention.path)
        prose = prose.replace(text[mention.start : mention.end], "")
    prose = OTHER_PROGRAMS.sub(" ", re.sub(r"`(--[^`]*)`|`[^`]*`", r"\1", prose))
    if re.search(r"(?:^| )[A-Za-z]{2,} ", prose):  # a sentence, not arguments for a program
        bare = set(OPTION.findall(prose)) - known
        yield from (f"no such option: {option}" for option in sorted(bare) if option not in options_in(file))


def argument_problems(text):
    for mention in mentions(text):
        params = commands()[mention.path].command.params
        needs_argument = any(isinstance(param, click.Argument) and param.required for param in params)
        if needs_argument and not mention.words and text[: mention.start].endswith("run `"):
            yield f"lacks its argument: {mention.path}"


def setting_problems(text):
    for quote, table, key, equals in re.findall(r"(`|(?<![^ ]))\[\[?([a-z.]+)\]\]? ([a-z_]+)( =)?", text):
        if (quote or equals or "_" in key) and key not in KEYS.get(table, ()):
            yield f"no such setting: [{table}] {key}"
    for key, table in re.findall(r"\b(?:(\w+)(?: = \S+|`) )?(?:in|under) \[\[?([a-z.]+)\]", text):
        if table not in KEYS or (key and key not in KEYS[table]):
            yield f"no such setting: [{table}] {key}".strip()


def tool_problems(text):
    for name, arguments in re.findall(r"(?:\b(?:call|use|with|or|then) |^(?=\w+[ (]))(fleet_[a-z]+)\b(\([^)]*)?", text):
        tool = next((tool for tool in TOOLS if tool.name == name), None)
        if tool is None:
            yield f"no such tool: {name}"
        elif unknown := set(re.findall(r"(\w+)=", arguments)) - set(tool.args_type.__struct_encode_fields__):
            yield f"no such argument: {name} {min(unknown)}"


def page_problems(text):
    for page, anchor in re.findall(r"(?<![\w/])(docs/[\w/-]+\.md)(?:#([\w-]+))?", text):
        if not (ROOT / page).exists() or (anchor and anchor not in anchors(ROOT / page)):
            yield f"no such page: {page}{anchor and '#'}{anchor}"


def problems(text, file, is_shown):
    found = [*command_problems(text), *argument_problems(text), *tool_problems(text), *page_problems(text)]
    if is_shown:
        found += [f"an installation lacks {name}" for name in NOT_INSTALLED.findall(text)]
    if is_shown and not file.startswith(ABOUT_OTHER_PROGRAMS):
        found += [*bare_option_problems(text, file), *setting_problems(text)]
    return found


def test_everything_that_an_alert_names_exists():
    rules = (ROOT / "examples/prometheus/alerts.yml").read_text()
    assert [*command_problems(rules), *page_problems(rules)] == []


def test_everything_that_a_text_names_exists():
    found = [
        f"{file}:{line}: {problem}"
        for file, line, text, is_shown in texts()
        if " " in text and NAMES_SOMETHING.search(text)
        for problem in problems(text, file, is_shown)
    ]
    assert not found, "\n".join(found)


def test_operator_commands_exist():
    assert not [*command_problems("\n".join(f"fleettrio {each}" for each in OPERATOR_COMMANDS.split(",")))]


def test_a_docstring_may_cite_only_a_page_that_exists():
    pages = ("architecture.md", "design.md", "architecture.md#no-heading")
    assert [len(problems(f"see docs/{page}", "cli/stop.py", is_shown=False)) for page in pages] == [0, 1, 1]


@pytest.mark.parametrize(
    ("good", "bad", "source"),
    [
        ("peek", "peak", 'f"see `fleettrio {0} {{name}}`"'),
        ("list", "lisst", '"fleettrio {0}"'),
        ("doctor", "docter", '"if it fails, run fleettrio {0}"'),
        ("grant", "allow", '"on its host: fleettrio host " "{0} box --own"'),
        ("trust add", "trust new", '"run `fleettrio-bridge {0} LINE`"'),
        ("--keep", "--any", 'f"run `fleettrio stop {{name}} " "{0}`"'),
        ("--wait", "--block", "\"Example:\\n  fleettrio send bob 'one, two' {0}\""),
        ("--exec", "--run", "\"fleettrio attach --command 'fleettrio reply {0} x'\""),
        ("-f", "-x", '"`fleettrio logs {0}` follows it"'),
        ("--retry", "--redo", '"its sender can use `send {0}`"'),
        ("--yes", "--foo", '"pass {0} to confirm"'),
        ("--keep", "--any", '"choose one, or try again with {0}"'),
        ("show ID", "show", '"run `fleettrio {0}` to see its status"'),
        ("message_bytes", "message_size", '"raise `[files] {0}`"'),
        ("host", "hosts", '"it has set [{0}] remote_steering = false"'),
        ("level", "verbosity", "'set `{0} = \"debug\"` in [log]'"),
        ("broker", "rabbit", '"correct it in [{0}]"'),
        ("fleet_poll", "fleet_pull", '"call {0} first"'),
        ("id", "message", "'fleet_read({0}=\"1\")'"),
        ("`fleettrio send --help`", "docs/architecture.md", '"see {0}"'),
        ("with pipx", "as the README says", '"install it {0}"'),
    ],
)
def test_a_planted_bad_hint_is_found(good, bad, source):
    def found(word):
        [(_, text, is_shown)] = strings(ast.parse(f"hint = {source.format(word)}"))
        return problems(text, "cli/stop.py", is_shown)

    assert found(good) == []
    assert len(found(bad)) == 1
