"""Keep the projects of runs in memory."""

from tests.support.memory import tmp_path_in_memory  # noqa: F401 - a fixture
