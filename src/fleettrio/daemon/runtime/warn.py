"""Tell the operator of a problem that arose while no command was waiting for the result."""

from fleettrio._util.observe import get_logger
from fleettrio.core.model.calls import NO_CALL
from fleettrio.core.model.requests import SendRequested
from fleettrio.daemon.runtime.executor import Executor

log = get_logger("operator")


async def tell_operator(executor: Executor, text: str) -> None:
    """Put a warning in the operator's inbox, which also causes a notification."""
    log.warning("operator warned", text=text)
    human, wall = executor.gateway.settings.me.human, executor.clock.now().wall
    request = SendRequested(
        call=NO_CALL,
        sender=human,
        to=(executor.gateway.roster.entities[human].name,),
        body=text.encode(errors="replace"),
        msg_ids=executor.new_msg_ids(1, wall),
        trace_id=executor.new_trace_id(),
        intent="warning",
        wants_reply=False,
    )
    await executor.handle(request)
