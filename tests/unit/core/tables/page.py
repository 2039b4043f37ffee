"""Read and regenerate the tables between `<!-- table: NAME -->` markers in the documentation.

`docs/reference/states.md` contains the state tables and `docs/reference/wire.md` the table of message kinds.
"""

import re
from pathlib import Path

from tests.unit.core.tables import agents, asks, claims, kinds, peers, recipient, sender, unsent
from tests.unit.core.tables.walk import Table, render

DOCS = Path(__file__).parents[4] / "docs" / "reference"
STATES, WIRE = DOCS / "states.md", DOCS / "wire.md"
TABLES: dict[str, Table] = {
    table.name: table
    for table in (
        recipient.PUSH,
        recipient.HOOK,
        recipient.PULL,
        sender.SENT,
        sender.QUEUED,
        unsent.UNSENT,
        asks.ASKER,
        asks.RESPONDER,
        agents.AGENT,
        agents.SPAWN,
        agents.REQUEST,
        peers.PEER,
        claims.CLAIM,
    )
}
_MARKED = re.compile(r"<!-- table: ([a-z-]+) -->\n(.*?)<!-- end -->\n", re.DOTALL)


def cells(name: str) -> dict[tuple[str, str], str]:
    """Parse a documented state table into a mapping from `(event, state)` to the cell's text."""
    lines = [[cell.strip() for cell in line.split("|")[1:-1]] for line in _tables_in(STATES)[name].splitlines()]
    states = lines[0][1:]
    return {(line[0], state): cell for line in lines[2:] for state, cell in zip(states, line[1:], strict=True)}


def kinds_on_page() -> str:
    return _tables_in(WIRE)["kinds"]


def draw() -> None:
    """Regenerate every table in place."""
    rendered = {name: render(table) for name, table in TABLES.items()} | {"kinds": kinds.render()}
    for page in (STATES, WIRE):
        text = page.read_text(encoding="utf-8")
        filled = _MARKED.sub(lambda found: f"<!-- table: {found[1]} -->\n{rendered[found[1]]}<!-- end -->\n", text)
        page.write_text(filled, encoding="utf-8")


def _tables_in(page: Path) -> dict[str, str]:
    return dict(_MARKED.findall(page.read_text(encoding="utf-8")))
