"""Helpers that several test modules share belong in `tests/support`, or beside them in a module without tests."""

from tests.architecture.sources import ROOT, imported, parsed


def test_no_module_imports_from_a_test_module():
    offenders = {
        (path, name)
        for path, tree in parsed(ROOT / "tests").items()
        for name in imported(tree)
        if any(part.startswith("test_") for part in name.split("."))
    }
    assert offenders == set()
