"""The hot-path implementations under test: the pure one, and the compiled one if it is in use."""

import importlib
import os
import subprocess
import sys
from types import ModuleType

from fleettrio import _accel, _pure
from fleettrio.errors import MalformedEnvelope

COMPILED: list[ModuleType] = [importlib.import_module("fleettrio._fast")] if _accel.IMPLEMENTATION == "compiled" else []
IMPLEMENTATIONS: list[ModuleType] = [_pure, *COMPILED]


def outcome(module: ModuleType, name: str, *arguments: object) -> tuple[str, object]:
    """Call a function and return its result, or the type and message of its exception."""
    try:
        return "result", getattr(module, name)(*arguments)
    except (MalformedEnvelope, ValueError, TypeError, OverflowError) as error:
        return type(error).__name__, str(error)


def selected_implementation(*lines: str, **environment: str) -> list[str]:
    """Return `IMPLEMENTATION` and `PROBLEM` from a new process that first runs `lines`."""
    script = "\n".join((*lines, "from fleettrio import _accel", "print(_accel.IMPLEMENTATION + '|' + _accel.PROBLEM)"))
    clean = {name: value for name, value in os.environ.items() if name != "FLEETTRIO_NO_EXTENSIONS"}
    run = subprocess.run(
        [sys.executable, "-c", "import sys\n" + script],
        env=clean | environment,
        capture_output=True,
        text=True,
        check=True,
    )
    return run.stdout.strip().split("|")
