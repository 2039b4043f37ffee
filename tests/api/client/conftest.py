import pytest

from tests.support.e2e.clients import background, caller, connect, new_token, serve  # noqa: F401 - fixtures
from tests.support.in_process import InProcessFleet


@pytest.fixture(params=["blocking", "asyncio", pytest.param("trio", marks=pytest.mark.release)])
def form(request):
    """Both event loops run the same code. `test_concurrency` covers cancellation, in which they differ."""
    return request.param


@pytest.fixture(scope="module")
def host():
    with InProcessFleet("alpha", standalone=True) as fleet:
        yield fleet["alpha"]
