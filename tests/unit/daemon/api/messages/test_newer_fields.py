"""A command that uses no newer field sends a request that a running daemon of release 0.1.0 accepts."""

from __future__ import annotations

import msgspec
import pytest

from fleettrio.schema import Pull, Wait
from fleettrio.schema.asks import Answer, Ask


@pytest.mark.parametrize("params", [Pull(wait_s=1), Wait(["1234"]), Ask(to="a", body=b"?"), Answer("1234", b"!")])
def test_unused_newer_fields_are_not_sent(params):
    assert {"listen", "questions", "max_answers", "key"}.isdisjoint(msgspec.to_builtins(params))
