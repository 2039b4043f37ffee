from tests.e2e.teams.conftest import box, fleet, laptop, repo  # noqa: F401 - fixtures
