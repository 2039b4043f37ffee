from tests.support.cli.fixtures import cli, daemon, folder, home  # noqa: F401 - fixtures
