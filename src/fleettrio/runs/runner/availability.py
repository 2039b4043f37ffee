"""Which of a run's agents can take a task. A new runner learns this again. Threads share it."""

import time
from collections import Counter
from collections.abc import Collection, Mapping
from typing import NamedTuple

from fleettrio.runs.model.states import OUTAGES

FIRST_REST_S = 15.0
MAX_REST_S = 900.0
_MAX_PAUSE_S = 45.0
"""The longest rest of the last usable profile, so that a run whose tasks all fail still ends."""
_FAILURES_IN_A_ROW = 3


class Obstacle(NamedTuple):
    """Why an agent makes no progress."""

    reason: str
    detail: str = ""
    until: float = 0.0
    """When to try again, in Unix seconds."""


class Availability:
    """A profile *rests* after an outage, since its agents share a login, and after several failures in a row."""

    def __init__(self, profiles: dict[str, str], team: Collection[str] = ()) -> None:
        self._profiles = profiles
        """By agent."""
        self.team = set(profiles.values()).intersection(team or profiles.values())
        """The profiles that do not only verify."""
        self._rests: dict[str, Obstacle] = {}
        self._holds: dict[str, Obstacle | None] = {}
        self._failures = Counter[str]()
        self._is_idle = dict.fromkeys(profiles, False)
        self._obstacles: dict[str, Obstacle | None] = dict.fromkeys(profiles)

    def report(self, agent: str, obstacle: Obstacle | None = None, *, is_idle: bool = False) -> None:
        """Record that an agent works, has no task, or cannot continue its task."""
        self._obstacles[agent] = obstacle
        self._is_idle[agent] = is_idle

    def ended(self, profile: str, outcome: Obstacle, *, has_failed: bool) -> None:
        """Record how an attempt ended."""
        is_outage = outcome.reason in OUTAGES
        count = self._failures[profile] + 1 if is_outage or has_failed else 0
        self._failures[profile] = count
        if outcome.reason == "agent-start" and not self.has_other(profile):
            rest_s = min(FIRST_REST_S * count, _MAX_PAUSE_S)
        elif is_outage or (count >= _FAILURES_IN_A_ROW and self.has_other(profile)):
            rest_s = min(FIRST_REST_S * 2 ** min(count - 1, 16), MAX_REST_S)
        elif count >= _FAILURES_IN_A_ROW and outcome.reason in ("setup-error", "error"):  # as without a network
            rest_s = min(2 ** (count - _FAILURES_IN_A_ROW), _MAX_PAUSE_S)
        else:
            return
        self._rests[profile] = outcome._replace(until=max(outcome.until, time.time() + rest_s))

    def hold(self, profile: str, reserve: Obstacle | None) -> None:
        """Record whether only the user's reserve is left of a profile's quota."""
        self._holds[profile] = reserve

    def is_usable(self, profile: str) -> bool:
        return profile in self._usable()

    def has_other(self, profile: str) -> bool:
        """Return whether another profile is usable."""
        return bool(self._usable() & self.team - {profile})

    def suits(self, profile: str, failed: Collection[str], costs: Mapping[str, int]) -> bool:
        """Return whether a profile should take a task, which prefers one that has not `failed` it, and then `costs`."""
        ranks = {each: (each in failed, costs.get(each, 0)) for each in self._usable().intersection(costs or self.team)}
        return profile in ranks and ranks[profile] == min(ranks.values())

    def has_free_agent(self) -> bool:
        usable = self._usable() & self.team
        return any(self._is_idle[agent] and profile in usable for agent, profile in self._profiles.items())

    def stall(self) -> Obstacle | None:
        """If no agent is working, return an obstacle that has no known end, or else the one that ends first."""
        if not all(self._is_idle[agent] or self._obstacles[agent] for agent in self._profiles):
            return None
        obstacles = filter(None, (*self._obstacles.values(), *map(self._rest, self._profiles.values())))
        return min(obstacles, key=lambda each: each.until, default=None)

    def _rest(self, profile: str) -> Obstacle | None:
        rest = self._holds.get(profile) or self._rests.get(profile)
        return rest if rest and time.time() < rest.until else None

    def _usable(self) -> set[str]:
        unhindered = {self._profiles[agent] for agent, obstacle in self._obstacles.items() if not obstacle}
        out = {self._profiles[agent] for agent, each in self._obstacles.items() if each and each.reason in OUTAGES}
        return {profile for profile in unhindered - out if not self._rest(profile)}
