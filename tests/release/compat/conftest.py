"""Live peers of the releases before the latest. The fixtures are those of `tests/compat`."""

from tests.compat.conftest import current, release_0_1, release_0_2, release_0_3, released  # noqa: F401 - fixtures
from tests.support.e2e.shared_fleets import shared_fleets_stay_intact  # noqa: F401 - a fixture
