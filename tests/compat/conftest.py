"""Installations of the releases and of the working tree. All use this environment's dependencies.

A host runs a fixture's code when that is the host's PYTHONPATH.
"""

import shutil

import pytest

from fleettrio.bench.releases import BUILD_FILES, RELEASES
from fleettrio.testing.hosts import clean_environment
from tests.architecture.sources import ROOT
from tests.compat.releases import install_once, installed, peer
from tests.support.e2e.shared_fleets import shared_fleets_stay_intact  # noqa: F401 - a fixture


@pytest.fixture(scope="session")
def release_0_1():
    return installed("0.1")


@pytest.fixture(scope="session")
def release_0_2():
    return installed("0.2")


@pytest.fixture(scope="session")
def release_0_3():
    return installed("0.3")


@pytest.fixture(scope="session")
def release_0_4():
    return installed("0.4")


@pytest.fixture(scope="module", params=[peer(release) for release in RELEASES])
def released(request):
    """Each release in turn, as a `peer`. Select others with `since`, `before` or an indirect `parametrize`."""
    return installed(request.param)


@pytest.fixture(scope="session")
def current():
    return clean_environment()["PYTHONPATH"]


@pytest.fixture(scope="session")
def wheel(tmp_path_factory, worker_id):
    """The working tree as pip installs it, without the extension. The workers of a run share it."""

    def copy_source(folder):
        ignored = shutil.ignore_patterns("*.so", "*.egg-info", "__pycache__")
        shutil.copytree(ROOT / "src", folder / "src", ignore=ignored)
        for name in BUILD_FILES:
            shutil.copy(ROOT / name, folder)

    own = tmp_path_factory.getbasetemp()
    return install_once((own if worker_id == "master" else own.parent) / "wheel", copy_source)
