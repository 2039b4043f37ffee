"""Describe the machine and software versions that are recorded with every result."""

import importlib.metadata
import os
import pathlib
import platform
import subprocess
import sys

from fleettrio import __version__, _accel
from fleettrio.bench.context import checkout
from fleettrio.testing.broker_node import BrokerNode
from fleettrio.testing.broker_process import BrokerNodeError

_LIBRARIES = ("aio-pika", "aiormq", "pamqp", "trio", "pynacl", "cbor2", "pika", "uvloop", "faststream", "celery")


def environment(broker: BrokerNode | None = None, load_before: str = "") -> dict[str, str]:
    """Return the details needed to decide whether two runs are comparable.

    `load_before` is the load average at the start of the run; it defaults to the current load.
    """
    return {
        "commit": commit(),
        "machine": machine(),
        "load": load_before or load(),
        "python": python(),
        "fleettrio": __version__,
        "compiled": _accel.IMPLEMENTATION + (f" ({_accel.PROBLEM})" if _accel.PROBLEM else ""),
        "broker": "none" if broker is None else f"RabbitMQ {_broker_version(broker)}, on the same machine",
        **{name: version for name in _LIBRARIES if (version := _version(name))},
    }


def commit() -> str:
    """Return the short commit hash, with `+` appended if `src` is modified, or "" outside a checkout."""
    root = checkout()
    if root is None:
        return ""
    try:
        short = _git(root, "rev-parse", "--short=10", "HEAD")
        return short + ("+" if _git(root, "status", "--porcelain", "--untracked-files=no", "--", "src") else "")
    except OSError, subprocess.CalledProcessError:
        return ""


def history(root: pathlib.Path) -> list[str]:
    """Return the hashes of HEAD and its ancestors, or none if `root` is an export or a shallow clone."""
    if not (root / ".git").exists() or _git(root, "rev-parse", "--is-shallow-repository") == "true":
        return []
    return _git(root, "rev-list", "HEAD").split()


def cores() -> int:
    """Return the number of cores that this process may run on."""
    return os.process_cpu_count() or 1


def load() -> str:
    """Return the 1, 5 and 15 minute load averages."""
    return " ".join(f"{average:.1f}" for average in os.getloadavg())


def machine() -> str:
    """Describe the core count, processor and operating system, omitting the host name."""
    return f"{os.cpu_count()} × {_processor()}, {platform.system()} {platform.machine()}"


def python() -> str:
    """Describe the interpreter. Its origin matters because builds without profile-guided optimisation are slower."""
    origin = "system build" if sys.base_prefix == "/usr" else "custom build"
    return f"{platform.python_implementation()} {platform.python_version()}, {origin}"


def _processor() -> str:
    try:
        lines = pathlib.Path("/proc/cpuinfo").read_text().splitlines()
    except OSError:
        return platform.processor() or "unknown processor"
    return next((line.partition(":")[2].strip() for line in lines if line.startswith("model name")), "unknown")


def _broker_version(broker: BrokerNode) -> str:
    try:
        return broker.evaluate("rabbit_misc:version().").removeprefix("{ok, ").removesuffix("}").strip('"')
    except BrokerNodeError:  # A busy broker must not cause the results to be lost.
        return "of unknown version"


def _version(library: str) -> str:
    try:
        return importlib.metadata.version(library)
    except importlib.metadata.PackageNotFoundError:
        return ""


def _git(root: pathlib.Path, *arguments: str) -> str:
    done = subprocess.run(["git", *arguments], cwd=root, capture_output=True, text=True, check=True)
    return done.stdout.strip()
