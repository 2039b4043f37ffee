"""The frozen vectors, for parametrised tests."""

import json
import pathlib
from typing import Any

import pytest

FILE = pathlib.Path(__file__).with_name("wire-v1.json")
VECTORS: dict[str, Any] = json.loads(FILE.read_text())


def named(section: str) -> list[Any]:
    """Return the cases of a section as pytest parameters, with their names as ids."""
    return [pytest.param(case, id=case["name"]) for case in VECTORS[section]]
