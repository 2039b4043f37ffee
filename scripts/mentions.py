"""Find the commands and options that a text mentions, and report those that do not exist.

`check_docs.py` applies this to the manual, and tests/architecture/test_hints.py to the strings of the source.
"""

import functools
import re
from collections.abc import Iterator
from typing import NamedTuple

import click
from reference import PROGRAMS, walk_commands

from fleettrio.integrations.harnesses import HARNESSES

OPTION = re.compile(r"(?<![\w-])--[a-z][a-z-]*[a-z](?![\w{-])")
_QUOTED = r"""(?<=[ =])(?:'[^'\n]*'|"[^"\n]*")"""
_MENTION = re.compile(
    rf"(?<![\w.-])(?P<program>{'|'.join(PROGRAMS)})(?= +(?P<rest>(?:{_QUOTED}|\\\n|\|(?! )|[^`'\"\n;,|&()#])*))"
)
_SHORT_MENTION = re.compile(r"(?:^|(?<=`))(?=[a-z][a-z-]*(?: [a-z]+)? --)[^`'\"\n;,|&()#]*")
"""A command without its program, such as `send --retry`."""
_COMMAND_POSITION = re.compile(r"(?:^ *|[`(]|(?:[$|&:]|\brun|\bthen) )\Z", re.MULTILINE)
_PROSE = re.compile(r"(on|in|at|as|to|and|with(out)?|again(st)?|t?here|itself|did|can(not)?|will)( |$)|\w+(s|ed) [^-]")
"""What follows the program's name in a sentence: a small word, or a verb that is not the last word."""
_INTERNAL = {"hook", "remote"}
"""Commands that `__main__` runs without click."""


class Mention(NamedTuple):
    """A command line in a text. `path` is the longest existing command that it starts with, and `words` is the rest."""

    path: str
    words: list[str]
    start: int
    end: int


@functools.cache
def commands() -> dict[str, click.Context]:
    """Return both programs and all their commands, by path."""
    roots = [click.Context(cli, info_name=name, **cli.context_settings) for name, cli in PROGRAMS.items()]
    found = (context for root in roots for context in (root, *walk_commands(root, root.command.list_commands(root))))
    return {context.command_path: context for context in found}


@functools.cache
def options(path: str) -> frozenset[str]:
    context = commands()[path]
    params = (param for param in context.command.get_params(context) if isinstance(param, click.Option))
    return frozenset(name for param in params for name in (*param.opts, *param.secondary_opts))


def _resolve(program: str, rest: str, start: int, end: int) -> Mention:
    path, words = program, re.sub(_QUOTED, "TEXT", rest).split()
    while words and isinstance(commands()[path].command, click.Group):
        word = words[0].rstrip(".:")
        longer = path if word == "help" else f"{path} {'list' if word == 'ls' else word}"
        if longer not in commands():
            break
        path, words = longer, words[1:]
    return Mention(path, words[: words.index("--")] if "--" in words else words, start, end)


def mentions(text: str) -> Iterator[Mention]:
    for found in _MENTION.finditer(text):
        yield _resolve(found["program"], found["rest"], found.start(), found.end("rest"))
    for found in _SHORT_MENTION.finditer(text):
        either = [each for name in PROGRAMS if (each := _resolve(name, found[0], *found.span())).path != name]
        if either and either[0].path.split()[1] not in HARNESSES:  # `codex --yolo` is the client itself
            yield min(either, key=lambda each: len([*_unknown_options(each)]))


def _unknown_options(mention: Mention) -> Iterator[str]:
    for word in mention.words:
        if (found := re.match(rf"\[?({OPTION.pattern}|-[a-z]$)", word)) and found[1] not in options(mention.path):
            yield found[1]


def command_problems(text: str) -> Iterator[str]:
    """Report each command, subcommand and option in the command lines of `text` that does not exist."""
    for mention in mentions(text):
        word, before = "".join(mention.words[:1]), text[: mention.start]
        if isinstance(commands()[mention.path].command, click.Group) and not word.startswith("-"):
            is_prose = _PROSE.match(" ".join(mention.words)) and not before.endswith("`")
            is_name = re.fullmatch(r"[a-z][a-z-]*", word) and word not in _INTERNAL
            if is_name and not is_prose and _COMMAND_POSITION.search(before[-80:]):
                yield f"no such command: {mention.path} {word}"
        else:
            yield from (f"no such option: {mention.path} {option}" for option in _unknown_options(mention))
