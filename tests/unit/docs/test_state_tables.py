"""Check the documented state tables and message kinds against a real core."""

import pytest

from fleettrio.core.model.rows import InboxState, SentState, SpawnState
from fleettrio.core.state.outcomes import PEER_TRANSITIONS, RECEIPT_STATES, TERMINAL_STATES
from tests.unit.core.tables import kinds
from tests.unit.core.tables.page import TABLES, cells, kinds_on_page
from tests.unit.core.tables.walk import walk


@pytest.mark.parametrize("name", TABLES)
def test_documented_transitions_match_core(name: str) -> None:
    page, table = cells(name), TABLES[name]
    walked = {(event, state): walk(table, event, state) for event in table.events for state in table.states}
    assert {cell: page.get(cell) for cell in walked} == walked, (
        "if this change is intended, run `make docs` and explain it in the commit message"
    )


@pytest.mark.parametrize("name", TABLES)
def test_documented_table_has_exactly_the_defined_cells(name: str) -> None:
    table = TABLES[name]
    assert set(cells(name)) == {(event, state) for event in table.events for state in table.states}


def _documented_states(*names: str) -> set[str]:
    columns = {word for name in names for state in TABLES[name].states for word in state.replace(",", " ").split()}
    return columns | {
        word for name in names for cell in cells(name).values() for word in cell.replace("(", " ").split()
    }


def test_every_inbox_state_is_documented() -> None:
    assert {str(state) for state in InboxState} <= _documented_states(
        "recipient-push", "recipient-pull", "request", "spawn"
    )


def test_every_outbox_state_is_documented() -> None:
    control_only = {SentState.READY, SentState.DONE}
    assert {str(state) for state in set(SentState) - control_only} <= _documented_states("sender", "queued", "unsent")


def test_every_spawn_state_is_documented() -> None:
    assert {str(state) for state in SpawnState} <= _documented_states("spawn")


@pytest.mark.parametrize("first", sorted(RECEIPT_STATES - {SentState.READY, SentState.DONE}))
def test_documented_receipt_transitions_match_allowed_transitions(first: SentState) -> None:
    column = next(state for state in TABLES["sender"].states if first in state.split())
    page = cells("sender")
    allowed = PEER_TRANSITIONS.get(first, frozenset())
    for receipt in TERMINAL_STATES - {first, SentState.READY, SentState.DONE}:
        assert (page[f"receipt: {receipt}", column] == receipt) is (receipt in allowed), receipt


def test_documented_kinds_match_code() -> None:
    assert kinds_on_page() == kinds.render(), "run `make docs` to regenerate the table"
