"""Compute state tables by experiment: for each cell, drive a new core into a state and apply one event.

A `Table` defines only how to reach each state and trigger each event; the results come from the core. `render` formats
them for `docs/reference/states.md`.
"""

import dataclasses
from collections.abc import Callable, Mapping, Sequence
from typing import Any

UNCHANGED = "·"
"""Cell text for an unchanged state. Newly set flags may follow it."""


@dataclasses.dataclass(frozen=True, slots=True)
class Table:
    """A state table. `states` build a case object, `events` act on it and `describe` returns its current state."""

    name: str
    states: Mapping[str, Sequence[Callable[[], Any]]]
    """The set-up functions for each column. If a column has several, all must give the same results."""
    events: Mapping[str, Callable[[Any], object]]
    describe: Callable[[Any], str]
    impossible: frozenset[tuple[str, str]] = frozenset()
    """The `(event, state)` pairs that cannot occur."""


def walk(table: Table, event: str, state: str) -> str:
    """Return the cell for `event` in `state`: the new state, `UNCHANGED`, or "" if it is impossible."""
    if (event, state) in table.impossible:
        return ""
    results = {_transition(table, reach, table.events[event]) for reach in table.states[state]}
    assert len(results) == 1, f"{table.name}: {event!r} has several results in column {state!r}: {sorted(results)}"
    return results.pop()


def _transition(table: Table, reach: Callable[[], Any], event: Callable[[Any], object]) -> str:
    case = reach()
    before = table.describe(case)
    event(case)
    after = table.describe(case)
    return UNCHANGED + after.removeprefix(before) if after.startswith(before) else after


def render(table: Table) -> str:
    """Render the table as Markdown, with events as rows and states as columns."""
    lines = [_line("Event", *table.states), "|" + "---|" * (len(table.states) + 1)]
    lines += [_line(event, *(walk(table, event, state) for state in table.states)) for event in table.events]
    return "\n".join(lines) + "\n"


def _line(*cells: str) -> str:
    return "| " + " | ".join(cells) + " |"
