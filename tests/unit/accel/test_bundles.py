"""Both implementations pack and unpack bundles alike."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from fleettrio import _pure
from tests.unit.accel.implementations import IMPLEMENTATIONS, outcome

each_implementation = pytest.mark.parametrize("impl", IMPLEMENTATIONS, ids=lambda module: module.__name__)
members = st.lists(st.tuples(*[st.binary(max_size=300)] * 4), min_size=1, max_size=5)
EMPTY = b"", b"", b"", b""


@each_implementation
def test_format(impl):
    assert impl.pack_bundle([(b"h", b"ss", b"", bytes(258))]) == b"FTB1\0\1h\0\2ss\0\0\1\2" + bytes(258)
    largest = [(b"", b"", b"", bytes(65_535))] * 64
    assert impl.unpack_bundle(impl.pack_bundle(largest)) == largest


@each_implementation
@given(members=members, cut=st.integers(0, 60), tail=st.binary(max_size=9))
def test_only_whole_bundles_are_unpacked(impl, members, cut, tail):
    data = impl.pack_bundle(members)
    assert impl.unpack_bundle(data) == members
    damaged = data[:cut] + tail
    found = impl.unpack_bundle(damaged)
    assert found == _pure.unpack_bundle(damaged)
    assert not found or _pure.pack_bundle(found) == damaged


@each_implementation
@pytest.mark.parametrize("data", [b"", b"FTB1", b"FTB2" + bytes(8), b"FTB1" + bytes(9), b"FTB1" + bytes(8 * 65)])
def test_other_data_has_no_members(impl, data):
    assert impl.unpack_bundle(data) == []


@each_implementation
@pytest.mark.parametrize("members", [[], [EMPTY] * 65, [EMPTY[:3]], [(*EMPTY[:3], bytes(65_536))]])
def test_what_does_not_fit_is_refused(impl, members):
    assert outcome(impl, "pack_bundle", members) == ("ValueError", outcome(_pure, "pack_bundle", members)[1])
