"""Start-up cost of a hook and of the MCP shim, relative to an empty Python program.

These tests compare CPU time, which does not depend on other load. `fleettrio bench commands` and
`benchmarks/mcp_shim.py` measure wall-clock time.
"""

import json
import sys
from collections.abc import Iterator

import pytest

from fleettrio.testing.costs import beside
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import COMMAND, Host
from tests.support.e2e.calls import attach

pytestmark = pytest.mark.timing

ROUNDS = 15
HOOK = (sys.executable, "-P", "-m", "fleettrio.clients.hook", "claude")
MAX_RATIO, MAX_OVERHEAD_MS = 3.0, 100.0


@pytest.fixture(scope="module")
def host() -> Iterator[Host]:
    """Start a host with 100 messages queued for an unrelated agent."""
    with Fleet(None, "alpha") as fleet:
        alpha = fleet["alpha"]
        attach(alpha, "others")
        lines = [{"to": "others", "text": f"message {number}"} for number in range(100)]
        alpha.ok("send", "--lines", given=b"".join(json.dumps(line).encode() + b"\n" for line in lines))
        yield alpha


def prompts() -> list[bytes]:
    event = {"hook_event_name": "UserPromptSubmit", "prompt": "hello", "session_id": "s"}
    return [json.dumps({**event, "prompt_id": str(number)}).encode() for number in range(ROUNDS)]


@pytest.mark.parametrize("daemon", ["up", "down"])
def test_hook_uses_at_most_three_times_the_cpu_of_empty_python(host: Host, daemon: str) -> None:
    token = attach(host, f"agent-{daemon}", harness="claude")
    if daemon == "down":
        host.stop()
    empty, hook = beside(HOOK, {**host.env, "FLEETTRIO_TOKEN": token}, given=prompts())
    if daemon == "down":
        host.up()
    assert hook.cpu <= MAX_RATIO * empty.cpu, (empty, hook)


def test_shim_uses_at_most_100_ms_more_cpu_than_empty_python(host: Host) -> None:
    empty, shim = beside([*COMMAND, "mcp"], host.env, given=[b""] * ROUNDS)
    assert shim.cpu - empty.cpu <= MAX_OVERHEAD_MS, (empty, shim)
