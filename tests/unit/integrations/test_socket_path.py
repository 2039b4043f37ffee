"""The fast socket lookup agrees with the full path resolution."""

from __future__ import annotations

from pathlib import Path

import pytest

from fleettrio.config.paths import resolve_paths
from fleettrio.integrations.socket_path import socket_path


@pytest.mark.parametrize("variables", [{"FLEETTRIO_HOME": "/tmp/ft-home"}, {"XDG_STATE_HOME": "/tmp/st"}, {}])
def test_socket_path_matches_resolve_paths(variables: dict[str, str], monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("FLEETTRIO_HOME", "XDG_STATE_HOME"):
        monkeypatch.delenv(name, raising=False)
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    assert Path(socket_path(variables)) == resolve_paths(variables).socket
