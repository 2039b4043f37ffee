"""The `attach`, `detach` and `token` methods.

An agent is identified by its name on its host: reattaching under a name restores its gid, salt and inbox.
`methods.agents.names` decides who may use a name, and `socket.permissions` decides who may attach.
"""

import secrets
import shlex
from collections.abc import Mapping

import msgspec
import trio

from fleettrio import schema
from fleettrio._util.processes import is_running
from fleettrio.core.fleet.roster import UnknownRecipient
from fleettrio.core.model.delegates import PROTECTED
from fleettrio.core.model.requests import AttachRequested, DetachRequested
from fleettrio.core.model.rows import NOT_FRESH, Entity
from fleettrio.core.model.topology import ALL_GROUP
from fleettrio.daemon.agents.drift import announce_worktree
from fleettrio.daemon.methods.agents.names import Location, NamePolicy
from fleettrio.daemon.methods.agents.panes import PaneAgent, check_free, inspect_herdr_terminal, inspect_tmux_pane
from fleettrio.daemon.runtime.calls import NEW_CALL
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.socket import permissions
from fleettrio.daemon.socket.auth.callers import Caller, TokenUse, hash_token
from fleettrio.daemon.socket.jsonrpc import CallError
from fleettrio.daemon.socket.permissions import operator_only
from fleettrio.daemon.socket.service import Connection, Handler
from fleettrio.errors import FAILED, USAGE
from fleettrio.ids import Gid
from fleettrio.integrations.acp.command import ACP, AcpCommand
from fleettrio.panes.processes import Process, process_of
from fleettrio.transports.base import NotReady
from fleettrio.transports.conversations import at_attach, may_renew
from fleettrio.transports.environments import Environments
from fleettrio.transports.factory import BUILT_IN, BY_NAME, open_transport
from fleettrio.transports.harness import load_harness
from fleettrio.transports.process import find_program
from fleettrio.wire.gids import RESERVED_NAMES, derive_gid, is_name

_MAX_ROLE = 64


