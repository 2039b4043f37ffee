import itertools
import math
import random
import re
import time
from pathlib import Path
from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st
from markdown_it.token import Token

from fleettrio import demo
from fleettrio.dashboard import markdown
from fleettrio.dashboard.markdown import Element, parse
from fleettrio.transports.text.sanitise import clean

MESSAGES = Path(demo.__file__).with_name("messages")
DIFF = "--- a/x\n+++ b/x\n@@ -1,3 +1,3 @@\n-old\n+new\n\n same"
SIZE = 256 * 1024
PATHOLOGICAL = {
    "brackets": "[" * SIZE,
    "open links": "[a](" * (SIZE // 4),
    "open images": "![" * (SIZE // 2),
    "emphasis": "*a **a " * (SIZE // 14) + " a** a*" * (SIZE // 14),
    "quotes": ">" * SIZE,
    "lists": "- " * (SIZE // 2) + "x",
    "cells": "|a" * 20_000 + "\n" + "|-" * 20_000 + "\n" + "|\n" * 20_000,
    "diff lines": "@@ -1 +1 @@\n" + "+\n" * (SIZE // 2),
}
SLOW_TO_MATCH = {
    "spaces": "a" + " " * SIZE + "\nb",
    "columns": "a   " * (SIZE // 4),
    "dashes": "a" + "- " * (SIZE // 2),
    "host": "<http://" + "".join(chr(0x4E00 + number % 20_000) for number in range(SIZE // 3)) + ">",
    "address": "<" + "a." * (SIZE // 2) + "@>",
    "backticks": "".join("`" * number + "a" for number in range(1, 700)),
    "headings": "a\n=\n" * (SIZE // 4),
}


def elements(nodes):
    for node in nodes:
        if isinstance(node, Element):
            yield node
            yield from elements(node.children)


def text_of(nodes):
    return "".join(node if isinstance(node, str) else text_of(node.children) for node in nodes)


def tags(text):
    return [node.tag for node in parse(text)]


@pytest.mark.parametrize(
    ("name", "expected"),
    [
        ("02-one-liner.txt", ["p"]),
        ("03-change.diff", ["p", "diff"]),
        ("06-status-emoji.md", ["p", "table", "ul", "p"]),
        ("07-failure.log", ["p", "pre"]),
        ("08-job.json", ["pre"]),
        ("09-benchmark.txt", ["p", "pre", "pre"]),
        ("12-handoff.md", ["p", "ul", "blockquote", "p"]),
        ("13-shell-words.sh", ["pre"]),
    ],
)
def test_sample_has_its_blocks_and_verbatim_ones_are_unchanged(name, expected):
    text = clean((MESSAGES / name).read_bytes())
    assert tags(text) == expected
    assert all(text_of([node]).removesuffix("\n") in text for node in parse(text) if node.tag in ("pre", "diff"))


@pytest.mark.parametrize("template", ["{}", "```diff\n{}\n```", "```\n{}\n```", "Look:\n{}", "{}\n\n- a list"])
def test_diff_lines_are_classified(template):
    [diff] = [node for node in parse(template.format(DIFF)) if node.tag == "diff"]
    assert [line.value for line in diff.children] == ["file", "file", "hunk", "removed", "added", "", ""]
    assert text_of([diff]) == DIFF + "\n"


@pytest.mark.parametrize(
    "text",
    ["<b>x</b> <!-- y -->", "[INFO]: https://example.org", "&#x202e; &amp;", "pkg/__init__.py", "a * b * c", "[x](/y)"],
)
def test_text_that_only_resembles_markup_is_kept(text):
    assert text_of(parse(text)) == text


@pytest.mark.parametrize(
    "target", ["javascript:alert(1)", "JaVaScRiPt:x", "data:image/png;base64,AA", "file:///etc", "//x", "#token=x"]
)
@pytest.mark.parametrize("template", ["[a]({})", "![a]({})", "<{}>"])
def test_unsafe_link_stays_text(template, target):
    assert [node.tag for node in elements(parse(template.format(target)))] == ["p"]


def test_line_break_is_kept_unless_it_wraps_a_sentence():
    long = "word " * 15
    texts = ("one\ntwo", f"{long}end.\nNext", f"{long}and\nmore")
    assert [len([*elements(parse(text))]) - 1 for text in texts] == [1, 1, 0]


def test_link_target_is_escaped():
    [paragraph] = parse("[a](https://example.org/\u00e4)")
    assert [*elements(paragraph.children)] == [Element("a", ["a"], "https://example.org/%C3%A4")]


@pytest.mark.parametrize("name", PATHOLOGICAL)
def test_pathological_text_is_shown_unformatted(name, monkeypatch):
    monkeypatch.setattr(markdown, "MAX_CPU_S", 0.01)
    assert parse(PATHOLOGICAL[name]) == [Element("pre", [PATHOLOGICAL[name]])]


@pytest.mark.parametrize(
    "text",
    ["|a" * 1000 + "\n" + "|-" * 1000, "a|b\n-|-\n" + "c\n" * 1000, *(f"a{mark * 2000}b" for mark in "*_~")],
    ids=["columns", "rows", "stars", "underscores", "tildes"],
)
def test_size_limit_stops_the_parser_within_a_rule(text, monkeypatch):
    created = itertools.count()
    monkeypatch.setattr(Token, "__post_init__", lambda _: next(created))
    monkeypatch.setattr(markdown, "MAX_CPU_S", math.inf)
    monkeypatch.setattr(markdown, "MAX_ELEMENTS", 100)
    assert parse(text) == [Element("pre", [text])]
    assert 100 < next(created) < 300


@pytest.mark.parametrize("text", ["|a|\n|-|\n" + "||\n" * 1000, ">\n" + ">a\nb\n" * 1000, "a\n" * 1000], ids=len)
def test_time_limit_stops_the_parser_within_a_block(text, monkeypatch):
    clock = itertools.count(step=markdown.MAX_CPU_S / 100)
    monkeypatch.setattr(markdown, "time", SimpleNamespace(thread_time=lambda: next(clock)))
    monkeypatch.setattr(markdown._PARSER.inline, "parse", lambda *_: pytest.fail("the whole block was parsed"))
    assert parse(text) == [Element("pre", [text])]


@pytest.mark.release
@pytest.mark.timing
@pytest.mark.parametrize("name", [*PATHOLOGICAL, *SLOW_TO_MATCH])
def test_no_text_takes_quadratic_time(name):
    """No limit can interrupt a regular expression. At this size, a quadratic one would take minutes."""
    began = time.thread_time()
    parse({**PATHOLOGICAL, **SLOW_TO_MATCH}[name])
    assert time.thread_time() - began < 5


PIECES = ["\n", "\n\n", " ", "    ", "- ", "> ", "1. ", "# ", "```\n", "*", "__", "|", "|-|\n", "@@ -1 +1 @@\n", "word"]


@given(st.lists(st.sampled_from(PIECES)).map("".join))
def test_no_word_is_lost(text):
    assert shown(parse(text)).count("word") == text.count("word")


def shown(nodes):
    """Return the text that the page makes of a tree, which includes link targets, item numbers and fence labels."""
    values = [node.value for node in elements(nodes) if node.tag in ("a", "image", "li", "pre", "diff")]
    return " ".join((text_of(nodes), *values))


@pytest.mark.parametrize(
    "block",
    ['[a](https://example.org "not this")', "![a](https://example.org 'a')", "a|b\n-|-\na|b|a", "a|b\n-|-\nc|d|❌"],
)
def test_only_the_block_that_would_lose_a_word_is_verbatim(block):
    before, kept, after = parse(f"# Title\n\n{block}\n\n- item")
    assert (before.tag, kept, after.tag) == ("h1", Element("pre", [block]), "ul")


def test_fence_labels_and_item_numbers_are_kept_with_the_formatting():
    fence, items = parse("```sh never run this\nls\n```\n1. one\n1986. two")
    assert fence == Element("pre", ["ls"], "sh never run this")
    assert [item.value for item in items.children] == ["1", "1986"]


FORMS = [
    *("W", "W W", "*W*", "**W**", "__W__", "~~W~~", "`W`", "\\*W", "<W>", "&W;", "<!-- W -->", "[W]", "[W]: W", "[^W]"),
    *("[W](https://x.org/W)", '[W](https://x.org "W")', "[W](<https://x.org/W W> (W))", "[W](W)", "<https://W.org>"),
    *("![*W* `W`](https://x.org/W 'W')", "[![W](https://x.org/W)](mailto:W@x.org)", "<W@x.org>", "|W|W|W", "W|"),
    *(
        "\n",
        "\n\n",
        "\n# ",
        "\n> ",
        "\n- ",
        "\nN. ",
        "\nN) ",
        "\n    ",
        "\n---\n",
        "\n===\n",
        "\n```",
        "\n~~~",
        "\n```\n",
    ),
    *("\n\n|W|W|\n|-|:-:|\n", "\n\nW|W\n-|-\nW|W|W\n", "\n```diff W\n+W\n", "\n@@ -1 +1 @@ W\n-W\n", "\n$ W", " #"),
]


@pytest.mark.parametrize("seed", range(10))
def test_every_word_of_the_source_is_in_the_tree(seed, monkeypatch):
    monkeypatch.setattr(markdown, "MAX_CPU_S", math.inf)
    choose, numbers, formatted = random.Random(seed), itertools.count(100_000), 0
    for _ in range(200):
        forms = " ".join(choose.choices(FORMS, k=choose.randint(1, 12)))
        text = re.sub("[WN]", lambda found: "w" * (found[0] == "W") + str(next(numbers)), forms)
        tree = parse(text)
        assert [word for word in re.findall(r"w?\d{6}", text) if word not in shown(tree)] == [], text
        formatted += any(node.tag != "pre" for node in tree)
    assert formatted > 100
