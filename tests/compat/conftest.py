"""Installations of the releases and of the working tree. All use this environment's Python.

A host runs a fixture's code when that is the host's PYTHONPATH.
"""

import os
import shutil
import subprocess
import sys

import pytest

from fleettrio.testing.hosts import clean_environment
from tests.architecture.sources import ROOT
from tests.compat.releases import BUILD_FILES, LATEST, install_once, installed
from tests.support.e2e.shared_fleets import shared_fleets_stay_intact  # noqa: F401 - a fixture
from tests.support.memory import tmp_path_in_memory  # noqa: F401 - a fixture


@pytest.fixture(scope="module")
def released(request):
    """The latest release, unless `since` or `each_of` selects others."""
    return installed(getattr(request, "param", LATEST))


@pytest.fixture(scope="session")
def current():
    return clean_environment()["PYTHONPATH"]


@pytest.fixture(scope="session")
def wheel(tmp_path_factory, worker_id):
    """The working tree as pip installs it, without the extension. The workers of a run share it."""

    def install(folder):
        ignored = shutil.ignore_patterns("*.so", "*.egg-info", "__pycache__")
        shutil.copytree(ROOT / "src", folder / "src", ignore=ignored)
        for name in BUILD_FILES:
            shutil.copy(ROOT / name, folder)
        options = ["--quiet", "--no-index", "--no-deps", "--no-build-isolation", "--ignore-requires-python"]
        command = [sys.executable, "-m", "pip", "install", *options, "--target", folder / "installed", folder]
        subprocess.run(command, env=os.environ | {"FLEETTRIO_EXTENSIONS": "no"}, check=True)

    own = tmp_path_factory.getbasetemp()
    return install_once((own if worker_id == "master" else own.parent) / "wheel", install)
