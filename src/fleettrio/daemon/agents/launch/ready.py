"""Readiness checks for a newly started agent, selected by the profile's `ready` key.

| `ready` | The agent can accept a message when |
|---|---|
| `hook` | its state is known, from its own report or from its screen, or a known client has stopped at a question |
| `quiet` | its screen is not blank and has not changed for `quiet_s` |
| `pattern` | its screen matches a regular expression |
| `port` | it listens on a local port |

A program that has exited is never ready, whatever its screen shows.
"""

import re
from collections.abc import Awaitable, Callable

import trio

from fleettrio.config.profiles import Profile
from fleettrio.daemon.agents.launch.errors import LaunchError
from fleettrio.integrations.harnesses import HARNESSES
from fleettrio.panes.terminal import Screen

POLL_S = 0.1
QUESTION_S = 10.0
"""A client whose unknown screen stays the same for this long is waiting for its user, as at a login."""


async def until_ready(
    profile: Profile, snapshot: Callable[[], Awaitable[Screen | None]], has_state: Callable[[], Awaitable[bool]]
) -> None:
    """Wait until the agent passes its profile's readiness check.

    `snapshot` returns the agent's screen, or None once its pane is gone. Raises `LaunchError` if the agent exits or is
    not ready within the profile's time limit. Cancellation has no side effects.
    """
    check = _ReadinessCheck(profile, has_state)
    with trio.move_on_after(profile.limit_s):
        while True:
            screen = await snapshot()
            if screen is None or screen.facts.dead:
                raise LaunchError("died", "the agent exited before it was ready")
            if await check.passes(screen):
                return
            await trio.sleep(POLL_S)
    raise LaunchError("limit", f"the agent was not ready within {profile.limit_s:g} s: {check.failure}")


class _ReadinessCheck:
    def __init__(self, profile: Profile, has_state: Callable[[], Awaitable[bool]]) -> None:
        self._profile = profile
        self._has_state = has_state
        self._pattern = re.compile(profile.pattern, re.MULTILINE)
        self._lines: tuple[str, ...] = ()
        self._since = trio.current_time()

    @property
    def failure(self) -> str:
        match self._profile.ready:
            case "quiet":
                return f"its screen was blank or never stayed unchanged for {self._profile.quiet_s:g} s"
            case "pattern":
                return f"{self._profile.pattern!r} did not appear on its screen"
            case "port":
                return f"nothing was listening on port {self._profile.port}"
        return "its state could not be determined"

    async def passes(self, screen: Screen) -> bool:
        match self._profile.ready:
            case "quiet":
                return self._is_quiet(screen, self._profile.quiet_s)
            case "pattern":
                return self._pattern.search("\n".join(screen.lines)) is not None
            case "port":
                return await is_listening(self._profile.port)
        is_asking = self._is_quiet(screen, QUESTION_S) and self._profile.harness in HARNESSES
        return await self._has_state() or is_asking

    def _is_quiet(self, screen: Screen, quiet_s: float) -> bool:
        now = trio.current_time()
        if screen.lines != self._lines or not any(line.strip() for line in screen.lines):
            self._lines, self._since = screen.lines, now
        return now - self._since >= quiet_s


async def is_listening(port: int) -> bool:
    """Return whether a local program accepts connections on `port`."""
    for host in ("127.0.0.1", "::1"):
        try:
            with trio.fail_after(1):
                await (await trio.open_tcp_stream(host, port)).aclose()
        except OSError, trio.TooSlowError:
            continue
        return True
    return False
