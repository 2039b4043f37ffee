"""A model's provider, which has outages, and what the model's client does about them."""

import dataclasses
import functools
import math

from fleettrio.core.model.events import ModelResponded, OutageSeen
from fleettrio.core.model.outage import CREDIT, LOGIN, OVERLOADED, USAGE_LIMIT, Outage
from tests.sim.tasks.records import ERROR
from tests.sim.world import START

ENDS_TURN, RESUMES, RETRIES = "ends-the-turn", "resumes", "retries"
"""What a client does at an error: nothing more, continue by itself after the reset, or try again within the turn."""
KINDS = (
    *((USAGE_LIMIT, True, manner) for manner in (ENDS_TURN, RESUMES, RESUMES, RETRIES)),
    (USAGE_LIMIT, False, ENDS_TURN),
    (OVERLOADED, False, ENDS_TURN),
    (OVERLOADED, False, RETRIES),
    (LOGIN, False, ENDS_TURN),
    (LOGIN, False, ENDS_TURN),
    (CREDIT, False, ENDS_TURN),
)
"""Each has a reason, whether the provider names the reset time, and the client's manner."""
RETRY_S = 2.0


@dataclasses.dataclass(eq=False)
class Episode:
    """A period in which the provider refuses every request."""

    reason: str
    names_reset: bool
    manner: str
    ends_at: float

    @property
    def outage(self):
        until = START + math.ceil(1000 * self.ends_at) if self.names_reset else 0
        return Outage(self.reason, f"the provider says {self.reason}", until, resumes=self.manner == RESUMES)


class Provider:
    def __init__(self, model, world):
        self._model, self._world, self._counts = model, world, world.faults.fault_counts
        self.episode = None
        self.responses = []
        """When the model responded, or its client began to continue by itself."""
        self._refused = []
        """The turns that have met an outage since the model last responded."""

    def begin_outage(self, seconds):
        if not self._is_down:
            self.episode = Episode(*self._world.rng.choice(KINDS), self._world.now + seconds)

    @property
    def _is_down(self):
        return self.episode is not None and self._world.now < self.episode.ends_at

    def request(self, turn):
        """Call the model. Return None if it responds, and otherwise the time until the client's next try."""
        model, world, episode = self._model, self._world, self.episode
        if not self._is_down:
            self.responses.append(world.now)
            if self._refused and world.rng.random() < 0.7:  # not every client shows this before the turn ends
                model.client.report_event(ModelResponded(model.party.gid))
            self._refused = []
            return None
        self._refused.append(turn)
        self._counts[f"outage-{episode.reason}"] += 1
        self._counts[f"outage-{episode.manner}"] += 1
        if episode.manner == RETRIES:
            model.client.report_event(OutageSeen(model.party.gid, episode.outage))
            return episode.ends_at - world.now + 0.01 if episode.names_reset else RETRY_S
        turn.outage = episode.outage
        model.end(ERROR)
        if episode.manner == RESUMES:
            seconds = episode.ends_at - world.now + world.rng.choice((0.5, 3.0, 8.0))
            world.after(seconds, functools.partial(self._resume, turn))
        return math.inf

    async def _resume(self, turn):
        """Continue the latest work that was refused, unless anything has happened since `turn`."""
        model = self._model
        if model.turns[-1] is not turn or model.client.is_receiving or model.restarted_at >= turn.ended_at:
            return
        self.responses.append(self._world.now)
        last = max((index for index, one in enumerate(self._refused) if one.tasks or one.is_typed), default=0)
        earlier, later = self._refused[:last], self._refused[last:]
        is_unclear = model.client.lost_report(self._refused[0].began_at, self._world.now)
        concerns = [task for one in (*later, *(earlier if is_unclear else ())) for task in one.related]
        model.resume_by_itself([] if later[0].is_typed else later[0].tasks, concerns)
