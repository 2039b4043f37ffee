"""The error for an invalid duration gives the value, the valid range and an example."""

import math
import re

import pytest

from fleettrio.daemon.mcp.context import Refusal
from fleettrio.daemon.mcp.registry import find_tool
from fleettrio.daemon.methods.messages.send import delay_ms, lifetime_ms
from fleettrio.daemon.socket.jsonrpc import CallError
from fleettrio.wire.kinds import Kind


@pytest.mark.parametrize(
    ("seconds", "shown"),
    [
        (1e-9, "1e-09 s"),
        (0.0, "0 s"),
        (-5.0, "-5 s"),
        (30 * 86_400.0, "30 d"),
        (1e300, "1e+300 s"),
        (math.inf, "inf s"),
        (math.nan, "nan s"),
    ],
)
def test_invalid_lifetime_is_refused_with_the_valid_range(seconds: float, shown: str) -> None:
    with pytest.raises(CallError) as refused:
        lifetime_ms(seconds, Kind.SEND)
    assert (refused.value.exit_code, refused.value.reason) == (2, "lifetime")
    assert all(part in str(refused.value) for part in (shown, "when=idle", "1 ms", "14 d"))
    assert "--expires 10m" in refused.value.hint
    assert "expires_s=600" in refused.value.tool_hint


@pytest.mark.parametrize(
    ("kind", "when", "maximum"),
    [
        (Kind.SEND, "now", " 1 d"),
        (Kind.BROADCAST, "idle", " 1 d"),
        (Kind.COORD, "idle", " 14 d"),
        (Kind.ASK, "idle", " 1 h"),
    ],
)
def test_maximum_lifetime_depends_on_the_kind(kind: Kind, when: str, maximum: str) -> None:
    assert lifetime_ms(3_600, kind, when) == 3_600_000
    with pytest.raises(CallError, match="15 d") as refused:
        lifetime_ms(15 * 86_400, kind, when)
    assert str(refused.value).endswith(maximum)


def test_reminder_delay_may_be_zero_but_not_below_a_millisecond() -> None:
    assert (delay_ms(0.0, "--remind"), delay_ms(0.5, "--remind")) == (0, 500)
    with pytest.raises(CallError, match=r"1e-09 s .* 1 ms .* 365 d") as refused:
        delay_ms(1e-9, "--remind")
    assert "--remind 30m" in refused.value.hint
    assert "remind_s=1800" in refused.value.tool_hint


@pytest.mark.parametrize(
    ("tool", "arguments", "hint"),
    [
        ("fleet_send", {"wait_s": -1}, "wait_s .* 0 .* 50,"),
        ("fleet_send", {"wait_s": "nan"}, "wait_s .* 0 .* 50,"),
        ("fleet_send", {"expires_s": "soon"}, "expires_s .* 0,"),
        ("fleet_ask", {"timeout_s": 0}, "timeout_s .* 0 .* 3600,"),
        ("fleet_send", {"when": "soon"}, "when .* idle, now, turn"),
        ("fleet_poll", {"limit": 0}, "from, re, all, wait_s, limit, cursor"),
    ],
)
def test_tool_error_lists_the_valid_values(tool: str, arguments: dict[str, object], hint: str) -> None:
    with pytest.raises(Refusal) as refused:
        find_tool(tool, "").read({"to": "a", "text": "x", **arguments} if tool != "fleet_poll" else arguments)
    assert re.search(hint, refused.value.hint)
    assert next(iter(arguments)) in str(refused.value)


def test_error_distinguishes_short_long_and_invalid_durations(snapshot) -> None:
    lines = []
    for seconds, kind in ((0, Kind.SEND), (1e7, Kind.BROADCAST), (1e7, Kind.COORD), (math.nan, Kind.ASK)):
        with pytest.raises(CallError) as refused:
            lifetime_ms(seconds, kind)
        lines.append(f"{refused.value} | {refused.value.hint} | {refused.value.tool_hint}\n")
    snapshot("invalid_lifetimes", "".join(lines))
