"""How `_accel` selects the compiled or the pure implementation."""

import inspect
import os
import subprocess
import sys

from fleettrio import _accel
from tests.unit.accel.implementations import COMPILED, IMPLEMENTATIONS, selected_implementation


def test_accel_exports_the_implementation_that_it_reports() -> None:
    expected = os.environ.get("FLEETTRIO_EXPECT", _accel.IMPLEMENTATION)
    assert expected == _accel.IMPLEMENTATION, f"expected {expected}: {_accel.PROBLEM}"
    module = IMPLEMENTATIONS[-1]
    assert module.__name__ == {"compiled": "fleettrio._fast", "pure": "fleettrio._pure"}[_accel.IMPLEMENTATION]
    for name in COMPILED[0].__all__ if COMPILED else ("SeenSet", "decode_header", "verify_many"):
        assert getattr(_accel, name) is getattr(module, name)


def test_implementations_have_the_same_names_and_docstrings() -> None:
    pure = IMPLEMENTATIONS[0]
    for compiled in COMPILED:
        for name in compiled.__all__:
            assert str(inspect.getdoc(getattr(pure, name))) in str(inspect.getdoc(getattr(compiled, name)))


def test_environment_variable_disables_the_extension() -> None:
    assert selected_implementation(FLEETTRIO_NO_EXTENSIONS="1") == ["pure", ""]


def test_importing_the_extension_first_still_selects_it() -> None:
    first = "import fleettrio._fast" if COMPILED else "import fleettrio._pure"
    program = f"{first}; from fleettrio import _accel; print(_accel.IMPLEMENTATION)"
    selected = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
    assert selected.stdout.strip() == _accel.IMPLEMENTATION
