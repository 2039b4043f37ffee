from tests.support.cli.fixtures import daemon, home  # noqa: F401 - fixtures
