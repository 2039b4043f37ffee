"""Start the helper processes of a benchmark, collect their output and ensure that they exit."""

import contextlib
import pathlib
import subprocess
from collections.abc import Iterator, Mapping, Sequence

from fleettrio.errors import FleetTrioError

Process = subprocess.Popen[bytes]
_TIMEOUT_S = 300.0


class MeasurementFailed(FleetTrioError):
    """A measurement is invalid because messages were lost or duplicated, or a helper process failed."""


@contextlib.contextmanager
def run_process(
    command: Sequence[str], stdin: bytes, env: Mapping[str, str], cwd: pathlib.Path | None = None
) -> Iterator[Process]:
    """Run `command` with `stdin` as its input during the `with` block, and kill it on exit."""
    process = subprocess.Popen(
        command,
        env=dict(env),
        cwd=cwd,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        start_new_session=True,
    )
    try:
        assert process.stdin is not None
        with contextlib.suppress(BrokenPipeError):
            process.stdin.write(stdin)
            process.stdin.close()
        process.stdin = None
        yield process
    finally:
        process.kill()
        process.communicate()


def wait_ready(process: Process) -> None:
    """Wait for the process to print READY. Raises `MeasurementFailed` with its last error line otherwise."""
    assert process.stdout is not None
    if process.stdout.readline() != b"READY\n":
        raise MeasurementFailed(f"a helper process failed to start: {_last_error_line(process)}")


def last_line(process: Process) -> bytes:
    """Wait for a successful exit and return the last line of output. Raises `MeasurementFailed`."""
    try:
        out, err = process.communicate(timeout=_TIMEOUT_S)
    except subprocess.TimeoutExpired:
        raise MeasurementFailed(f"a helper process did not exit within {_TIMEOUT_S:g} s") from None
    if process.returncode != 0 or not out.strip():
        last_error = err.decode("utf-8", "replace").strip().splitlines()[-1:]
        raise MeasurementFailed(f"a helper process exited with {process.returncode}: {' '.join(last_error)}")
    return out.splitlines()[-1]


def _last_error_line(process: Process) -> str:
    process.kill()
    _, err = process.communicate()
    return " ".join(err.decode("utf-8", "replace").strip().splitlines()[-1:])
