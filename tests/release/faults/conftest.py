from tests.faults.conftest import coarse_floods, pair, report, shared_fleets_stay_intact  # noqa: F401 - fixtures
