"""What this host's person decides about hosts: a clock is right, a copy is gone, a host is forgotten.

The trust of a running daemon: the fleet file as the disk has it now, effective from the next delivery on.
"""

from __future__ import annotations

from fleettrio import schema
from fleettrio.api.auth.callers import Caller
from fleettrio.api.server.listener import CallError, Connection, Handler
from fleettrio.config.settings import Config
from fleettrio.core.model import events as ev
from fleettrio.core.model import requests as ask
from fleettrio.core.model.events import FromCoordinator, TrustChanged
from fleettrio.errors import FAILED
from fleettrio.identity.host import Identity, load_fleet, load_identity
from fleettrio.ids import HostId
from fleettrio.runtime.executor import Executor
from fleettrio.wire.fleet import Fleet
from fleettrio.wire.signing import Verifier

__all__ = ("HostMethods", "Trust")


class HostMethods:
    def __init__(self, executor: Executor) -> None:
        self._executor = executor

    def methods(self) -> dict[str, Handler]:
        return {
            "accept_clock": self.accept_clock,
            "copy_ended": self.copy_ended,
            "leave_safe": self.leave_safe,
            "forget_host": self.forget_host,
        }

    async def accept_clock(self, _params: schema.Empty, caller: Caller, _connection: Connection) -> schema.Done:
        _require_person(caller, "says that a clock is right")
        await self._executor.handle(ev.ClockAccepted())
        return schema.Done("the clock is taken as it is; deliveries go on")

    async def copy_ended(self, _params: schema.Empty, caller: Caller, _connection: Connection) -> schema.Done:
        _require_person(caller, "says that no other machine uses this host's key")
        if not self._executor.gateway.clone_error:
            return schema.Done("no other machine was seen with this host's key: nothing to do")
        await self._ask(ask.CloneCleared(call := self._executor.calls.new()), call)
        return schema.Done("this host connects to the broker again")

    async def leave_safe(self, _params: schema.Empty, caller: Caller, _connection: Connection) -> schema.Done:
        _require_person(caller, "says that this host is well again")
        if not self._executor.gateway.safe:
            return schema.Done("this host does not run in safe mode: nothing to do")
        self._executor.store.in_hand.leave_safe()
        self._executor.gateway.keep_safe("")
        return schema.Done("this host connects to the broker again")

    async def forget_host(self, params: schema.ForgetHost, caller: Caller, _connection: Connection) -> schema.Done:
        _require_person(caller, "makes this host forget another one")
        host = HostId(params.host)
        await self._ask(ask.ForgetRequested(call := self._executor.calls.new(), host), call)
        return schema.Done(f"{host} and its agents are forgotten here; it is known again when it is heard")

    async def _ask(self, request: ask.Request, call: int) -> None:
        await self._executor.handle(request)
        await self._executor.calls.result(call)


def _require_person(caller: Caller, what: str) -> None:
    if not caller.is_person:
        raise CallError(FAILED, "not-a-person", f"only a person {what}", "run it at a terminal")


class Trust:
    def __init__(self, config: Config, identity: Identity, verifier: Verifier, executor: Executor) -> None:
        self.problem = identity.problem
        """Why other hosts will refuse us, empty when our own fleet file trusts our key."""
        self._config = config
        self._verifier = verifier
        self._executor = executor
        self.coordinator: Verifier | None = None
        """Judges what comes from the coordinator's broker."""

    async def reload(self) -> Fleet:
        """Read the fleet files again. Raises `ConfigError`, and then everything stays as it was.

        Cancelled after the file was read, the new trust holds all the same.
        """
        identity = load_identity(self._config.paths, self._config)
        leads = load_fleet(self._config.paths.of_coordinator) if self.coordinator else None
        self.problem = identity.problem
        self._verifier.set_fleet(identity.fleet)
        if self.coordinator and leads:
            self.coordinator.set_fleet(leads)
            await self._executor.handle(FromCoordinator(TrustChanged(leads)))
        await self._executor.handle(TrustChanged(identity.fleet))
        return identity.fleet
