"""Keep the repositories of the tests that use git the most in memory."""

from tests.support.memory import tmp_path_in_memory  # noqa: F401 - a fixture
