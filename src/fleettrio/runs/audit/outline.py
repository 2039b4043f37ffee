"""Compare two versions of a file of tests in any language, by each line and the lines that it is indented under."""

import ast
import re
import warnings
from collections import Counter
from collections.abc import Iterator
from typing import NamedTuple

_STRING = r""""(?:\\.|[^"\\\n]){0,999}+"|'(?:\\.|[^'\\\n]){0,999}+'"""
_TOKEN = re.compile(rf"{_STRING}|\w+|[^\s,;]")
_COMMENT = re.compile(
    r"^[ \t]*+(?:#(?![\[!]|\s*(?:if|el|endif|include|define|undef)).*|//(?!go:| ?\+build).*"
    r"|/\*(?s:.*?)(?:\*/|\Z)|<!--(?s:.*?)(?:-->|\Z))",
    re.MULTILINE,
)
_C_COMMENT = re.compile(rf"({_STRING}|`[^`]*+`)|//(?!go:| ?\+build).*|/\*(?s:.*?)(?:\*/|\Z)")
_DOCSTRING = re.compile(r'(\A\s*+|(?<=[^(\[,\\"]\n)[ \t]*+)?r?"""(.*?)(?:"""|\Z)', re.DOTALL)
_IMPORT = re.compile(
    r"^[ \t]*+(?:(?:from \S+ )?import(?: type| \w+,)? ?(?:\([^()]*\)|\{[^{}]*\}.*| .*)"
    r"|(?:pub )?use [\w:\\{][^;]{0,999}+;"
    r"|(?:const|let|var) (?:\{[^{}]*\}|\w+) = require\(.*)",
    re.MULTILINE,
)
_INLINE = re.compile(
    r"^(?P<item>[ \t]*+)(?:(?:#\[.*\]\s++){0,9}#\[(?:cfg\((?:all\()?test\b|[\w:]*test\b).*\]\s++"
    r"(?:#\[.*\]\s++){0,99}+[^;{]{0,999}+"
    r"|test(?: \".*\"| \w+)? |unittest\s++|if \(import\.meta\.vitest\) )(?:;|\{(?:.*\}$|(?s:.*?)(?:^(?P=item)\}|\Z)))"
    r"|^[ \t]*+(?:>>>|iex>) .*(?:\n(?![ \t]*+(?:$|\"\"\"|'''|```)).*)*"
    r"|^[ \t]*+//[/!] ```.*(?:\n[ \t]*+//[/!](?! ```).*)*(?:\n.*```)?",
    re.MULTILINE,
)
_FUNCTION = re.compile(r"(?:\w+ )*(?:def|function|fn|func) \w+")
_CONTROL = re.compile(r"(?:if|elif|else|unless|for|while|try|except|with|case|switch)\b")
_TABLE = re.compile(r"@|# \[|for |[\w .]*\. each |[\w :.\[\]]+ = [\[({]")
_ENDS = re.compile(
    r"^(?:@|# ?!? ?\[|\[ (?=[A-Z])|pytestmark\b)"
    r".*(?i:skip|xfail|ignore|disabled|expectedFailure|should_panic|cfg \((?! test))"
    r"|(?<![\w)] \. )\b(?:skip|pending)(?: \"| \(|$)"
    r"|\b(?:pytest|t|b|this|self|ctx|test) \. (?i:skip|xfail|importorskip|fixme)"
    r"|\b(?:Skip(?:Zig)?Test|GTEST_SKIP|markTestSkipped|assume(?:True|False)|__test__|skip_all)\b"
    r"|^/ / (?:go :|\+ build)"
    r"|^# if 0|\breturn(?: None| true| 0| Ok \( \( \) \))?(?: \}| fi)?$|\b_?[eE]xit(?: 0\b| \( (?:0 )?\)|$)|^set \+ e"
)
"""Skips or ends the test, or the file, that it belongs to."""
_FOCUSES = re.compile(
    r"\b(?:it|test|describe|context|suite) \. only\b|^f(?:it|describe) [(\"]|^func TestMain\b|^def load_tests\b"
)
"""Decides which of the other tests run."""
_REPLACES = re.compile(r"(?:async )?def test\w*|class Test\w*")
"""In Python, a second definition replaces the first."""


class Line(NamedTuple):
    """A line without its layout, so that it equals itself wherever it moves among its siblings."""

    parents: tuple[str, ...]
    text: str


def normal(text: str) -> str:
    """Remove what a formatter changes."""
    return " ".join(_TOKEN.findall(text)).replace("'", '"')


def is_restyled(before: str, after: str) -> bool:
    """Return whether only the indentation and the comments differ, in a language with the syntax of C."""

    def code(text: str) -> list[str]:
        bare = _C_COMMENT.sub(lambda found: found[1] or "", text)
        return [line.strip() for line in bare.split("\n") if line.strip()]

    return code(before) == code(after)


def is_same_python(before: str, after: str) -> bool:
    """Return whether only the layout, the comments and the order of adjacent imports differ."""
    try:
        with warnings.catch_warnings(action="ignore"):
            return _statements(before) == _statements(after)
    except SyntaxError, ValueError, RecursionError, MemoryError:
        return False


def _statements(text: str) -> list[str | dict[str, str]]:
    """Return the statements of a module. Adjacent imports become the source of each name that they bind."""
    found: list[str | dict[str, str]] = []
    imports: dict[str, str] = {}
    for node in ast.parse(text).body:
        if isinstance(node, ast.Import | ast.ImportFrom) and node.names[0].name != "*":
            source = f"{node.level} {node.module}" if isinstance(node, ast.ImportFrom) else ""
            imports |= {each.asname or each.name: f"{source} {each.name}" for each in node.names}
        else:
            found += (imports, ast.dump(node))
            imports = {}
    return [*found, imports]


