"""Parsing `x-death` is bounded and never raises, because any publisher can set that header."""

import struct

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from fleettrio.testing.raw_client import field, nested_arrays, table
from fleettrio.wire.deaths import MAX_DEATHS, Death, read_deaths
from fleettrio.wire.headers import read_header_table
from tests.support.broker_model.message import Seconds64, Value, encode_table

ENTRY: dict[str, Value] = {
    "count": 2, "reason": "expired", "queue": "inbox", "time": Seconds64(1_700_000_000), "exchange": "fleet.msg",
    "routing-keys": ["a", "b"],
}  # fmt: skip
PARSED = Death("expired", "inbox", "fleet.msg", 2, 1_700_000_000_000)  # type: ignore[arg-type]


def deaths_of(*entries: Value) -> tuple[Death, ...]:
    return read_deaths(read_header_table(encode_table({"fleet": b"header", "x-death": entries})).x_death)


def test_entries_are_returned_latest_first() -> None:
    assert deaths_of({**ENTRY, "reason": "rejected"}, ENTRY) == (
        Death("rejected", "inbox", "fleet.msg", 2, PARSED.at), PARSED,
    )  # fmt: skip


def test_missing_header_gives_no_entries() -> None:
    assert read_deaths(read_header_table(encode_table({"fleet": b"header"})).x_death) == ()


@pytest.mark.parametrize(
    "entry", [b"bytes", 7, "text", {}, {"reason": "expired"}, {"reason": 7, "queue": "q"}, [ENTRY]]
)
def test_invalid_entry_is_skipped(entry: Value) -> None:
    assert deaths_of(entry, ENTRY) == (PARSED,)


def test_number_of_entries_is_limited() -> None:
    assert len(deaths_of(*[ENTRY] * 1000)) == MAX_DEATHS


def test_numbers_and_names_are_bounded() -> None:
    (death,) = deaths_of({"reason": "r" * 9000, "queue": "q", "count": -1, "time": Seconds64(2**64 - 1)})
    assert (len(death.reason), death.count, death.at) == (255, 2**53, 2**53)


def test_deep_nesting_is_skipped() -> None:
    hostile = field("x-death", nested_arrays(2_000), b"A")
    got = read_header_table(table(hostile, field("fleet", b"header")))
    assert (read_deaths(got.x_death), got.problem, got.fleet) == ((), "", b"header")


@given(st.binary(max_size=200))
@example(b"F" + struct.pack(">I", 3) + b"\xff\xff\xff")
@example(b"F")
def test_arbitrary_input_never_raises(data: bytes) -> None:
    assert isinstance(read_deaths(data), tuple)
