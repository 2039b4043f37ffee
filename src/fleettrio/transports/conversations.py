"""Start a new conversation in a client's terminal, and judge what an agent's conversation holds when it is attached."""

import re

from fleettrio.core.model.rows import Conversation, Entity
from fleettrio.errors import ConfigError
from fleettrio.integrations.harnesses import HARNESSES, integration_of
from fleettrio.transports.abilities import Pasting, Typable
from fleettrio.transports.base import AgentState, NotReady
from fleettrio.transports.factory import WITHOUT_TERMINAL
from fleettrio.transports.harness import Harness, load_harness, not_ready
from fleettrio.transports.keys import View

_USED = (Conversation.FLEET, Conversation.TYPED)


def can_clear(transport: str, harness: str) -> bool:
    """Return whether an agent is in a terminal, and its client has hooks and a command for a new conversation."""
    try:
        return transport not in WITHOUT_TERMINAL and harness in HARNESSES and bool(load_harness(harness).new_command)
    except ConfigError:
        return False


def may_renew(entity: Entity) -> bool:
    """Return whether an agent takes fresh tasks, or will once its hooks have run."""
    return bool(entity.renewal) or can_clear(entity.transport, entity.harness)


def at_spawn(transport: str, harness: str) -> Conversation:
    if transport == "stream":
        return Conversation.EMPTY
    return Conversation.UNKNOWN if can_clear(transport, harness) else Conversation.UNTRACKED


def at_attach(entity: Entity, known: Entity | None, *, has_hooks: bool) -> Conversation:
    """Return the state of a new attachment's conversation. `known` is the previous attachment."""
    is_stream = entity.transport == "stream"
    if _resumes(entity.target) if is_stream else not can_clear(entity.transport, entity.harness):
        return Conversation.UNTRACKED
    if known and entity.session == known.session != "" and known.conversation in _USED:
        return known.conversation
    if not is_stream:
        return Conversation.UNKNOWN if has_hooks else Conversation.UNTRACKED
    if entity.session:  # an ACP agent of an earlier release has received only messages
        is_own = known is not None and (known.transport, known.session) == ("stream", entity.session)
        return Conversation.FLEET if is_own else Conversation.UNKNOWN
    return Conversation.EMPTY if known is None or known.is_detached else Conversation.FLEET


def _resumes(command: str) -> bool:
    """Return whether a command line names a client and then a session, which each restart would continue."""
    words = re.split(r"""[\s'"=/]+""", command)
    return any(
        word in integration_of(name).resume.selectors
        for name in HARNESSES
        if name in words
        for word in words[words.index(name) :]
    )


def shows_new(view: View, harness: Harness) -> bool:
    """Return whether the screen is that of an idle client whose conversation has had no prompt."""
    is_idle = view.state is AgentState.IDLE and view.draft == ""
    return is_idle and harness.new_screen is not None and harness.new_screen.search(view.text.rstrip()) is not None


async def type_new_command(terminal: Typable, harness: Harness) -> NotReady | None:
    """Submit the harness's `new_command`, or say why not. A daemon that crashed may have left it in the composer."""
    view, command = await terminal.view(), harness.new_command
    if view.obstacle:
        return NotReady(AgentState.UNKNOWN, view.obstacle)
    is_pasted = re.fullmatch(rf"{command}(?: \[\w+\])?", view.draft or "")  # a client may add a hint
    if is_pasted and view.state is AgentState.IDLE and isinstance(terminal, Pasting):
        await terminal.finish_paste(command)
    elif why := not_ready(view.state, view.draft, "idle"):
        return why
    else:
        await terminal.send_command(command)
    return None
