"""The header table parser extracts fleettrio's headers and never raises on a publisher's data."""

import struct

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from fleettrio.errors import MalformedEnvelope
from fleettrio.testing.raw_client import field, nested_arrays, properties, table
from fleettrio.wire.headers import (
    MAX_TABLE,
    RawHeaders,
    read_content_header,
    read_header_table,
    table_for,
    table_size,
)

ENVELOPE = table(field("fleet", b"header"), field("sig", b"signature"))


def content_header(flags_and_values: bytes, size: int = 3) -> bytes:
    return struct.pack(">HHQ", 60, 0, size) + flags_and_values


@given(st.binary(max_size=200))
@example(b"\xff\xff\xff\xff")
@example(table(b"\xff"))
@example(table(field("fleet", b"", b"Q")))
def test_arbitrary_input_never_raises(data: bytes) -> None:
    assert isinstance(read_header_table(data), RawHeaders)
    read_content_header(content_header(data))


@given(st.integers(0, len(ENVELOPE) - 1))
def test_truncated_table_is_reported(end: int) -> None:
    assert read_header_table(ENVELOPE[:end]).problem


def test_empty_table_is_valid() -> None:
    assert read_header_table(table()) == RawHeaders()


def test_known_headers_are_extracted_and_others_skipped() -> None:
    sizes = {"V": 0, "tbB": 1, "su": 2, "Iif": 4, "D": 5, "lLdT": 8}
    others = [field(f"x-{kind}", b"\xff" * size, kind.encode()) for kinds, size in sizes.items() for kind in kinds]
    deaths = nested_arrays(3)
    others += [field("x-death", deaths, b"A"), field("x-table", table(field("fleet", b"inner")), b"F")]
    ours = [field("fleet", b"1"), field("sig", "2"), field("proof", b"3"), field("hop", b"4"), field("fleet-id", "dev")]
    assert read_header_table(table(*others, *ours, field("BCC", "x"))) == RawHeaders(
        fleet=b"1", sig=b"2", proof=b"3", hop=b"4", fleet_id="dev", has_cc=True, x_death=deaths[4:]
    )


@pytest.mark.parametrize("name", ["fleet", "sig", "proof"])
def test_repeated_header_keeps_the_first_value_and_is_reported(name: str) -> None:
    got = read_header_table(table(field(name, b"first"), field(name, b"second")))
    assert getattr(got, name) == b"first"
    assert name in got.problem


def test_trailing_bytes_are_reported() -> None:
    assert read_header_table(ENVELOPE + b"x").problem


def test_headers_before_a_parse_error_are_kept() -> None:
    got = read_header_table(table(field("fleet", b"header"), field("x", b"", b"Q")))
    assert got.fleet == b"header"
    assert hex(ord("Q")) in got.problem


def test_unused_properties_are_skipped() -> None:
    got = read_content_header(
        content_header(
            properties(ENVELOPE, content_type="a/b", expiration="1", message_id="m", timestamp=2**64 - 1), size=2**40
        )
    )
    assert (got.body_size, got.message_id, got.headers) == (2**40, "m", read_header_table(ENVELOPE))


def test_continuation_flag_words_are_skipped() -> None:
    flags = struct.pack(">HHH", 0x2001, 0x0001, 0x0000)
    assert read_content_header(content_header(flags + ENVELOPE)).headers == read_header_table(ENVELOPE)


def test_truncated_property_after_the_table_is_reported_and_keeps_the_table() -> None:
    got = read_content_header(content_header(struct.pack(">H", 0x2080) + ENVELOPE + b"\xffabc"))
    assert (got.headers.fleet, got.message_id) == (b"header", "")
    assert "255 bytes" in got.headers.problem


def test_content_header_without_a_body_size_raises() -> None:
    with pytest.raises(ValueError, match="11 bytes"):
        read_content_header(b"\0" * 11)


def test_published_table_round_trips_through_the_parser() -> None:
    made = table_for(b"header", b"sig", b"proof", hop=b"hop", hints={"fleet-id": "dev", "kind": "SEND"})
    assert made == {
        "fleet": b"header", "sig": b"sig", "proof": b"proof", "hop": b"hop", "fleet-id": "dev", "kind": "SEND",
    }  # fmt: skip
    on_the_wire = table(*(field(key, value) for key, value in made.items()))
    assert table_size(made) == len(on_the_wire)
    assert read_header_table(on_the_wire) == RawHeaders(b"header", b"sig", b"proof", b"hop", "dev")


def test_empty_proof_and_hop_are_left_out() -> None:
    assert table_for(b"header", b"sig") == {"fleet": b"header", "sig": b"sig"}


def test_a_table_over_the_cap_is_refused() -> None:
    room = MAX_TABLE - table_size(table_for(b"", b""))
    table_for(b"x" * room, b"")
    with pytest.raises(MalformedEnvelope, match=f"{MAX_TABLE + 1} .* {MAX_TABLE}"):
        table_for(b"x" * (room + 1), b"")
