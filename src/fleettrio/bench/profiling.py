"""Profile both daemons under load, producing flame graphs and each package's share of the time.

py-spy samples the daemons 200 times per second. This slows them down, so a profiling run reports no throughput.

Each sample counts for the innermost package on its stack, so `store` includes SQLite, and `trio` and `asyncio` include
socket I/O. Shares below 1 % are omitted.
"""

import contextlib
import pathlib
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from typing import Any

from fleettrio.bench.context import Context
from fleettrio.bench.host_pair import HostPair
from fleettrio.bench.reporting.flamegraph import flame_svg, package_shares, read_stacks, without_idle
from fleettrio.bench.results import Row, row
from fleettrio.bench.samples import Samples
from fleettrio.bench.traffic import SendPattern
from fleettrio.errors import FleetTrioError

_RATE = 200
_SECONDS = 12.0
_WARMUP, _MAX_MESSAGES = 1_000, 40_000
_TIMEOUT_S = 60.0
_PATTERN = SendPattern(4, 60)
_MIN_SHARE = 0.01


class ProfileError(FleetTrioError):
    """py-spy is missing or cannot attach to a daemon, or its output cannot be written."""


def profile_hop(context: Context, folder: pathlib.Path) -> Iterator[Row]:
    """Write `sending.svg` and `receiving.svg` to `folder`, creating it if needed. Raises `ProfileError`."""
    _py_spy()
    try:
        folder.mkdir(parents=True, exist_ok=True)
    except OSError as error:
        raise ProfileError(f"cannot create {folder}: {error.strerror}", hint="choose another folder") from None
    with HostPair(context) as pair:
        count = min(_MAX_MESSAGES, int(pair.hop(_WARMUP, pattern=_PATTERN).rate * _SECONDS))
        labels = pair.labels
        sides = {"sending": pair.alpha, "receiving": pair.beta}
        raw_files = {side: context.folder / f"{side}.raw" for side in sides}
        with contextlib.ExitStack() as stack:
            for side, host in sides.items():
                stack.enter_context(sampling(host.pid, raw_files[side]))
            context.progress.step(f"profiling both daemons with {count} messages")
            pair.hop(count, pattern=_PATTERN)
    for side, file in raw_files.items():
        yield from _write_graph(side, file, folder, labels)


def _write_graph(side: str, file: pathlib.Path, folder: pathlib.Path, labels: dict[str, Any]) -> Iterator[Row]:
    stacks = without_idle(read_stacks(file.read_text("utf-8", "replace")))
    if not stacks:
        raise ProfileError(f"py-spy collected no samples from the {side} daemon", hint="run the command again")
    svg_file = folder / f"{side}.svg"
    try:
        svg_file.write_text(flame_svg(stacks, f"the {side} daemon"), "utf-8")
    except OSError as error:
        raise ProfileError(f"cannot write {svg_file}: {error.strerror}", hint="choose another folder") from None
    for package, share in package_shares(stacks).items():
        if share >= _MIN_SHARE:
            title = f"share of the {side} daemon's time in {package}"
            yield row(f"profile.{side}.{package}", title, "%", Samples((100 * share,)), **labels)


@contextlib.contextmanager
def sampling(pid: int, file: pathlib.Path) -> Iterator[None]:
    """Sample a process during the `with` block, then write its stacks to `file`. Raises `ProfileError`."""
    command = [_py_spy(), "record", "--pid", str(pid), "--format", "raw", "--function", "--rate", str(_RATE)]
    process = subprocess.Popen(
        [*command, "--output", str(file)],
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        start_new_session=True,
    )
    try:
        _wait_sampling(process)
        yield
        process.send_signal(signal.SIGINT)
        with contextlib.suppress(subprocess.TimeoutExpired):
            process.communicate(timeout=_TIMEOUT_S)
        if not file.exists():
            raise ProfileError("py-spy did not write a profile", hint="run the command again")
    finally:
        process.kill()
        process.communicate()


def _wait_sampling(process: subprocess.Popen[str]) -> None:
    assert process.stdout is not None
    output = []
    for line in process.stdout:
        output.append(line.strip().removeprefix("py-spy> "))
        if "Sampling process" in line:
            return
    raise ProfileError(
        f"py-spy cannot attach to the daemon: {' '.join(filter(None, output))}",
        hint="run as root, or allow tracing: sysctl kernel.yama.ptrace_scope=0",
    )


def _py_spy() -> str:
    """Find py-spy next to the current interpreter or on PATH."""
    sibling = pathlib.Path(sys.executable).with_name("py-spy")
    found = str(sibling) if sibling.exists() else shutil.which("py-spy")
    if found is None:
        raise ProfileError(
            "profiling requires py-spy, which is not installed", hint="python -m pip install 'py-spy>=0.4'"
        )
    return found
