"""Installations of the releases and of the working tree. All use this environment's dependencies.

Each fixture is a directory. A host runs that code when it is the host's PYTHONPATH.
"""

import shutil

import pytest

from fleettrio.bench.releases import BUILD_FILES, RELEASES, install
from tests.architecture.sources import ROOT
from tests.compat.releases import unpack
from tests.support.e2e.shared_fleets import shared_fleets_stay_intact  # noqa: F401 - a fixture


@pytest.fixture(scope="session")
def release_0_1(tmp_path_factory):
    return install(unpack("0.1", tmp_path_factory.mktemp("release-0.1-")))


@pytest.fixture(scope="session")
def release_0_2(tmp_path_factory):
    return install(unpack("0.2", tmp_path_factory.mktemp("release-0.2-")))


@pytest.fixture(scope="session")
def release_0_3(tmp_path_factory):
    return install(unpack("0.3", tmp_path_factory.mktemp("release-0.3-")))


@pytest.fixture(params=RELEASES)
def released(request):
    """Each release in turn. Select some with `parametrize("released", ["0.2"], indirect=True)`."""
    return request.getfixturevalue(f"release_{request.param.replace('.', '_')}")


@pytest.fixture(scope="session")
def current(tmp_path_factory):
    source = tmp_path_factory.mktemp("current")
    shutil.copytree(ROOT / "src", source / "src", ignore=shutil.ignore_patterns("*.so", "*.egg-info", "__pycache__"))
    for name in BUILD_FILES:
        shutil.copy(ROOT / name, source)
    return install(source)
