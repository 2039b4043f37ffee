"""Operator actions that clear a host's fault states and forget peers."""

from fleettrio import schema
from fleettrio.core.model import events as ev
from fleettrio.core.model import requests as ask
from fleettrio.daemon.runtime.calls import NEW_CALL
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.socket.auth.callers import Caller
from fleettrio.daemon.socket.permissions import operator_only
from fleettrio.daemon.socket.service import Connection, Handler
from fleettrio.ids import HostId


class HostMethods:
    """Handlers for `doctor --fix` and for forgetting a host."""

    def __init__(self, executor: Executor) -> None:
        self._executor = executor

    def methods(self) -> dict[str, Handler]:
        return {
            "accept_clock": operator_only(self.accept_clock, "accept a clock change"),
            "copy_ended": operator_only(self.copy_ended, "clear a clone alert"),
            "leave_safe": operator_only(self.leave_safe, "turn off safe mode"),
            "forget_host": operator_only(self.forget_host, "forget a host"),
        }

    async def accept_clock(self, _params: schema.Empty, _caller: Caller, _connection: Connection) -> schema.Done:
        await self._executor.handle(ev.ClockAccepted())
        return schema.Done("accepted the current clock; delivery has resumed")

    async def copy_ended(self, _params: schema.Empty, _caller: Caller, _connection: Connection) -> schema.Done:
        if not self._executor.gateway.clone_error:
            return schema.Done("no clone of this host was detected: nothing to do")
        await self._executor.request(ask.CloneCleared(NEW_CALL))
        return schema.Done("reconnecting to the broker")

    async def leave_safe(self, _params: schema.Empty, _caller: Caller, _connection: Connection) -> schema.Done:
        if not self._executor.gateway.safe_mode_reason:
            return schema.Done("this host is not in safe mode: nothing to do")
        self._executor.store.crash_guard.leave_safe_mode()
        self._executor.gateway.set_safe_mode("")
        return schema.Done("reconnecting to the broker")

    async def forget_host(self, params: schema.ForgetHost, _caller: Caller, _connection: Connection) -> schema.Done:
        host = HostId(params.host)
        await self._executor.request(ask.ForgetRequested(NEW_CALL, host))
        return schema.Done(f"forgot {host}, its agents and whether it can decrypt; it reappears when it is next seen")