class AttachMethods:
    """Handlers for registering and unregistering local agents."""

    def __init__(self, executor: Executor, uses: TokenUse, environments: Environments) -> None:
        self._environments = environments
        self._executor = executor
        self._gateway = executor.gateway
        self._names = NamePolicy(executor.gateway, uses)
        self._name_lock = trio.Lock()

    def methods(self) -> dict[str, Handler]:
        return {
            "attach": self.attach,
            # An agent that detached itself from its terminal would be mistaken for the operator.
            "detach": operator_only(self.detach, "detach an agent", lambda caller: caller.hint),
            "token": operator_only(self.token, "create tokens"),
        }

    async def attach(self, params: schema.Attach, caller: Caller, connection: Connection) -> schema.Attached:
        permissions.check_caller(params, caller, connection)
        if not caller.is_operator:  # PATH decides which programs the daemon runs
            params.env = b""
        async with self._name_lock:  # concurrent requests must not be given the same name
            return await self._attach(params, caller, connection)

    async def _attach(self, params: schema.Attach, caller: Caller, connection: Connection) -> schema.Attached:
        if params.takes not in ("", "push", "pull"):
            raise CallError(USAGE, "usage", f"--takes {params.takes!r} is neither push nor pull")
        location = await self._locate(params, caller, connection)
        params.harness = params.harness or location.harness
        name = params.name or await self._names.default_name(params)
        if not is_name(name):
            text = f"invalid agent name {name!r}: use at most 32 of a-z, 0-9 and -, and avoid the reserved names"
            raise CallError(USAGE, "bad-name", text, f"reserved: {', '.join(sorted(RESERVED_NAMES))}")
        for group in params.groups or ():
            if group != ALL_GROUP and not is_name(group):
                text = f"invalid group name {group!r}"
                raise CallError(USAGE, "bad-group", text, "use at most 32 of a-z, 0-9 and -")
        if len(params.role) > _MAX_ROLE or not params.role.isprintable():
            raise CallError(USAGE, "bad-role", f"a role is at most {_MAX_ROLE} printable characters", "--role lead")
        existing = self._gateway.roster.by_name(name)
        if existing is not None:
            await self._names.check(existing, params, caller, location)
        check_free(location, name, self._gateway.roster.entities.values())
        token = secrets.token_hex(32)
        entity = _with_conversation(self._entity(name, existing, params, location, token), existing, params)
        self._environments.save(entity.gid, params.env or b"")
        await self._register(entity, existing)
        await announce_worktree(entity.gid, self._executor)
        host = self._gateway.settings.me.host
        return schema.Attached(entity.gid, name, host, token, existing is None, location.description, params.harness)

    async def detach(self, params: schema.Detach, _caller: Caller, connection: Connection) -> schema.Done:
        entity = self._named(params.name)
        if entity.gid == self._gateway.settings.me.human:
            raise CallError(USAGE, "bad-name", "the operator cannot be detached")
        self._protect_delegate(entity)
        is_spawned = self._gateway.spawns.active_row(entity.gid) is not None
        if entity.status in ("starting", "stopping") or (params.forget and is_spawned):
            text = f"{entity.name} was spawned by this host and must be stopped instead of detached"
            hint, tool_hint = f"fleettrio stop {entity.name}", f"fleet_stop with target {entity.name}"
            raise CallError(FAILED, "spawned", text, hint, tool_hint)
        waiting = self._gateway.ledger.queue(entity.gid).count
        await self._executor.request(DetachRequested(NEW_CALL, entity.gid, params.forget, entity.outlives_detach))
        self._executor.permissions.forget(entity.gid)
        self._environments.save(entity.gid, b"")
        if params.forget:
            return schema.Done(
                f"removed {entity.name}; {waiting} queued messages failed and their senders are notified"
            )
        return schema.Done(f"{entity.name} is away; {waiting} messages are queued for it")

    async def token(self, params: schema.Token, caller: Caller, connection: Connection) -> schema.Attached:
        existing = self._gateway.roster.by_name(params.name)
        if existing is None:
            return await self.attach(schema.Attach(name=params.name), caller, connection)
        token = secrets.token_hex(32)
        entity = self._as_pull_client(existing) or existing
        await self._register(msgspec.structs.replace(entity, token_hash=hash_token(token)), existing)
        return schema.Attached(existing.gid, existing.name, self._gateway.settings.me.host, token, False)

    def reviving(self, pull: Handler) -> Handler:
        """Wrap a method that fetches, so that an agent whose session has ended returns as a pull client."""

        async def handler(params: object, caller: Caller, connection: Connection) -> object:
            known = self._gateway.roster.entities.get(Gid(caller.gid)) if caller.rule == "token" else None
            if known is not None and (entity := self._as_pull_client(known)):
                await self._register(entity, known)
            return await pull(params, caller, connection)

        return handler

    # --- helpers

    def _protect_delegate(self, entity: Entity) -> None:
        if entity.gid in self._gateway.delegations.by_gid:
            hint = "to end a run: fleettrio stop run:NAME"
            raise CallError(
                FAILED, "not-an-agent", f"cannot change {entity.name}: {PROTECTED}", hint, "ask the operator"
            )

    async def _register(self, entity: Entity, known: Entity | None) -> None:
        self._protect_delegate(entity)
        if known is not None and (known.target, known.pid) != (entity.target, entity.pid):
            self._executor.permissions.forget(entity.gid)
            self._executor.agent_states.forget(entity.gid)  # those reports came from its previous session
        await self._executor.request(AttachRequested(NEW_CALL, entity))

    def _as_pull_client(self, known: Entity) -> Entity | None:
        """Return an away agent as a pull client, or None if it is not away or may still return to its transport."""
        if known.status != "away" or self._gateway.spawns.active_row(known.gid) is not None:
            return None
        if known.target and (not known.process or is_running(known.process, known.started if known.program else None)):
            return None
        kept = ("gid", "name", "salt", "role", "groups", "harness", "cwd", "repo", "head", "token_hash", "reply")
        return Entity(**{name: getattr(known, name) for name in kept}, since=self._executor.clock.now().wall)

    async def _locate(self, params: schema.Attach, caller: Caller, connection: Connection) -> Location:
        is_acp = bool(params.harness) and load_harness(params.harness).stream == ACP
        if is_acp and not (params.command and params.stream):
            raise CallError(USAGE, "usage", "an ACP agent needs a command", "fleettrio acp --name NAME -- COMMAND")
        if params.pane:
            found = _pane_location(await inspect_tmux_pane(params, caller, connection))
            if params.program:
                return msgspec.structs.replace(found, program=await self._program(params, caller, connection))
            return found
        if params.transport == "herdr":
            return _pane_location(await inspect_herdr_terminal(params, caller, connection))
        if params.command:
            program = (AcpCommand.from_words(params.command).argv if is_acp else params.command)[0]
            _check_program(program, params.cwd, self._environments.resolve("process", params.env or b""))
            return Location("stream" if params.stream else "process", shlex.join(params.command), wakes=True)
        if params.transport:
            return await _locate_by_transport(params, self._environments.resolve(params.transport, params.env or b""))
        if params.pid:
            await trio.to_thread.run_sync(permissions.check_process, params.pid, caller, connection)
        return Location("pull", "", "", params.pid)

    async def _program(self, params: schema.Attach, caller: Caller, connection: Connection) -> Process | None:
        await trio.to_thread.run_sync(permissions.check_process, params.program, caller, connection)
        return process_of(params.program)

    def _entity(
        self, name: str, existing: Entity | None, params: schema.Attach, location: Location, token: str
    ) -> Entity:
        me = self._gateway.settings.me
        salt = existing.salt if existing else secrets.token_bytes(16)
        takes = params.takes or ("push" if location.target else "pull")
        if takes == "push" and not location.target:
            text = "--takes push requires --pane, --command or --transport"
            raise CallError(USAGE, "usage", text)
        # A pull client only needs a target if it is a tmux pane, where new messages can be announced.
        has_target = takes == "push" or location.transport == "tmux"
        return Entity(
            gid=derive_gid(me.fleet_id, me.host, salt),
            name=name,
            salt=salt,
            role=params.role or (existing.role if existing else ""),
            takes=takes,
            groups=(existing.groups if existing else ()) if params.groups is None else tuple(params.groups),
            harness=params.harness,
            status="idle",
            since=self._executor.clock.now().wall,
            transport=location.transport if takes == "push" else "pull",
            target=location.target if has_target else "",
            tty=location.tty,
            pid=location.pid,
            cwd=params.cwd,
            wakes=location.wakes and has_target,
            token_hash=hash_token(token),
            reply=params.reply or (existing.reply if existing else ""),
            session=params.session or location.session,
            program=location.program.pid if location.program else 0,
            started=location.program.started if location.program else 0,
        )

    def _named(self, name: str) -> Entity:
        entity = self._gateway.roster.by_name(name)
        if entity is None:
            found = self._gateway.roster.resolve_local(name)
            text = f"there is no agent {name!r} on this host"
            if isinstance(found, UnknownRecipient):
                raise CallError(FAILED, "no-such-agent", text, found.hint, found.tool_hint)
            raise CallError(FAILED, "no-such-agent", text, f"run the command on {found.host}")
        return entity


