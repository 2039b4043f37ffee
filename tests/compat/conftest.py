"""Installations of the released version and of the working tree. Both use this environment's dependencies."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.architecture.sources import ROOT

RELEASE = "b999cd1e82f0800d7c3ff1b3945349247b82c469"
BUILD_FILES = ("pyproject.toml", "setup.py", "README.md", "LICENSE")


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
def released(tmp_path_factory):
    source = tmp_path_factory.mktemp("released")
    archive = subprocess.run(["git", "archive", RELEASE, "src", *BUILD_FILES], cwd=ROOT, capture_output=True)
    if archive.returncode:
        pytest.fail(f"cannot read commit {RELEASE}; try `git fetch --unshallow`: {archive.stderr.decode()}")
    subprocess.run(["tar", "-xf", "-"], input=archive.stdout, cwd=source, check=True)
    return install(source)


@pytest.fixture(scope="session")
def current(tmp_path_factory):
    source = tmp_path_factory.mktemp("current")
    shutil.copytree(ROOT / "src", source / "src", ignore=shutil.ignore_patterns("*.so", "*.egg-info", "__pycache__"))
    for name in BUILD_FILES:
        shutil.copy(ROOT / name, source)
    return install(source)
