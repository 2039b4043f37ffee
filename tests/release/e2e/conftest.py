from tests.e2e.conftest import fleet, room, shared_fleets_stay_intact  # noqa: F401 - fixtures
