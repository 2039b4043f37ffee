"""Check that the files, links, names and commands mentioned in the documentation and in `--help` exist.

Also compares docs/reference/wire.md with the envelope and requirements.lock with pyproject.toml. Run by `make check`.
"""

from __future__ import annotations

import ast
import functools
import re
import sys
import tomllib
from collections.abc import Iterator
from pathlib import Path

import click

from fleettrio.cli.main import cli
from fleettrio.wire.envelope import Envelope
from fleettrio.wire.signing import REFUSAL_REASONS

ROOT = Path(__file__).resolve().parent.parent
CODE = re.compile(r"^```\w*\n.*?^```$|`[^`\n]+`", re.MULTILINE | re.DOTALL)
SAMPLE_OUTPUT = re.compile(r"^<!-- prints -->\n```\w*\n.*?^```$", re.MULTILINE | re.DOTALL)


def read(path: str | Path) -> str:
    return (ROOT / path).read_text(encoding="utf-8")


def commands(group: click.Group, prefix: str = "") -> Iterator[tuple[str, click.Command]]:
    """Every command and group, with its full name."""
    context = click.Context(group)
    for name in group.list_commands(context):
        command = group.get_command(context, name)
        yield prefix + name, command
        if isinstance(command, click.Group):
            yield from commands(command, f"{prefix}{name} ")


def command_exists(name: str, subcommand: str = "") -> bool:
    command = cli.get_command(click.Context(cli), name)
    if isinstance(command, click.Group) and subcommand:
        command = command.get_command(click.Context(command), subcommand)
    return command is not None


@functools.cache
def definitions(file: str) -> set[str]:
    """Top-level names in a file, given relative to the repository or to the package."""
    path = ROOT / file if file.startswith(("src/", "tests/")) else ROOT / "src/fleettrio" / file
    names = set()
    for node in ast.parse(read(path)).body if path.exists() else ():
        match node:
            case ast.ClassDef() | ast.FunctionDef() | ast.AsyncFunctionDef():
                names.add(node.name)
            case ast.Assign(targets=[ast.Name(id=name)]) | ast.AnnAssign(target=ast.Name(id=name)):
                names.add(name)
    return names


def check_references(page: Path) -> Iterator[str]:
    text = read(page)
    for path in re.findall(r"`((?:src|tests|docs|scripts|examples|newsfragments)/[\w./-]*)`", text):
        if not (ROOT / path).exists():
            yield f"no such file: {path}"
    for link in re.findall(r"\]\(([^)#:]+)(?:#[\w-]+)?\)", text):
        if not (page.parent / link).exists():
            yield f"broken link: {link}"
    for file, name in re.findall(r"`([\w/]+\.py)(?:::|` `)(\w+)`", text):
        if name not in definitions(file):
            yield f"{file} does not define {name}"


def check_commands(page: Path) -> Iterator[str]:
    code = "\n".join(CODE.findall(SAMPLE_OUTPUT.sub("", read(page))))
    for name, subcommand in re.findall(r"(?:^`*|\$ |\()fleettrio ([a-z]+)(?: ([a-z]+))?", code, re.MULTILINE):
        if not command_exists(name, subcommand):
            yield f"no such command: fleettrio {name} {subcommand}"
    targets = re.findall(r"^([a-z-]+):", read("Makefile"), re.MULTILINE)
    for target in re.findall(r"^`?make ([a-z-]+)", code, re.MULTILINE):
        if target not in targets:
            yield f"no such target: make {target}"


def check_help() -> Iterator[str]:
    for name, command in commands(cli):
        examples = command.epilog or ""
        if not command.hidden and not (command.help and "fleettrio " in examples):
            yield f"fleettrio {name} --help: needs a description and an example"
        for used in re.findall(r"\bfleettrio ([a-z]+)", examples):
            if not command_exists(used):
                yield f"fleettrio {name} --help: no such command: fleettrio {used}"


def check_wire_page() -> Iterator[str]:
    page = read("docs/reference/wire.md")
    table = page.split("## Fields")[1].split("## A gid")[0]
    cells = [line.split("|")[1] for line in table.splitlines() if line.startswith("| `")]
    renamed = {"sender": "from", "sender_salt": "fromSalt"}
    fields = {
        renamed.get(name) or re.sub(r"_(\w)", lambda match: match[1].upper(), name)
        for name in ("v", *Envelope.__struct_fields__)
        if name != "extra"
    }
    if difference := fields ^ set(re.findall(r"`(\w+)`", "".join(cells))):
        yield f"docs/reference/wire.md: fields differ from Envelope: {sorted(difference)}"
    if tuple(re.findall(r"^\| `([\w-]+)`", page.split("## Judged")[1], re.MULTILINE)) != REFUSAL_REASONS:
        yield f"docs/reference/wire.md: the refusal reasons must be, in order: {REFUSAL_REASONS}"


def check_lock_file() -> Iterator[str]:
    lock, project = read("requirements.lock"), tomllib.loads(read("pyproject.toml"))["project"]
    pinned = re.findall(r"^([a-z0-9-]+)==.*\s+--hash=sha256:", lock, re.MULTILINE)
    extras = project["optional-dependencies"]
    for requirement in project["dependencies"] + extras["build"] + extras["test"] + extras["check"]:
        if re.split(r"[<>=!~ ]", requirement)[0] not in pinned:
            yield f"requirements.lock: {requirement} is not pinned by hash; run `make lock`"
    if re.search(r"https?:|file:|--index|--find-links", lock):
        yield "requirements.lock: must not name an index or a URL"


def main() -> None:
    problems = [*check_help(), *check_wire_page(), *check_lock_file()]
    for page in [ROOT / "README.md", ROOT / "AGENTS.md", *sorted((ROOT / "docs").rglob("*.md"))]:
        problems += [f"{page.relative_to(ROOT)}: {text}" for text in (*check_references(page), *check_commands(page))]
    if problems:
        sys.exit("\n".join(problems))


if __name__ == "__main__":
    main()
