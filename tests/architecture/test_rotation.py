"""The part of the end-to-end tests that CI selects."""

from tests.architecture.sources import ROOT
from tests.support.plugins.rotation import PARTS, omitted_modules, required


def test_every_module_has_its_turn():
    assert set.intersection(*(omitted_modules(ROOT, turn) for turn in range(PARTS))) == set()


def test_every_required_test_exists():
    def exists(prefix):
        path, _, name = prefix.partition("::")
        return (ROOT / path).exists() and (not name or f"def {name}" in (ROOT / path).read_text(encoding="utf-8"))

    assert [prefix for prefix in required(ROOT) if not exists(prefix)] == []