def uncommented(text: str) -> str:
    """Remove comments that begin a line, and docstrings without examples."""
    text = _DOCSTRING.sub(lambda found: found[0] if found[1] is None or ">>>" in found[2] else "", text)
    return _COMMENT.sub("", text)


def inline_tests(text: str) -> str:
    """Return the tests that stand between product code or prose."""
    if not any(mark in text for mark in ("test", ">>> ", "iex> ", " ```")):
        return ""
    return "\n".join(
        uncommented(found[0]) if found["item"] is not None else re.sub(r"(?m)^[ \t]*(//[/!])?", "", found[0])
        for found in _INLINE.finditer(text)
    )


def outline(text: str) -> list[Line]:
    """Split a text into lines. A decorator or attribute is a child of what it is attached to."""
    found: list[Line] = []
    above: list[tuple[int, tuple[str, ...]]] = [(-1, ())]
    waiting: list[int] = []
    for raw in text.split("\n"):
        line = normal(raw)
        if not line:
            continue
        depth = len(raw) - len(raw.lstrip())
        continues = line[0] in ")]}" or line == "{"
        while above[-1][0] >= depth + continues:
            above.pop()
        parents = above[-1][1]
        if not continues:
            function = _FUNCTION.match(line)
            name = function[0] if function else re.sub(r"\. each \(.*\) \(", "", line, count=1)
            above.append((depth, (*parents[-20:], name)))
            if line.startswith(("@", "# [")) or re.fullmatch(r"\[ [A-Z].*\]", line):
                waiting.append(len(found))
            elif waiting and found[waiting[0]].parents == parents:
                for at in waiting:
                    found[at] = Line(above[-1][1], found[at].text)
                waiting = []
            elif waiting and len(parents) < len(found[waiting[0]].parents):
                waiting = []
        found.append(Line(parents, line))
    return found


def surplus(lines: list[Line], others: list[Line]) -> Iterator[int]:
    """Yield the position of each of `lines` that has no counterpart in `others`."""
    left = Counter(others)
    for at, line in enumerate(lines):
        left[line] -= 1
        if left[line] < 0:
            yield at


def lost(old: list[Line], new: list[Line], *, lists: bool = False) -> set[str]:
    """Return the lines that were changed or removed, and not just rewrapped.

    A table or a function's parameters may gain items, and with `lists` any line may.
    """
    starts: dict[str, list[int]] = {}
    for at in surplus(new, old):
        starts.setdefault(new[at].text.partition(" ")[0], []).append(at)
    found = set()
    done = 0
    for at in surplus(old, new):
        parents, text = old[at]
        if at < done or not text.strip(")]} "):
            continue
        before, end = _statement(old, at)
        grows = lists or _TABLE.match(text) or _FUNCTION.match(text)
        rivals = (one for one in starts.get(text.partition(" ")[0], ())[:200] if new[one].parents == parents)
        versions = (_statement(new, one)[0] for one in rivals)
        if any(before == after or (grows and _within(before, after)) for after in versions):
            done = end
        else:
            found.add(text)
    return found


def weakened(before: str, after: str, *, code: bool = True) -> set[str]:
    """Return the lines by which existing tests were changed, removed or disabled."""
    if not code:
        return lost(outline(before), outline(after))
    imported = set(normal(" ".join(_IMPORT.findall(after))).split())
    found = {
        word for one in _IMPORT.findall(before) for word in normal(one).split() if word not in imported | set("(){}")
    }
    old = outline(_IMPORT.sub("", before))
    new = outline(_IMPORT.sub("", after))
    owners = {line.parents[:depth] for line in old for depth in range(len(line.parents) + 1)}
    for at in surplus(new, old):
        parents, text = new[at]
        bare = re.sub(_STRING, '"', text)
        while parents and _CONTROL.match(parents[-1]):
            parents = parents[:-1]
        if _FOCUSES.search(bare) or (parents in owners and _ENDS.search(bare)):
            found.add(text)
    defined = [
        [Line(one.parents, stub[0]) for one in side if (stub := _REPLACES.match(one.text))] for side in (old, new)
    ]
    found |= {defined[1][at].text for at in surplus(defined[1], defined[0]) if defined[1][at] in defined[0]}
    return found | lost(old, new)


def only_adds_blocks(before: str, after: str) -> bool:
    """Return whether all new lines are imports or in new definitions, and so leave the existing tests as they are."""
    old = outline(_IMPORT.sub("", before))
    new = outline(_IMPORT.sub("", after))
    owners = {line.parents for line in old}
    for at in surplus(new, old):
        parents, text = new[at]
        is_block = at + 1 < len(new) and len(new[at + 1].parents) > len(parents) and not _CONTROL.match(text)
        if parents in owners and not is_block and text.strip(")]} "):
            return False
    return True


def _statement(lines: list[Line], start: int) -> tuple[list[str], int]:
    """Return the tokens from a line to where its brackets close or a block begins, and the next line's position."""
    tokens: list[str] = []
    depth = 0
    end = start
    for end, (_, text) in enumerate(lines[start : start + 200], start + 1):  # noqa: B007
        more = _TOKEN.findall(text)
        tokens += more
        depth += sum(map(more.count, "([{")) - sum(map(more.count, ")]}"))
        if depth <= 0 or text.endswith((") {", "> {")):
            break
    return tokens, end


def _within(tokens: list[str], others: list[str]) -> bool:
    rest = iter(others)
    return all(token in rest for token in tokens)
