"""A home folder outside `/tmp`, in which the boundary of a run has an effect."""

import os
import tempfile
from pathlib import Path

import pytest

from fleettrio.boundary import rules
from tests.e2e.network import OUTSIDE_TMP

SECRETS = (".ssh/id_ed25519", ".aws/credentials", ".codex/auth.json", ".claude.json", "dotfiles/key", "moved/key")
_MOVING = ("XDG_", "CODEX_", "CLAUDE_", "CARGO_", "DOCKER_", "RUSTUP_")


@pytest.fixture
def home(monkeypatch):
    """Return a home with credentials. One of them is behind a symlink, and one in a relocated folder."""
    with tempfile.TemporaryDirectory(prefix="ft-", dir=OUTSIDE_TMP) as name:
        home = Path(name).resolve()
        for variable in [each for each in os.environ if each.startswith(_MOVING)]:
            monkeypatch.delenv(variable)
        monkeypatch.setenv("HOME", str(home))
        monkeypatch.setattr(rules, "_account_home", list)  # other tests use the real one meanwhile
        monkeypatch.setenv("GNUPGHOME", str(home / "moved"))
        for file in (*SECRETS, ".ssh/known_hosts", "Documents/thesis"):
            (home / file).parent.mkdir(exist_ok=True)
            (home / file).write_text(f"{file}\n")
        (home / ".ssh/linked").symlink_to(home / "dotfiles/key")
        yield home


def succeeds(*commands):
    """Return a script that prints the commands that succeed."""
    return "".join(f"({command}) > /dev/null 2>&1 && printf '%s\\n' '{command}'\n" for command in commands) + "true"
