import pytest

from tests.support.e2e.teams import new_project, team_fleet


@pytest.fixture(scope="module")
def fleet(broker):
    with team_fleet(broker) as fleet:
        yield fleet


@pytest.fixture
def laptop(fleet):
    return fleet["laptop"]


@pytest.fixture
def box(fleet):
    return fleet["box"]


@pytest.fixture
def repo(tmp_path):
    return new_project(tmp_path)
