"""Pause and resume agents."""

from fleettrio.core.model import actions as do
from fleettrio.core.model.requests import PauseRequested
from fleettrio.ids import HostId, MsgId
from tests.support.core.builders import TRACE, Host


def set_paused(
    host: Host, target: str, at: str = "", *, on: bool = True, sender: str = "human"
) -> tuple[MsgId, list[do.Action]]:
    """Pause or resume `target` on the host named `at`, by default `host` itself."""
    request = PauseRequested(
        call=host.call(),
        sender=host.gid(sender),
        host=HostId(at or host.name),
        target=target,
        on=on,
        msg_id=host.new_id(),
        trace_id=TRACE,
    )
    return request.msg_id, host.run(request)
