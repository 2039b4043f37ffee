from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from fleettrio.daemon.store import Store, open_store
from tests.unit.daemon.store.rows import NOW


@pytest.fixture
def _new_stores() -> None:
    """Replace the fixture that copies new stores: their creation is under test here."""


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "state" / "store.db"


@pytest.fixture
async def store(path: Path) -> AsyncIterator[Store]:
    async with open_store(path, at=NOW) as opened:
        yield opened
