"""Helpers that several test modules share belong in `tests/support`, or beside them in a module without tests."""

import ast
import re

from tests.architecture.sources import ROOT, imported

MENTIONS_A_TEST = re.compile(r"(?<!def )\btest_")
"""Selects the few files that are worth parsing."""


def test_no_module_imports_from_a_test_module():
    offenders = {
        (file.relative_to(ROOT).as_posix(), name)
        for file in (ROOT / "tests").rglob("*.py")
        if MENTIONS_A_TEST.search(source := file.read_text(encoding="utf-8"))
        for name in imported(ast.parse(source))
        if any(part.startswith("test_") for part in name.split("."))
    }
    assert offenders == set()
