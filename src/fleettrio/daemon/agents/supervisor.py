"""Supervises one agent's delivery: opens its transport, and restarts delivery with back-off when it fails."""

from collections.abc import Mapping

import trio

from fleettrio.core.model.actions import WatchEntity
from fleettrio.core.model.rows import COMMAND_TRANSPORTS, Entity
from fleettrio.daemon.agents.client_transport import ClientTransport, is_client
from fleettrio.daemon.agents.deliver import run_deliver
from fleettrio.daemon.agents.launch.inheritance import Inheritance
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.runtime.isolation import isolated
from fleettrio.daemon.runtime.warn import tell_operator
from fleettrio.transports.abilities import Streaming
from fleettrio.transports.base import ManagedTransport, Transport
from fleettrio.transports.factory import HeldTransport, NullTransport, open_transport_or_null, transport_key
from fleettrio.transports.text.sanitise import one_line

FIRST_RETRY_S, MAX_RETRY_S = 1.0, 30.0
_MAX_PROBLEM = 600


class AgentTask:
    """Owns one agent's transport and delivery loop, until the agent is detached or its attachment changes."""

    def __init__(self, entity: Entity, executor: Executor, environments: Inheritance, token: str) -> None:
        self._entity = entity
        self._executor = executor
        self._environments = environments
        self._token = token
        self._env: Mapping[str, str] | None = None
        self._hold = ""
        self._transport: Transport | None = None
        self._scope = trio.CancelScope()
        self.finished = trio.Event()

    def is_outdated(self, watch: WatchEntity) -> bool:
        """Whether the agent was detached, or attached again with another target, directory or environment."""
        old, new = self._entity, watch.entity
        if not watch.present or transport_key(old) != transport_key(new):
            return True
        if old.transport in COMMAND_TRANSPORTS and old.cwd != new.cwd:
            return True
        try:
            return self._env is not None and (self._env, self._hold) != self._environments.load_kept(new)
        except OSError:
            return True  # the next task reports it

    def cancel(self) -> None:
        """Stop delivering, and end the program that the transport keeps running, if any."""
        self._scope.cancel()

    async def run(
        self, previous: trio.Event | None, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> None:
        """Deliver until cancelled. `previous` is the `finished` event of the task that this one replaces."""
        task_status.started()
        try:
            # Both tasks would use the same files, so this one would adopt the program that is being ended.
            if previous is not None and self._entity.transport == "stream":
                await previous.wait()
            with self._scope:
                await self._supervise()
        finally:
            if self._scope.cancel_called:
                await self.end_program()
            self.finished.set()

    async def end_program(self) -> None:
        with trio.CancelScope(shield=True), isolated("ending a program", self._entity.name):
            if isinstance(self._transport, ManagedTransport):
                await self._transport.end()

    async def _supervise(self) -> None:
        entity, executor, wait_s = self._entity, self._executor, FIRST_RETRY_S
        while True:
            began = trio.current_time()
            with isolated("delivery", entity.name) as outcome:
                told = self._hold
                self._env, self._hold = self._environments.load_kept(entity)
                self._transport = open_transport_or_null(entity, self._env, self._token, echoes=executor.echoes)
                problem = one_line(self._hold, _MAX_PROBLEM)
                if isinstance(self._transport, Streaming):  # a program that still runs has its variables
                    self._transport.hold(problem)
                elif self._hold:
                    self._transport = HeldTransport(entity.transport, problem)
                if self._hold not in ("", told):
                    await tell_operator(executor, f"{entity.name} cannot be started again: {self._hold}")
                if is_client(entity):
                    self._transport = ClientTransport(entity, self._transport, self._env, executor)
                await run_deliver(entity, self._transport, executor)
            await trio.lowlevel.checkpoint()
            if trio.current_time() - began > MAX_RETRY_S:
                wait_s = FIRST_RETRY_S
            with trio.move_on_after(wait_s):
                with isolated("delivery", entity.name):  # meanwhile, senders learn why their messages wait
                    await run_deliver(entity, NullTransport(entity.transport, outcome.error), executor)
                await trio.sleep_forever()
            wait_s = min(2 * wait_s, MAX_RETRY_S)
