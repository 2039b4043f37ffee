import pytest

from fleettrio.testing.broker_model.session import MemoryBroker


@pytest.fixture
def memory() -> MemoryBroker:
    return MemoryBroker()
