"""Measure the start-up time, call latency and peak memory of `fleettrio mcp`.

Run `python benchmarks/mcp_shim.py [ROUNDS]` with fleettrio importable. Times are medians in milliseconds.
"""

import statistics
import sys
import time
from pathlib import Path

from fleettrio.testing.costs import beside
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import COMMAND, Host

SHIM = (*COMMAND, "mcp")
HANDSHAKE = (
    b'{"jsonrpc":"2.0","id":1,"method":"initialize","params":{"protocolVersion":"2025-11-25","capabilities":{},'
    b'"clientInfo":{"name":"bench","version":"1"}}}\n'
)
CALL = b'{"jsonrpc":"2.0","id":2,"method":"tools/call","params":{"name":"fleet_list","arguments":{}}}\n'


def measure_start(env: dict[str, str], rounds: int) -> None:
    empties, shims = beside(SHIM, env, given=[b""] * rounds)
    for clock, empty, shim in zip(("wall time", "CPU time"), empties, shims, strict=True):
        print(
            f"start {clock}: python -c pass {empty:.0f} ms, fleettrio mcp {shim:.0f} ms, overhead {shim - empty:.0f} ms"
        )


def measure_session(host: Host) -> None:
    """Print the call latency and peak memory of a shim with an open session."""
    process = host.popen("mcp")
    assert process.stdin is not None
    assert process.stdout is not None
    process.stdin.write(HANDSHAKE)
    process.stdin.flush()
    began = time.perf_counter()
    process.stdout.readline()
    print(f"initialize, including the SDK import: {(time.perf_counter() - began) * 1000:.0f} ms")
    times = []
    for _ in range(30):
        began = time.perf_counter()
        process.stdin.write(CALL)
        process.stdin.flush()
        process.stdout.readline()
        times.append((time.perf_counter() - began) * 1000)
    status = Path(f"/proc/{process.pid}/status").read_text()
    peak = next(int(line.split()[1]) for line in status.splitlines() if line.startswith("VmHWM"))
    print(f"fleet_list call: {statistics.median(times):.1f} ms; peak memory: {peak / 1024:.1f} MiB")
    process.communicate()


def main() -> None:
    rounds = int(sys.argv[1]) if len(sys.argv) > 1 else 30
    with Fleet(None, "alpha") as fleet:
        measure_start(fleet["alpha"].env, rounds)
        measure_session(fleet["alpha"])


if __name__ == "__main__":
    main()
