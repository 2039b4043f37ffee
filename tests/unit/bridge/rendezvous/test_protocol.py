import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from fleettrio.bridge.rendezvous.protocol import format_batch, parse_label, split_batch
from tests.support.rendezvous import item

TEXT = st.text('"\\[]{},: \naé', max_size=6)
VALUES = st.recursive(st.none() | TEXT, lambda inner: st.lists(inner) | st.dictionaries(TEXT, inner), max_leaves=5)


@given(st.lists(VALUES, max_size=20), st.sampled_from([None, 2]))
def test_splitting_agrees_with_a_json_parser(values, indent):
    body = json.dumps({"envelopes": values}, indent=indent).encode()
    assert [json.loads(bytes(part)) for part in split_batch(body)] == values


@given(TEXT, st.integers(1, 14), st.text('"\\[]{},:a', max_size=2))
def test_an_accepted_item_never_damages_its_batch(text, position, noise):
    intact = item("a", payload=text)
    edited = intact[:-position] + noise.encode() + intact[-position:]
    try:
        parse_label(edited)
    except ValueError:
        assert noise
    else:
        body = format_batch([edited, intact])
        assert split_batch(body) == [edited, intact]
        assert len(json.loads(body)["envelopes"]) == 2


@pytest.mark.parametrize("bad", [b'{"a":' * 50_000 + b"1" + b"}" * 50_000, b'{"a":"\xff\\x"}', b"{nonsense}"], ids=len)
def test_an_unparsable_item_does_not_hide_its_neighbours(bad):
    items = [item("a"), bad, item("b")]
    assert split_batch(format_batch(items)) == items


def test_null_is_an_empty_batch():
    assert split_batch(b'{"envelopes":null}\n') == []


@pytest.mark.parametrize(
    "body", [b"", b"<html>", b'{"envelopes":[{}', format_batch([b"{}"] * 21), format_batch([b"[]" * 600_000])], ids=len
)
def test_invalid_batch_is_refused(body):
    with pytest.raises(ValueError, match="envelopes"):
        split_batch(body)
