"""Parse a message's text into a tree from which the page builds its elements. No HTML is produced or accepted.

Agents mix Markdown with unfenced diffs, logs and JSON, which CommonMark would reflow or turn into lists. Those are
recognised first and kept verbatim. Link references and entities are off: the first hides lines such as `[INFO]: done`,
and the second could restore characters that the sanitiser has removed.

Every word of the text is in the tree. A block from which Markdown drops one, such as a link's title or a table's extra
cell, is kept verbatim too.
"""

import itertools
import re
import time
from collections import Counter
from collections.abc import Iterable, Iterator

import msgspec
from markdown_it import MarkdownIt
from markdown_it.rules_block import StateBlock
from markdown_it.rules_core import StateCore
from markdown_it.rules_inline import StateInline
from markdown_it.token import Token
from pygments.lexers.diff import DiffLexer  # type: ignore[import-untyped]
from pygments.token import Generic  # type: ignore[import-untyped]

MAX_CPU_S = 0.3
MAX_ELEMENTS = 20_000
MAX_DEPTH = 40
"""A text that exceeds one of these limits is not formatted."""

_WRAPPED_LINE = 60
_WORD = re.compile(r"[^\s!-/:-@\[-`{-~]+")
"""Anything but white space and ASCII punctuation, of which all markup consists."""
_SAFE_LINK = re.compile(r"https?://[^/]|mailto:", re.IGNORECASE)
_JSON_OR_SCRIPT = re.compile(r'#!/|\s*(?:\{\s*"|\[\s*[{"\[])')
_DIFF_START = re.compile(r"diff --git |--- .*\n\+\+\+ |@@ -\d")
_DIFF_LINE = re.compile(r"[-+ \\]|@@|(?:diff|index|new|old|deleted|similarity|rename|copy|Binary) ")
_HUNK = re.compile(r"@@ -\d+(?:,(\d{1,9}))? \+\d+(?:,(\d{1,9}))? @@")
_FENCE = re.compile(r" {0,3}(?:```|~~~)")
_BLOCK_MARKER = re.compile(rf"{_FENCE.pattern}| {{0,3}}(?:[>|]|(?:#{{1,6}}|[-+*]|\d{{1,9}}[.)])\s)|.*-\s?\|\s?:?-")
_VERBATIM_LINE = re.compile(
    r"""
      [ ]{2} | \t | .*\S(?:[ ]{3}|\t)[ \t]{0,200}\S          # indentation or columns
    | \[?(?:\d{4}-\d\d-\d\d[T ])?\d\d:\d\d:\d\d              # a timestamp
    | \[?(?:TRACE|DEBUG|INFO|WARN|WARNING|ERROR|FATAL|FAILED)\b
    | \$[ ] | \{\s*(?:"|$) | [=_]{3,}[ ]\S                   # a prompt, JSON or a test runner's heading
    """,
    re.VERBOSE,
)
_DIFF_STYLES = {
    Generic.Inserted: "added",
    Generic.Deleted: "removed",
    Generic.Subheading: "hunk",
    Generic.Heading: "file",
}


class Element(msgspec.Struct, omit_defaults=True):
    """A node that is not text.

    `value` is a link's target, the number of a list or its item, the words after an opening fence, or a style.
    """

    tag: str
    children: list[Element | str] = []
    value: str = ""


Node = Element | str


class _TooComplex(Exception):
    """The text exceeds a limit."""


def parse(text: str) -> list[Node]:
    """Return the tree of a sanitised text, in bounded time."""
    if not _JSON_OR_SCRIPT.match(text):
        try:
            lines = text.split("\n")
            tokens = _PARSER.parse(text, {"deadline": time.thread_time() + MAX_CPU_S, "lines": lines})
            starts = [token.map[0] for token in tokens if token.map and not token.level]
            sources = ("\n".join(lines[start:end]) for start, end in itertools.pairwise([*starts, len(lines)]))
            return [_complete(block, source) for block, source in zip(_tree(tokens), sources, strict=True)]
        except _TooComplex:
            pass
    return [Element("pre", [text])]


def _complete(block: Node, source: str) -> Node:
    """Return a top-level block if it shows every word of its source, and otherwise that source."""
    return block if Counter(_WORD.findall(source)) <= Counter(_words(block)) else Element("pre", [source.rstrip()])


def _words(node: Node) -> Iterator[str]:
    if isinstance(node, str):
        yield from _WORD.findall(node)
        return
    if node.tag in ("a", "image"):  # the source may have the target with or without its escapes
        spellings = (node.value, MarkdownIt.normalizeLinkText(_PARSER, node.value))
        escaped, plain = (Counter(_WORD.findall(spelling)) for spelling in spellings)
        yield from (escaped | plain).elements()
    elif node.tag in ("li", "pre", "diff"):
        yield from _WORD.findall(node.value)
    for child in node.children:
        yield from _words(child)


def _check_limits(state: StateBlock | StateInline, *_: object) -> bool:
    """Stop the parser at a limit. This rule never matches, and is tried first at every position."""
    if state.level > MAX_DEPTH or time.thread_time() > state.env["deadline"]:
        raise _TooComplex
    return False


class _BoundedTokens(list[Token]):
    """Stops the parser within a rule. One rule matches a whole table, or a whole run of `*`."""

    def append(self, token: Token) -> None:
        if len(self) >= 2 * MAX_ELEMENTS:  # not every token becomes an element
            raise _TooComplex
        super().append(token)


def _bound_blocks(state: StateCore) -> None:
    state.tokens = _BoundedTokens()


def _bound_inlines(state: StateCore) -> None:
    for token in state.tokens:
        token.children = _BoundedTokens()


