from tests.support.transport_fixtures import pytest_generate_tests, room  # noqa: F401 - fixtures
