"""Compare a hook's run time with `python -c pass`: `python benchmarks/hook_start.py [--rounds 30]`.

The daemon is in turn running with no queued messages, running with 100 messages queued for another agent, unresponsive
(it accepts connections but never replies) and stopped. Each case prints its median in milliseconds and its ratio to
`python -c pass`. The unresponsive case has a limit in milliseconds; the others limit the ratio. The exit code is 1 if
any case exceeds its limit.
"""

from __future__ import annotations

import argparse
import json
import sys
import uuid
from collections.abc import Callable, Mapping

from fleettrio.testing.costs import beside
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import Host

MAX_RATIO = 3.0
UNRESPONSIVE_MAX_MS = 300.0
QUEUED = 100
HOOK = [sys.executable, "-P", "-m", "fleettrio.clients.hook", "claude"]


def prompt() -> bytes:
    event = {"hook_event_name": "UserPromptSubmit", "prompt": "hello", "session_id": "s"}
    return json.dumps({**event, "prompt_id": str(uuid.uuid4())}).encode()


def compare(name: str, rounds: int, env: Mapping[str, str], *, bound_ms: float = 0.0) -> bool:
    """Measure one case, print its table row and return whether it is within its limit."""
    empty, hook = beside(HOOK, env, given=[prompt() for _ in range(rounds)])
    base, spent = empty.wall, hook.wall
    passed = spent < bound_ms if bound_ms else spent <= MAX_RATIO * base
    bound = f"{bound_ms:.0f} ms" if bound_ms else f"{MAX_RATIO:.0f}x"
    print(f"{name:24} {base:8.1f} {spent:8.1f} {spent / base:7.2f}x  at most {bound:7} {'ok' if passed else 'OVER'}")
    return passed


def fill(host: Host) -> None:
    token = json.loads(host.ok("attach", "--name", "others", "--json").out)["token"]
    for number in range(QUEUED):
        host.ok("send", "others", f"message {number}", token=host.operator_token)
    assert token


def stop(host: Host) -> None:
    host.thaw()
    host.stop()


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=30)
    rounds = parser.parse_args().rounds
    with Fleet(None, "alpha", more="") as fleet:
        host = fleet["alpha"]
        attached = host.ok("attach", "--name", "agent", "--harness", "claude", "--json").json()
        env = {**host.env, "FLEETTRIO_TOKEN": attached["token"]}
        env.pop("FLEETTRIO_HOOK_ALIVE_S", None)  # Test hosts raise this timeout; measure the default.
        print(f"{'daemon':24} {'pass ms':>8} {'hook ms':>8}   ratio  (median of {rounds})")
        cases: list[tuple[str, Callable[[], object], float]] = [
            ("up, nothing queued", lambda: None, 0.0),
            (f"up, {QUEUED} in other inbox", lambda: fill(host), 0.0),
            ("unresponsive", host.freeze, UNRESPONSIVE_MAX_MS),
            ("down", lambda: stop(host), 0.0),
        ]
        results = []
        for name, prepare, bound_ms in cases:
            prepare()
            results.append(compare(name, rounds, env, bound_ms=bound_ms))
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
