"""Send the replies that agents saved while the daemon was down or its store failed (`integrations.reply_spool`).

1. A reply is sent as the agent whose worker token signed it, through the ordinary `reply` method.
2. Its file is deleted once it is stored. If it is refused, the file is kept and the operator is told.
"""

import contextlib
import os
from pathlib import Path

import msgspec
import trio

from fleettrio import schema
from fleettrio._util.answers import MAX_BODY_BYTES
from fleettrio._util.files import read_regular
from fleettrio._util.observe import failpoint, get_logger
from fleettrio.core.model.rows import Answer, Entity
from fleettrio.daemon.methods.messages.send import SendMethods
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.runtime.isolation import isolated
from fleettrio.daemon.runtime.warn import tell_operator
from fleettrio.daemon.socket.auth.callers import Caller
from fleettrio.daemon.socket.service import Connection
from fleettrio.daemon.views.lookup import Lookup
from fleettrio.daemon.views.messages import Viewer
from fleettrio.errors import FleetTrioError, StoreError
from fleettrio.identity.private_files import make_private_folder
from fleettrio.integrations.reply_spool import AGENTS, FILE_NAME, read_reply, signer_of
from fleettrio.transports.worker_token import worker_token

SEND_S = 3.0
"""How long one attempt waits for the broker's confirm."""
_MAX_FILE_BYTES = 2 * MAX_BODY_BYTES

log = get_logger("replies")


class SpooledReplies:
    """Collects the replies in `folder`. `secret` is the operator's token, from which the workers' tokens derive."""

    def __init__(self, executor: Executor, folder: Path, secret: str) -> None:
        self._executor = executor
        self._folder = folder
        self._secret = secret
        self._lookup = Lookup(executor)
        self._sending = SendMethods(executor, self._lookup, Viewer(executor, self._lookup))
        self._lock = trio.Lock()
        self._finished: set[str] = set()
        """The files that were handled but could not be removed."""

    def expect(self, entity: Entity) -> None:
        """Let an agent spool its replies, if it has a worker token."""
        try:
            for signer in self._tokens(entity):
                make_private_folder(self._folder)
                make_private_folder(self._folder / AGENTS)
                (self._folder / AGENTS / signer).touch(0o600)
        except (OSError, FleetTrioError) as error:
            log.warning("cannot write the reply spool", reason=str(error))

    async def start(self) -> None:
        """Forget the agents that no longer exist, and send what was saved while no daemon ran."""
        with contextlib.suppress(OSError):
            for signer in set(os.listdir(self._folder / AGENTS)) - self._signers().keys():
                (self._folder / AGENTS / signer).unlink()
        await self.send()

    async def send(self) -> bool:
        """Send the saved replies, oldest first. Return False if one cannot be sent yet."""
        while self._oldest():
            async with self._lock:
                if (name := self._oldest()) and not await self._handle(name):
                    return False
        return True

    def _oldest(self) -> str:
        try:
            names = os.listdir(self._folder)
        except OSError:
            return ""
        return min((name for name in names if FILE_NAME.fullmatch(name) and name not in self._finished), default="")

    def _tokens(self, entity: Entity) -> dict[str, str]:
        is_started = self._executor.gateway.spawns.active_row(entity.gid) is not None
        gids = self._executor.store.former_gids.all_of(entity.gid)
        tokens = (worker_token(self._secret, entity, started=is_started, gid=gid) for gid in gids)
        return {signer_of(token): token for token in tokens if token}

    def _signers(self) -> dict[str, tuple[Entity, str]]:
        entities = self._executor.gateway.roster.entities.values()
        return {signer: (entity, token) for entity in entities for signer, token in self._tokens(entity).items()}

    async def _handle(self, name: str) -> bool:
        path, problem = self._folder / name, ""
        with isolated("spooled reply") as outcome:
            try:
                with trio.fail_after(SEND_S):
                    await self._send_file(path)
            except trio.TooSlowError, StoreError:
                return False
            except (FleetTrioError, OSError, ValueError, msgspec.DecodeError) as error:
                if self._executor.gateway.store_error or getattr(error, "reason", "") == "store":
                    return False
                problem = str(error)
        failpoint("T3-reply-sent")
        problem, kept = problem or outcome.error, path.with_name(f"{name}.refused")
        try:
            os.replace(path, kept) if problem else os.unlink(path)
        except OSError:
            self._finished.add(name)
        if problem:
            await tell_operator(self._executor, f"the saved reply in {kept} was not sent: {problem}")
        return True

    async def _send_file(self, path: Path) -> None:
        entity, token = self._signers().get(path.suffix[1:], (None, ""))
        reply, body = read_reply(read_regular(path, _MAX_FILE_BYTES), token)
        assert entity is not None
        if reply.may_be_sent and (await self._lookup.to_reply(reply.re, entity.gid)).answer is Answer.REPLIED:
            return
        caller = Caller(entity.gid, entity.name, rule="token")
        await self._sending.reply(
            schema.Reply(re=reply.re, body=body, key=reply.key, failed=reply.failed), caller, Connection(pid=0, uid=-1)
        )
