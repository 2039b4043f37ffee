"""Give models tasks that need a new conversation. Only those that run as streams can start one.

Invariant: such a task is the first message of its conversation. If a conversation with an open task is discarded, that
task ends for a false reason, which `tests.sim.tasks.checker` reports.
"""

from tests.sim.tasks.records import STREAM
from tests.sim.tiers import Tier

FRESH = "fresh"
CASES = ("conversation-renewed", "fresh-task-read")
"""The cases that `tests.sim.coverage` requires."""


class Fresh:
    def __init__(self, stage, models):
        self._stage, self._world = stage, stage.world
        is_enabled = FRESH in stage.world.faults.enabled
        self._models = [model for model in models if is_enabled and model.style == STREAM]
        self._sent = set()

    def schedule(self):
        for model in 3 * self._models:
            self._stage.at_random(self.send, self._world.rng.choice(self._world.hosts).parties[0], model.party, 1_800)

    def accepts(self, party):
        return any(model.party == party for model in self._models)

    async def send(self, sender, to, lifetime_s):
        if message := await self._stage.sender.send_with(sender, to, lifetime_s, FRESH, to=(to.gid,), fresh=True):
            self._sent.add(message.msg_id)
        return message

    def check_expired(self):
        violations = []
        for model in self._models if self._world.tier >= Tier.B else ():
            for task in (task for task in model.attempts if task.row.msg_id in self._sent):
                self._world.faults.fault_counts["fresh-task-read"] += 1
                began_at = max((at for at in model.renewals if at <= task.at), default=0.0)
                is_used = any(began_at < turn.began_at < task.at for turn in model.turns)
                if is_used and not any(began_at < at < task.at for at in model.host.stores_lost_at):
                    violations.append(f"N1 {task.name} was given to a conversation that was not new")
            statuses = self._world.history.statuses
            refused = (one for one in statuses if (one.gid, one.reason) == (model.party.gid, "not-fresh"))
            needless = (
                one.msg_id for one in refused if self._world.tier is Tier.C and not self._may_deadlock(model, one)
            )
            violations += [f"N2 {one} was refused, although its agent waited for no reply" for one in needless]
        return violations

    def _may_deadlock(self, model, status):
        """Return whether the model had sent a request by then, and had not heard its result when the task was sent."""
        messages = self._world.history.messages.values()
        sent_at = next(one.sent_at for one in messages if one.msg_id == status.msg_id)
        requests = (one for one in messages if one.sender == model.party and one.sent_at <= status.at)
        return any(model.heard.get(one.msg_id, status.at) >= sent_at for one in requests)
