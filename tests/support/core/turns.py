"""Start an agent's turn and report its status."""

from fleettrio.core.model import events as ev
from fleettrio.ids import MsgId
from tests.support.core.builders import Host, World


def start_task(world: World, alpha: Host, beta: Host, **fields: object) -> MsgId:
    """Deliver a task from the lead and observe the worker working on it."""
    task = alpha.send("worker@beta", sender="lead", **fields)  # type: ignore[arg-type]
    world.settle()
    beta.inject(task, "worker")
    observe(beta, "working")
    world.settle()
    return task


def observe(host: Host, status: str, *, looked: bool = True, name: str = "worker") -> None:
    host.last = host.run(ev.AgentSeen(host.gid(name), status, looked))
