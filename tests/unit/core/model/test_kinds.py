"""The table of message kinds. Hosts of different releases must agree on the sets that are derived from it."""

import enum
import runpy

import msgspec
import pytest

from fleettrio.core.model import kinds
from fleettrio.core.model.tiers import Lane, Tier
from fleettrio.wire import kinds as wire
from fleettrio.wire.kinds import Kind

RECEIPTS = "INJECTED FAILED NO_WAITER TOO_LATE ABANDONED OUTCOME"
SETS = {
    "RECALLABLE_KINDS": "SEND REPLY ASK ANSWER BROADCAST",
    "QUERYABLE_KINDS": "SEND REPLY ASK ANSWER BROADCAST SPAWN STOP PAUSE",
    "RECEIPTED_KINDS": "SEND REPLY ASK ANSWER BROADCAST SPAWN STOP PAUSE COORD",
    "RETRYABLE_KINDS": "SEND REPLY BROADCAST",
    "FANOUT_KINDS": "PRESENCE BROADCAST",
    "NEVER_REPORTED": f"{RECEIPTS} PRESENCE PONG TRACED ROSTER ROSTER_ASK DIRECTORY WANT NO_FILES CHUNK STEER STEERED",
    "REPORTED_KINDS": "SEND REPLY BROADCAST COORD ASK SPAWN STOP",
    "NEEDS_COURIER": "PING ASK SPAWN STOP RPC TRACE QUERY STEER",
    "SHORT_LIVED": "PING PONG QUERY TRACE TRACED RPC WANT NO_FILES CHUNK STEER STEERED",
    "OUTLASTS_TRUST": f"{RECEIPTS} RECALL",
    "ENDS_ELSEWHERE": "ASK COORD",
    "LIVE_KINDS": "ASK ANSWER",
    "ANSWER_KINDS": "REPLY ANSWER",
}


def test_every_kind_has_a_row_that_states_every_property():
    assert list(kinds.ROWS) == list(Kind)
    assert all(field.required for field in msgspec.structs.fields(kinds.Row))


def test_kind_without_a_row_fails_at_import(monkeypatch):
    monkeypatch.setattr(wire, "Kind", enum.StrEnum("Kind", {name: name for name in (*Kind, "NEW")}))
    with pytest.raises(KeyError, match="NEW"):
        runpy.run_path(kinds.__file__)


@pytest.mark.parametrize("name", SETS)
def test_derived_set(name):
    assert getattr(kinds, name) == set(SETS[name].split())


def test_heartbeats_list_the_kinds_of_the_fleets_broker():
    assert tuple(kind for kind in Kind if kind not in ("COORD", "DIRECTORY")) == kinds.SUPPORTED_KINDS


def test_data_lane_carries_messages_chunks_and_traces():
    data_kinds = {kind for kind in Kind if kinds.lane_of(kind) is Lane.DATA}
    assert data_kinds == wire.MESSAGE_KINDS | {"CHUNK", "TRACE", "TRACED"}


def test_unknown_kind_is_persistent_control_traffic():
    assert (kinds.tier_of("NEW"), kinds.lane_of("NEW"), kinds.is_persistent("NEW")) == (
        Tier.CONTROL,
        Lane.CONTROL,
        True,
    )
