import pytest

from fleettrio.bench.context import Context


@pytest.fixture
def context(monkeypatch, broker):
    """The context of a run of one round, on the broker that the tests share."""
    monkeypatch.setattr(Context, "broker", lambda _: broker)
    with Context(rounds=1) as context:
        yield context
