"""Senders erase messages at any point of their way.

Invariants: every host confirms once faults have stopped, and a host that has confirmed never has the text again.
An erased message is exempt from the checks of its outcome.
"""

import functools

from fleettrio.core.erasure import EraseRequested, Scrubbed
from fleettrio.core.model.requests import CancelRequested
from fleettrio.daemon.store.queries import ERASED_BODY
from fleettrio.errors import StoreError
from tests.sim.feature import Feature
from tests.sim.messages import Messages
from tests.sim.run import run_features
from tests.sim.world import World

POLL_S = 1.0


def run_erasures(seed):
    return run_features(World(seed, has_files=False), (Erasing, Messages))


class Erasing(Feature):
    name = "erasing"
    excluded_faults = frozenset({"cloned-state"})  # only one of the two machines would get the request

    def __init__(self, stage):
        super().__init__(stage)
        self._erased, self._violations, self._is_over = [], set(), False

    def schedule(self):
        self.world.after(POLL_S, self._poll)
        for _ in range(8):
            self.stage.at_random(self._erase)

    async def _erase(self):
        recent = [message for message in self.world.history.messages.values() if message.kind == "SEND"][-3:]
        message = self.world.rng.choice(recent) if recent else None
        if message is None or (process := self.stage.hosts[message.sender.host].process) is None:
            return

        async def step():
            if row := await process.store.sent(message.msg_id, message.row_gid):
                self.world.history.exempt[message.key] = "erased"
                await process.executor.handle(CancelRequested(process.calls.new(), row))
                self._erased.append(message)
                await process.executor.handle(EraseRequested(process.calls.new(), (row,)))

        await process.enter(step)

    async def _poll(self):
        if not self._is_over:
            self.world.after(POLL_S, self._poll)
        for host in self.world.hosts:
            if host.process:
                await host.process.enter(functools.partial(self._scrub, host.name, host.process))
        self._check_confirmed()

    async def _scrub(self, name, process):
        erasures = process.executor.gateway.erasures
        due = erasures.unscrubbed()
        try:
            await process.store.scrub([*erasures.records.values()], name)
        except StoreError:
            return
        for erasure in due:
            await process.executor.handle(Scrubbed(erasure.name))

    def _erasures(self):
        for message in self._erased:
            process = self.stage.hosts[message.sender.host].process
            records = process.executor.gateway.erasures.records if process else {}
            if erasure := records.get((message.msg_id, message.sender.host)):
                yield message, erasure

    def _check_confirmed(self):
        for message, erasure in self._erasures():
            for name in (*erasure.confirmed, *[erasure.origin] * erasure.is_scrubbed):
                self.world.faults.fault_counts["erasure-confirmed"] |= name != erasure.origin
                query = "SELECT 1 FROM bus WHERE msg_id = ? AND body <> ?"
                if self.stage.hosts[name].disk.execute(query, (message.msg_id, ERASED_BODY)).fetchall():
                    self._violations.add(f"erase: {name} confirmed {message.name}, but has its text")

    def check_expired(self):
        self._check_confirmed()
        unconfirmed = [message for message, erasure in self._erasures() if erasure.waiting or not erasure.is_scrubbed]
        return [*sorted(self._violations), *(f"erase: {message.name} was never confirmed" for message in unconfirmed)]

    async def check_settled(self):
        self._is_over = True
        return []

    def touches(self, message):
        return message in self._erased
