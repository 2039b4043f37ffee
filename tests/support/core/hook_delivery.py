"""A fake agent that fetches its messages through hooks, wake-up calls and polls."""

from fleettrio.core.model import actions as do
from fleettrio.core.model import requests as ask
from fleettrio.core.model.calls import Offered
from fleettrio.core.model.events import HookDeliveryObserved
from fleettrio.core.model.requests import HookDeliveryRequested
from fleettrio.ids import MsgId
from tests.support.core.builders import Host

ALL = frozenset({"idle", "turn", "now"})


class HookClient:
    """Makes the calls of one agent. `last` holds the actions caused by the latest call."""

    def __init__(self, host: Host, name: str = "worker") -> None:
        self.host, self.name = host, name
        self.last: list[do.Action] = []
        self._hooks: list[int] = []

    def hook(
        self,
        *,
        via: str = "hook",
        whens: frozenset[str] = ALL,
        max_chars: int = 9_000,
        max_messages: int = 20,
        wait: bool = False,
        session: str = "h",
        ends_turn: bool = False,
    ) -> int:
        """Request messages from a hook and return the call id."""
        call, gid = self.host.call(), self.host.gid(self.name)
        self._hooks.append(call)
        self.last = self.host.run(
            HookDeliveryRequested(
                call=call,
                session=session,
                gid=gid,
                whens=whens,
                max_chars=max_chars,
                max_messages=max_messages,
                via=via,
                wait=wait,
                ends_turn=ends_turn,
            )
        )
        return call

    def rewake(self) -> int:
        """Start a call that waits to wake the agent, and return its id."""
        return self.hook(via="rewake", wait=True, session="r")

    def received(self, call: int) -> list[MsgId] | None:
        """Return the ids of the messages that a call received, or None if it is still waiting."""
        result = self.host.results.get(call)
        assert result is None or isinstance(result, Offered)
        return None if result is None else [msg_id for msg_id, _ in result.keys]

    def fetch(self, **options: object) -> list[MsgId] | None:
        """Run a hook and return the ids of the messages that it received immediately."""
        return self.received(self.hook(**options))  # type: ignore[arg-type]

    def poll(self, session: str = "p", *, wait: bool = False) -> int:
        """Poll for messages and return the call id."""
        call = self.host.call()
        self.last = self.host.run(ask.PullRequested(call, session, self.host.gid(self.name), 50, wait))
        return call

    def confirm(self, *ids: MsgId) -> list[do.Action]:
        """Report that the harness received these messages, by default all that the hooks fetched."""
        shown = ids or tuple(msg_id for call in self._hooks for msg_id in self.received(call) or ())
        return self.host.run(HookDeliveryObserved(self.host.gid(self.name), shown))

    def end_call(self, call: int | None, session: str = "p", *, gone: bool = False) -> list[do.Action]:
        """Report that a call was cancelled or its client disconnected."""
        return self.host.run(ask.CallEnded(call, session, gone))
