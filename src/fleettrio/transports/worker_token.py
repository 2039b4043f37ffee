"""Tokens that authenticate the processes of command agents and spawned agents.

A command agent has no terminal to identify it, and the token printed by `attach` went to its caller. A spawned
agent has no user to give it a token. The daemon therefore derives one from the operator's token and the agent's gid,
and passes it in the environment. Nothing is stored, and the token stays valid across daemon restarts.

The token is valid only while the agent is a command or spawned agent on this host: not after `detach --forget` or
`stop`, nor after the agent is attached somewhere else. A process that was started before its host joined a fleet holds
the token of a former gid, which stays valid too.
"""

import hashlib
import hmac

from fleettrio.core.model.rows import COMMAND_TRANSPORTS, Entity


def worker_token(secret: str, entity: Entity, *, started: bool = False, gid: str = "") -> str:
    """Derive an agent's token (64 hexadecimal digits) from `secret`, the operator's token.

    Returns "" if there is no secret, or if the agent is neither a command nor `started` by this host. `gid` selects
    one of the agent's former gids.
    """
    if not secret or (entity.transport not in COMMAND_TRANSPORTS and not started):
        return ""
    return hmac.new(secret.encode(), b"fleettrio worker " + (gid or entity.gid).encode(), hashlib.sha256).hexdigest()
