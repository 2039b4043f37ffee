"""In both implementations, `is_plain` accepts exactly the bytes that `dump_plain` can produce."""

from types import ModuleType

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from fleettrio.errors import MalformedEnvelope
from fleettrio.wire import plain
from fleettrio.wire.plain import dump_plain, load_plain
from tests.unit.accel.implementations import IMPLEMENTATIONS

each_implementation = pytest.mark.parametrize(
    "impl", IMPLEMENTATIONS, ids=lambda module: module.__name__.rpartition("_")[2]
)
DEPTH = 5
values = st.recursive(
    st.one_of(st.integers(-(2**64), 2**64 - 1), st.text(max_size=40), st.binary(max_size=300), st.booleans()),
    lambda inner: st.one_of(st.lists(inner, max_size=30), st.dictionaries(st.text(max_size=30), inner, max_size=30)),
    max_leaves=40,
)
maps = st.dictionaries(st.text(max_size=30), values, max_size=5)


@st.composite
def corrupted(draw: st.DrawFn) -> bytes:
    """Generate valid CBOR with one byte changed, inserted or removed."""
    data = bytearray(dump_plain(draw(maps)))
    at = draw(st.integers(0, len(data) - 1))
    match draw(st.sampled_from(("change", "add", "take"))):
        case "change":
            data[at] = draw(st.integers(0, 255))
        case "add":
            data.insert(at, draw(st.integers(0, 255)))
        case _:
            del data[at]
    return bytes(data)


def is_accepted(data: bytes, *, fast_check: bool) -> bool:
    """Return whether `load_plain` accepts `data` when `is_plain` is forced to return `fast_check`."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(plain, "is_plain", lambda _data, _depth: fast_check)
        try:
            load_plain(data, what="x", limit=100_000, depth=DEPTH)
        except MalformedEnvelope:
            return False
        return True


@each_implementation
@given(st.one_of(maps.map(dump_plain), corrupted(), st.binary(max_size=60)))
@example(b"\xa1\x61a\xc1\x00")  # a tag
@example(b"\xa1\x61a\xf6")  # null
@example(b"\xa1\x61a\xfb" + bytes(8))  # a float
@example(b"\xbf\x61a\x00\xff")  # an indefinite length
@example(b"\xa1\x61a\x18\x17")  # not the shortest form
@example(b"\xa2\x61b\x00\x61a\x00")  # keys out of order
@example(b"\xa2\x62aa\x00\x61b\x00")  # a longer key before a shorter one
@example(b"\xa2\x61a\x00\x61a\x00")  # a key twice
@example(b"\xa1\x00\x00")  # a non-text key
@example(b"\xa1\x61a\x9b" + b"\xff" * 8)  # an impossibly long list
@example(b"\xa1\x61a\x00\x00")  # bytes left over
@example(dump_plain({"a": [[[[1]]]]}))  # as deep as allowed
@example(dump_plain({"a": [[[[[1]]]]]}))  # deeper
def test_fast_check_agrees_with_the_round_trip_check(impl: ModuleType, data: bytes) -> None:
    accepted = impl.is_plain(data, DEPTH) and is_accepted(data, fast_check=True)
    assert accepted == is_accepted(data, fast_check=False)


@given(st.one_of(maps.map(dump_plain), corrupted(), st.binary(max_size=60)), st.integers(-1, 6))
def test_implementations_agree_on_is_plain(data: bytes, depth: int) -> None:
    assert len({impl.is_plain(data, depth) for impl in IMPLEMENTATIONS}) == 1
