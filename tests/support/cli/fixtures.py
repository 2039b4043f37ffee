"""Fixtures for CLI tests: a temporary `FLEETTRIO_HOME`, a fake daemon and a command runner."""

import pathlib
import shutil
import tempfile
from collections.abc import Iterator

import pytest

from fleettrio.integrations.harnesses import integration_of
from fleettrio.integrations.setup.changes import harnesses_with_setup
from tests.support.cli.fake_daemon import Cli, FakeDaemon


@pytest.fixture
def home(monkeypatch: pytest.MonkeyPatch) -> Iterator[pathlib.Path]:
    folder = pathlib.Path(tempfile.mkdtemp(prefix="ft-", dir="/tmp"))
    monkeypatch.setenv("FLEETTRIO_HOME", str(folder))
    monkeypatch.delenv("FLEETTRIO_TOKEN", raising=False)
    yield folder
    shutil.rmtree(folder)


@pytest.fixture
def folder(home: pathlib.Path, monkeypatch: pytest.MonkeyPatch) -> pathlib.Path:
    """Point `HOME` at an empty directory. `setup` asks a client for its version, so fakes hide the real ones."""
    (clients := home / "clients").mkdir()
    for harness in harnesses_with_setup():
        (clients / harness).write_text(f"#!/bin/sh\necho {integration_of(harness).requirements.version}\n")
        (clients / harness).chmod(0o755)
    monkeypatch.setenv("PATH", str(clients), prepend=":")
    user_home = home / "ann"
    user_home.mkdir()
    monkeypatch.setenv("HOME", str(user_home))
    for name in ("CLAUDE_CONFIG_DIR", "CODEX_HOME", "XDG_CONFIG_HOME", "CLAUDECODE"):
        monkeypatch.delenv(name, raising=False)
    return user_home


@pytest.fixture
def cli(monkeypatch: pytest.MonkeyPatch, home: pathlib.Path) -> Cli:
    return Cli(monkeypatch, home)


@pytest.fixture
def daemon(home: pathlib.Path) -> Iterator[FakeDaemon]:
    fake = FakeDaemon(home)
    fake.start()
    yield fake
    fake.stop()
