import pytest

from tests.support.e2e.clients import background, caller, connect, form, new_token, serve  # noqa: F401 - fixtures
from tests.support.in_process import InProcessFleet


@pytest.fixture(scope="module")
def host():
    with InProcessFleet("alpha", standalone=True) as fleet:
        yield fleet["alpha"]
