"""Exclude the compiled-only tests from collection, instead of skipping them, when the extension is not in use.

`make test-fallback` and `make test-pure` set FLEETTRIO_EXPECT to the required implementation, and a test asserts it.
"""

import importlib.util

from tests.unit.accel.implementations import COMPILED

collect_ignore: list[str] = []
if not COMPILED:
    collect_ignore += ["test_compiled.py", "test_loops.py"]
elif not importlib.util.find_spec("Cython"):
    # Inspecting the loops needs Cython, which installing a wheel does not provide.
    collect_ignore += ["test_loops.py"]
