from tests.bench.conftest import context  # noqa: F401 - fixtures