def _with_conversation(entity: Entity, known: Entity | None, params: schema.Attach) -> Entity:
    """Add the state of the agent's conversation, and its `fresh` setting. Only `fleettrio HARNESS` names a program."""
    entity = msgspec.structs.replace(entity, conversation=at_attach(entity, known, has_hooks=bool(params.program)))
    if params.fresh is True and not may_renew(entity):
        hint = "that needs a client in a terminal, an ACP agent, or a command that resumes no session"
        raise CallError(USAGE, NOT_FRESH, f"--fresh: {entity.name} cannot start a new conversation", hint)
    is_kept = params.fresh is msgspec.UNSET and known is not None and known.fresh and entity.takes == "push"
    return msgspec.structs.replace(entity, fresh=params.fresh is True or is_kept)


def _pane_location(found: PaneAgent) -> Location:
    return Location(
        found.transport,
        found.target,
        found.tty,
        found.pid,
        wakes=True,
        harness=found.harness,
        session=found.session,
        program=found.program,
        description=found.description,
    )


def _check_program(program: str, cwd: str, env: Mapping[str, str]) -> None:
    """Raise `CallError` now if the program is missing, instead of failing at the first delivery."""
    if find_program(program, cwd, env.get("PATH")) is None:
        text = f"--command: the daemon cannot find an executable {program!r}"
        hint = "use its full path, and `chmod +x` it; for a shell command: --command \"sh -c 'cat; date'\""
        raise CallError(USAGE, "no-program", text, hint)


async def _locate_by_transport(params: schema.Attach, env: Mapping[str, str]) -> Location:
    """Locate an agent by transport name and target. Raises `CallError` if the transport cannot find it."""
    if params.transport in BUILT_IN and params.transport not in BY_NAME:
        text = f"--transport {params.transport} does not support attaching by target"
        raise CallError(USAGE, "usage", text, "attach with --pane, --here or --command")
    entity = Entity(
        gid=Gid(""),
        name=params.name,
        salt=b"",
        harness=params.harness,
        transport=params.transport,
        target=params.target,
        cwd=params.cwd,
    )
    transport = open_transport(entity, env)
    try:
        found = await transport.reserve("idle")
    finally:
        await transport.close()
    if isinstance(found, NotReady) and found.gone:
        raise CallError(
            3, "no-agent", f"no agent found at {params.target!r}: {found.why}", "pass the --target of a running agent"
        )
    return Location(params.transport, params.target, wakes=transport.wakes)
