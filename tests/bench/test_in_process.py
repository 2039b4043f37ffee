"""Smoke tests for the in-process benchmarks, which assemble daemon components directly."""

from __future__ import annotations

import pytest

from fleettrio.bench.benchmarks import local, single_message
from fleettrio.bench.context import Context
from fleettrio.daemon.broker.port import BrokerSession


def test_single_message_benchmark_produces_a_result(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(single_message, "_PAIRS", 2)
    monkeypatch.setattr(single_message, "_WARMUP", 1)
    with Context(rounds=1) as context:
        (row,) = single_message.measure_single_message(context)
    assert None not in (row.measured, row.peer), row


def test_local_benchmark_produces_a_result() -> None:
    with Context(rounds=1) as context:
        rows = list(local.measure(context, 128))
    assert rows
    assert all(None not in (row.measured, row.peer) for row in rows), rows


def test_fake_broker_session_uses_the_protocol_names() -> None:
    # The fake is cast to the protocol, and a short run ends before the periodic sweep reads `last_received`.
    assert {name for name in vars(single_message._Socket) if not name.startswith("_")} <= set(dir(BrokerSession))
