"""Tables are laid out as Rich would lay them out."""

import sys

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st
from rich.cells import cell_len
from rich.console import Console
from rich.table import Table
from rich.text import Text

from fleettrio.cli.common import table
from fleettrio.cli.common.display import one_line
from fleettrio.cli.common.output import print_table

PIECES = st.sampled_from(["a", "word", "a-longer-word", " ", " ", "é", "·", "…", "日本", "✅", "⚠️", "e\u0301", "👩‍💻"])
CELLS = st.lists(PIECES, max_size=10).map(lambda pieces: one_line("".join(pieces), 400))


def rendered_by_rich(headers, rows, widths, truncate_last):
    grid = Table(box=None, pad_edge=False, padding=(0, 2, 0, 0))
    for position, (header, width) in enumerate(zip(headers, widths, strict=True), 1):
        wraps = position == len(headers) and not truncate_last
        grid.add_column(Text(header), width=width, no_wrap=not wraps, overflow="fold" if wraps else "ellipsis")
    for row in rows:
        grid.add_row(*map(Text, row))
    console = Console(width=200, height=50, color_system=None, force_terminal=False)
    with console.capture() as captured:
        console.print(grid)
    return captured.get().splitlines()


@settings(max_examples=300)
@given(st.lists(st.tuples(CELLS, CELLS, CELLS), max_size=3), st.tuples(*[st.integers(2, 20)] * 3), st.booleans())
@example([("", "abc", "abcdefgh ij k")], (1, 1, 4), False)
def test_the_layout_is_that_of_rich(rows, widths, truncate_last):
    headers = ("AGENT", "STATE", "HARNESS, ROLE")
    ours = table.render(headers, rows, widths, 2, truncate_last=truncate_last)
    assert [*map(str.rstrip, ours)] == [*map(str.rstrip, rendered_by_rich(headers, rows, widths, truncate_last))]


def test_narrow_characters_take_one_column():
    chars = (chr(code) for low, high in table._NARROW for code in range(ord(low), ord(high) + 1))
    assert {cell_len(char) for char in chars if one_line(char, 1) == char} == {1}


@pytest.mark.parametrize(
    ("is_terminal", "term", "heading"),
    [(True, "xterm", "\x1b[1mA  B\x1b[0m"), (True, "dumb", "A  B"), (False, "xterm", "A  B")],
)
def test_the_heading_is_bold_only_on_a_capable_terminal(capsys, monkeypatch, is_terminal, term, heading):
    monkeypatch.setenv("TERM", term)
    monkeypatch.setattr(sys.stdout, "isatty", lambda: is_terminal)
    print_table(("A", "B"), [("1", "2")])
    assert capsys.readouterr().out.splitlines() == [heading, "1  2"]
