import pytest

from tests.support.broker_model.session import MemoryBroker


@pytest.fixture
def memory() -> MemoryBroker:
    return MemoryBroker()
