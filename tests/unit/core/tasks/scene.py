"""A task in its first turn, on two hosts."""

from fleettrio.core.model import actions as do
from fleettrio.core.tasks.auto_reply import PROGRESS_HEADER
from tests.support.core.builders import pair
from tests.support.core.models import Model


class Scene:
    """alpha's operator has given a task to a worker on beta, whose first turn is running."""

    def __init__(self, **worker):
        self.world, self.alpha, self.beta = pair()
        self.replies = []
        record = self.alpha._record
        self.alpha._record = lambda action: (self._note(action), record(action))
        self.worker = Model(self.world, self.beta, "worker", **worker)
        self.task = self.give()

    def _note(self, action):
        if isinstance(action, do.StoreMessage) and action.row.re:
            self.replies.append((action.row.re, action.body))

    def give(self):
        task = self.alpha.send("worker@beta")
        assert self.worker.take().msg_id == task
        return task

    def restart(self):
        self.beta.start()
        self.beta.open()
        self.world.settle()

    @property
    def sent(self):
        return self.alpha.sent(self.task)

    @property
    def answer(self):
        """The task's only reply, without its progress, or None."""
        bodies = [body for re, body in self.replies if re == self.task]
        assert len(bodies) <= 1
        return bodies[0].partition(PROGRESS_HEADER)[0] if bodies else None

    @property
    def waits(self):
        return self.beta.gateway.roster.entities[self.worker.gid].waits
