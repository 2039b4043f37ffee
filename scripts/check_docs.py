"""Check that the files, links, names, commands and options mentioned in the documentation and in `--help` exist.

Also compares the pages of `reference.py` and docs/reference/wire.md with the code, and requirements.lock with
pyproject.toml, and checks the commits of the recorded benchmark results. Run by `make check`.
The state tables and the performance figures are checked by their own tests.
"""

import ast
import functools
import re
import sys
import tomllib
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import click
from mentions import command_problems
from reference import PROGRAMS, anchor, render_pages, walk_commands

from fleettrio.bench.reporting.recorded import unknown_commits
from fleettrio.bridge.refusals import HINTS
from fleettrio.wire.envelope import Envelope
from fleettrio.wire.signing import REFUSAL_REASONS

ROOT = Path(__file__).resolve().parent.parent
FENCED = re.compile(r"^ *```\w*\n.*?^ *```$", re.MULTILINE | re.DOTALL)
CODE = re.compile(r"^ *```\w*\n.*?^ *```$|`[^`\n]+`", re.MULTILINE | re.DOTALL)
SAMPLE_OUTPUT = re.compile(r"^<!-- prints -->\n```\w*\n.*?^```$", re.MULTILINE | re.DOTALL)


def read(path: str | Path) -> str:
    return (ROOT / path).read_text(encoding="utf-8")


@functools.cache
def definitions(file: str) -> set[str]:
    """Return the top-level names in a file, given relative to the repository or to the package."""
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
    for path in re.findall(r"`((?:src|tests|docs|scripts|examples|benchmarks)/[\w./-]*)`", text):
        if not (ROOT / path).exists():
            yield f"no such file: {path}"
    for file, name in re.findall(r"`([\w/]+\.py)(?:::|` `)(\w+)`", text):
        if name not in definitions(file):
            yield f"{file} does not define {name}"


@functools.cache
def anchors(page: Path) -> set[str]:
    """Return the anchors of a page's headings. Repeated headings get the suffixes -1, -2 and so on."""
    headings = re.findall(r"^#+ (.+)", FENCED.sub("", read(page)), re.MULTILINE)
    counts = Counter(map(anchor, headings))
    return {f"{name}-{index}" if index else name for name, count in counts.items() for index in range(count)}


def check_links(page: Path) -> Iterator[str]:
    for link in re.findall(r"\]\(([^):]+)\)", CODE.sub("", read(page))):
        path, _, fragment = link.partition("#")
        target = page.parent / path if path else page
        if not target.exists():
            yield f"broken link: {link}"
        elif fragment and target.suffix == ".md" and fragment not in anchors(target):
            yield f"no such heading: {link}"


def check_commands(page: Path) -> Iterator[str]:
    code = "\n".join(CODE.findall(SAMPLE_OUTPUT.sub("", read(page))))
    yield from command_problems(code)
    targets = re.findall(r"^([a-z-]+):", read("Makefile"), re.MULTILINE)
    for target in re.findall(r"^`?make ([a-z-]+)", code, re.MULTILINE):
        if target not in targets:
            yield f"no such target: make {target}"


def check_help() -> Iterator[str]:
    for program, cli in PROGRAMS.items():
        root = click.Context(cli, info_name=program)
        for context in walk_commands(root, cli.list_commands(root)):
            name, command = context.command_path, context.command
            examples = command.epilog or ""
            if not command.hidden and not (command.help and f"{program} " in examples):
                yield f"{name} --help: needs a description and an example"
            yield from (f"{name} --help: {problem}" for problem in command_problems(examples))


def check_generated_pages() -> Iterator[str]:
    for page, text in render_pages():
        if text != read(page):
            yield f"{page.relative_to(ROOT)}: is out of date; run `make docs`"


def table_keys(text: str, heading: str) -> tuple[str, ...]:
    """Return the names in the first column of the table under `heading`."""
    section = text.partition(f"# {heading}\n")[2].partition("\n#")[0]
    return tuple(re.findall(r"^\| `([\w-]+)`", section, re.MULTILINE))


def check_wire_page() -> Iterator[str]:
    page = read("docs/reference/wire.md")
    renamed = {"sender": "from", "sender_salt": "fromSalt"}
    fields = {
        renamed.get(name) or re.sub(r"_(\w)", lambda match: match[1].upper(), name)
        for name in ("v", *Envelope.__struct_fields__)
        if name != "extra"
    }
    if difference := fields ^ set(table_keys(page, "Header fields")):
        yield f"docs/reference/wire.md: fields differ from Envelope: {sorted(difference)}"
    if table_keys(page, "Verification") != REFUSAL_REASONS:
        yield f"docs/reference/wire.md: the refusal reasons must be, in order: {REFUSAL_REASONS}"


def check_bridge_page() -> Iterator[str]:
    if table_keys(read("docs/reference/bridge.md"), "Refusal reasons") != tuple(HINTS):
        yield f"docs/reference/bridge.md: the refusal reasons must be, in order: {tuple(HINTS)}"


def check_lock_file() -> Iterator[str]:
    lock, project = read("requirements.lock"), tomllib.loads(read("pyproject.toml"))["project"]
    pinned = re.findall(r"^([a-z0-9-]+)==.*\s+--hash=sha256:", lock, re.MULTILINE)
    extras = project["optional-dependencies"]
    for requirement in project["dependencies"] + extras["build"] + extras["test"] + extras["check"]:
        if re.split(r"[<>=!~ ]", requirement)[0] not in pinned:
            yield f"requirements.lock: {requirement} is not pinned by hash; run `make lock`"
    if re.search(r"https?:|file:|--index|--find-links", lock):
        yield "requirements.lock: must not name an index or a URL"


def check_tree() -> Iterator[str]:
    block = read("docs/architecture.md").partition("```text\nfleettrio/\n")[2].partition("```")[0]
    shown = {name for line in block.splitlines() for name in line.strip().partition("  ")[0].split()}
    package = ROOT / "src" / "fleettrio"
    found = {file.name for file in package.glob("*.py")} | {f"{file.parent.name}/" for file in package.glob("*/*.py")}
    for name in sorted(shown ^ found):
        yield f"docs/architecture.md: the tree of packages and src/fleettrio disagree about {name}"


def check_performance() -> Iterator[str]:
    for file, commit in unknown_commits(ROOT):
        yield f"{file.relative_to(ROOT)}: commit {commit!r} is not in this branch's history; commit, then record again"


def main() -> None:
    problems = [*check_help(), *check_generated_pages(), *check_wire_page(), *check_bridge_page(), *check_lock_file()]
    problems += [*check_tree(), *check_performance()]
    # CHANGES.md is exempt, because it may name things that no longer exist.
    pages = {page for pattern in ("*.md", "docs/**/*.md", "benchmarks/**/*.md") for page in ROOT.glob(pattern)}
    for page in sorted(pages - {ROOT / "CHANGES.md"}):
        for check in (check_references, check_links, check_commands):
            problems += [f"{page.relative_to(ROOT)}: {problem}" for problem in check(page)]
    if problems:
        sys.exit("\n".join(problems))


if __name__ == "__main__":
    main()
