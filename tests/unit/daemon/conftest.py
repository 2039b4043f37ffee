import pytest

from tests.support.broker_model.session import MemoryBroker
from tests.support.store_template import copied_stores


@pytest.fixture(autouse=True)
def _new_stores():
    with copied_stores():
        yield


@pytest.fixture
def memory() -> MemoryBroker:
    return MemoryBroker()
