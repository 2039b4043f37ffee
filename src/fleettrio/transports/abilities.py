"""The optional abilities with which the daemon prepares and follows an agent. See also `transports.steering`.

The daemon asks for an ability and never for a class. Such a check is slow, so a loop makes it once.
"""

from collections.abc import Awaitable, Callable
from typing import Protocol, runtime_checkable

from fleettrio.core.model.outage import Outage
from fleettrio.ids import MsgId
from fleettrio.integrations.harnesses.stream_work import StreamWork
from fleettrio.schema.steering import DialogView
from fleettrio.transports.base import Delivery, Transport
from fleettrio.transports.keys import Keyboard
from fleettrio.transports.steering import Observable


@runtime_checkable
class _Wrapper(Protocol):
    @property
    def terminal(self) -> Transport: ...


def unwrap(transport: Transport) -> Transport:
    """Return the transport into the agent's terminal if `transport` wraps one, and otherwise `transport`."""
    return unwrap(transport.terminal) if isinstance(transport, _Wrapper) else transport


@runtime_checkable
class Polled(Protocol):
    """Needs its state checked at this interval even while the agent is idle."""

    @property
    def poll_interval_s(self) -> float: ...


@runtime_checkable
class Diagnosable(Protocol):
    """Can say why the agent is away."""

    @property
    def problem(self) -> str: ...


@runtime_checkable
class Renewable(Protocol):
    """Starts a new conversation by restarting the agent's program."""

    async def end_conversation(self) -> bool: ...


@runtime_checkable
class CommandRunner(Protocol):
    """May be able to run one of the client's own commands without its composer."""

    async def run_command(self, command: str, until_done: Callable[[], Awaitable[object]]) -> bool: ...


@runtime_checkable
class Typable(Keyboard, Protocol):
    """Reads the agent's screen and presses its keys."""

    async def interrupt(self, is_running: Callable[[], bool], *, is_blocked: bool = False) -> None: ...


@runtime_checkable
class Pasting(Transport, Protocol):
    """Presses Enter separately from a paste, so it can submit what the screen already shows."""

    async def finish_paste(self, short_id: str) -> Delivery: ...
    async def first_run_question(self) -> str: ...
    async def answer_first_run(self, *, allow: bool) -> None: ...
    async def is_loading(self) -> bool: ...


@runtime_checkable
class PerMessage(Protocol):
    """Runs a command for each message. The command replies by itself."""

    @property
    def messages(self) -> tuple[MsgId, ...]: ...
    def on_fetched(self, short_id: str) -> None: ...


@runtime_checkable
class Streaming(Protocol):
    """Keeps a program running, and follows its model through its output."""

    work: StreamWork

    def hold(self, why: str) -> None: ...
    def take_briefing(self) -> bool: ...
    def take_response(self) -> bool: ...


@runtime_checkable
class SessionOwner(Transport, Observable, Diagnosable, Protocol):
    """Opens the agent's session and receives its permission requests, as an ACP client does."""

    session: str
    lost_session: str
    outage: Outage | None

    @property
    def about(self) -> str: ...
    def on_outage(self, outage: Outage | None) -> None: ...
    async def current_request(self) -> DialogView | None: ...
    async def decide(self, named: str, *, allow: bool, incomplete: bool = False) -> None: ...
