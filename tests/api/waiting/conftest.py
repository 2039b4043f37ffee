import pytest

pytest.register_assert_rewrite("tests.api.waiting.cases")

from tests.api.waiting.cases import fleet, stage  # noqa: E402, F401 - fixtures
