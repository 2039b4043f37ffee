"""Keep the projects of runs in memory, and offer a home folder that the boundary can close."""

from tests.support.boundary import home  # noqa: F401 - a fixture
from tests.support.memory import tmp_path_in_memory  # noqa: F401 - a fixture
