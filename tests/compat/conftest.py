"""Installations of the releases and of the working tree. All use this environment's dependencies.

Each fixture is a directory. A host runs that code when it is the host's PYTHONPATH.
"""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.architecture.sources import ROOT
from tests.compat.releases import BUILD_FILES, RELEASES, unpack


def install(source: Path) -> Path:
    """Build and install a wheel without the extension. Returns the directory to put on PYTHONPATH."""
    target = source / "installed"
    options = ["--quiet", "--no-index", "--no-deps", "--no-build-isolation", "--target", target]
    env = {**os.environ, "FLEETTRIO_EXTENSIONS": "no"}
    subprocess.run([sys.executable, "-m", "pip", "install", *options, source], env=env, check=True)
    locate = [sys.executable, "-P", "-c", "import fleettrio; print(fleettrio.__file__)"]
    imported = subprocess.check_output(locate, env={**env, "PYTHONPATH": str(target)}, text=True)
    assert Path(imported).is_relative_to(target), "the editable installation shadows this one"
    return target


@pytest.fixture(scope="session")
def release_0_1(tmp_path_factory):
    return install(unpack("0.1", tmp_path_factory.mktemp("release-0.1-")))


@pytest.fixture(scope="session")
def release_0_2(tmp_path_factory):
    return install(unpack("0.2", tmp_path_factory.mktemp("release-0.2-")))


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