def _verbatim_block(state: StateBlock, start: int, _end: int, _silent: bool) -> bool:
    """Match an unfenced diff, log or aligned text at the top level."""
    if state.level:
        return False
    lines = state.env["lines"]
    is_diff = _starts_diff(lines, start)
    end = _diff_end(lines, start) if is_diff else _verbatim_end(lines, start)
    if end > start:
        token = state.push("fence", "code", 0)
        token.content, token.map = "\n".join(lines[start:end]), [start, end]
        state.line = end
    return end > start


def _starts_diff(lines: list[str], number: int) -> bool:
    return bool(_DIFF_START.match("\n".join(lines[number : number + 2])))


def _diff_interrupts(state: StateBlock, start: int, _end: int, silent: bool) -> bool:
    """End a paragraph where a diff starts."""
    return silent and not state.level and _starts_diff(state.env["lines"], start)


def _diff_end(lines: list[str], start: int) -> int:
    """Return the line after a diff. An empty line belongs to it only inside a hunk."""
    remaining = 0
    for number in range(start, len(lines)):
        line = lines[number]
        if not (_DIFF_LINE.match(line) if line else remaining > 0):
            return number
        if hunk := _HUNK.match(line):
            remaining = int(hunk[1] or 1) + int(hunk[2] or 1)
        else:
            remaining -= 1 if line.startswith(("+", "-")) else 2
    return len(lines)


def _verbatim_end(lines: list[str], start: int) -> int:
    """Return the line after a paragraph whose layout matters, or `start` for any other block."""
    is_verbatim, end = False, start
    while end < len(lines) and (line := lines[end]).strip() and not _starts_diff(lines, end):
        if (_FENCE if is_verbatim else _BLOCK_MARKER).match(line):
            break
        is_verbatim, end = is_verbatim or bool(_VERBATIM_LINE.match(line)), end + 1
    return end if is_verbatim else start


class _Parser(MarkdownIt):
    def validateLink(self, url: str) -> bool:  # noqa: N802
        return bool(_SAFE_LINK.match(url))

    def normalizeLinkText(self, link: str) -> str:  # noqa: N802
        """Keep escapes and Punycode, so that the text of an autolink is its target."""
        return self.normalizeLink(link)


# The library drops whatever is nested deeper than `maxNesting`, so `MAX_DEPTH` must be reached first.
_PARSER = _Parser("js-default", {"html": False, "maxNesting": MAX_DEPTH + 10}).disable(["reference", "entity"])
_PARSER.core.ruler.before("block", "block limit", _bound_blocks)
_PARSER.core.ruler.before("inline", "inline limit", _bound_inlines)
# With `alt`, the rule is also tried on each line of a table, quote or paragraph.
_PARSER.block.ruler.before("table", "limits", _check_limits, {"alt": ["blockquote", "paragraph"]})
_PARSER.block.ruler.before("table", "verbatim", _verbatim_block)
_PARSER.block.ruler.before("table", "diff", _diff_interrupts, {"alt": ["paragraph"]})
_PARSER.inline.ruler.before("text", "limits", _check_limits)


def _tree(tokens: Iterable[Token]) -> list[Node]:
    stack, size = [Element("")], 0
    for token in (each for block in tokens for each in _unwrapped(block)):
        siblings = stack[-1].children
        if token.markup == "__" and token.nesting:  # far more often `__init__.py` than bold text
            siblings.append(token.markup)
        elif token.hidden or token.type == "inline":
            continue
        elif token.nesting > 0:
            value = str(next(iter(token.attrs.values()), token.info)).removeprefix("text-align:")
            stack.append(Element(token.tag, [], value))
            siblings.append(stack[-1])
        elif token.nesting < 0:
            stack.pop()
        else:
            siblings.append(leaf := _leaf(token))
            size += 0 if isinstance(leaf, str) else len(leaf.children)
        size += 1
        if size > MAX_ELEMENTS or len(stack) > MAX_DEPTH:
            raise _TooComplex
    return stack[0].children


def _unwrapped(block: Token) -> list[Token]:
    """Return a block's tokens. A line break is kept, unless it follows a long line in the middle of a sentence."""
    tokens, length = block.children or [block], 0
    for index, (token, following) in enumerate(itertools.pairwise(tokens)):
        if token.type == "softbreak" and length >= _WRAPPED_LINE and following.content[:1].islower():
            tokens[index] = Token("text", "", 0, content=" ")
        length = 0 if token.tag == "br" else length + len(token.content)
    return tokens


def _leaf(token: Token) -> Node:
    content = token.content
    match token.type:
        case "fence" | "code_block":
            content, info = content.removesuffix("\n"), token.info.strip()
            is_diff = info.lower() in ("diff", "patch", "udiff") or _DIFF_START.match(content)
            return Element("diff", [*_diff_lines(content)], info) if is_diff else Element("pre", [content], info)
        case "code_inline":
            return Element("code", [content])
        case "image":
            return Element("image", [content], str(token.attrs["src"]))
        case "softbreak" | "hardbreak" | "hr":
            return Element(token.tag)
        case _:
            return content


def _diff_lines(text: str) -> Iterator[Element]:
    if text.count("\n") > MAX_ELEMENTS:
        raise _TooComplex
    style, content, previous = "", "", ""
    for kind, part in DiffLexer(stripnl=False).get_tokens(text):
        style, content = style or _DIFF_STYLES.get(kind, ""), content + part
        if content.endswith("\n"):
            is_name = content.startswith(("--- a/", "--- /dev/null")) or (previous + content[:4] == "--- +++ ")
            yield Element("line", [content], "file" if is_name else style)
            style, content, previous = "", "", content[:4]
