"""Identify the caller of a request on the local socket.

A process of another user is always refused. Otherwise the first matching rule applies:

1. If the peer process or an ancestor is a registered agent, or runs on an agent's terminal, the caller is the nearest
   such agent, regardless of any token.

   - An away agent keeps its terminal while its pane exists. Callers there are refused and may only reattach it.
   - A terminal belongs to an agent only within the session of its pane's process, because the system reuses the
     terminals of closed panes.
   - Codex and opencode may run all sessions in one background server. Its ancestors and token come from whichever
     session started it, so they are ignored. Its children are identified by the session that it started them for.

2. A token identifies the entity or operator that it was issued to. An unknown token is refused, never ignored: an agent
   whose token was revoked must not become the operator through its terminal.
3. An unregistered process is refused if its environment, or an ancestor's, has a variable that marks a harness, or a
   runner, set-up or check of this home. Those run what agents wrote, so the operator's token is ignored for them.
4. A process with a controlling terminal is the operator, unless it is in a tmux pane that an agent opened or may be
   relaying for another process (`terminals`). Such a pane may inherit the operator's token, which is ignored.
5. Any other process needs a token.

A sandboxed process can create terminals and imitate any harness, so only its ancestors or a token identify it.

On the token socket, only an agent's token counts.

This module does not read process information itself; `socket.auth.processes` does.
"""

import hashlib
import hmac
import itertools
import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping

import msgspec

from fleettrio.core.model.rows import Entity
from fleettrio.ids import Gid

_ABSENT = frozenset({"away", "gone"})
"""States in which an entity's process has exited, so its pid may have been reused."""

_MAX_ANCESTORS = 64
AGENT_PANE, RELAY = "pane", "relay"
_COMMAND = "command"


class AgentIndex:
    """Local agents indexed by process, terminal, session and token.

    The index is rebuilt only when the agents change, so look-ups do not slow down as their number grows.
    """

    def __init__(self, entities: tuple[Entity, ...] = ()) -> None:
        self.entities = entities
        self._by_gid = {entity.gid: entity for entity in entities}
        self._by_process: dict[int, list[Entity]] = defaultdict(list)
        self._by_terminal: dict[str, list[Entity]] = defaultdict(list)
        self._by_session: dict[str, Entity] = {}
        self._by_token: dict[bytes, Entity] = {}
        for entity in entities:
            if entity.process > 0:
                self._by_process[entity.process].append(entity)
            if entity.tty:
                self._by_terminal[entity.tty].append(entity)
            if entity.session and entity.status not in _ABSENT:
                self._by_session.setdefault(entity.session, entity)
            if entity.token_hash:
                self._by_token.setdefault(entity.token_hash, entity)

    @property
    def has_processes(self) -> bool:
        """Whether any agent can be identified by its process or terminal."""
        return bool(self._by_process or self._by_terminal)

    def at(self, pid: int, tty: str) -> Iterator[Entity]:
        """Return the running agents with process `pid` or terminal `tty`."""
        candidates = (*self._by_process.get(pid, ()), *self._by_terminal.get(tty, ()))
        return (entity for entity in candidates if entity.status not in _ABSENT)

    def away_from(self, tty: str) -> Iterator[Entity]:
        """Return the away agents that still own the terminal `tty`."""
        # If the agent was started from a shell prompt, the terminal reverts to the operator.
        return (one for one in self._by_terminal.get(tty, ()) if one.status == "away" and not one.program)

    def of_session(self, name: str) -> Entity | None:
        """Return the agent with this harness session id."""
        return self._by_session.get(name)

    def of_gid(self, gid: Gid | None) -> Entity | None:
        return self._by_gid.get(gid) if gid else None

    def of_token(self, token_hash: bytes) -> Entity | None:
        """Return the agent with this token hash. Looking up a hash leaks no timing information about the token."""
        return self._by_token.get(token_hash)


class Process(msgspec.Struct, frozen=True):
    """The details of a process that are used to identify a caller."""

    pid: int
    ppid: int
    tty: str = ""
    """The path of the controlling terminal, or empty if there is none."""
    marks: tuple[str, ...] = ()
    """The variables in its initial environment that mark a harness."""
    session: int = 0
    """The pid of the session leader, such as a pane's first process, or 0 if unknown."""
    thread: str = ""
    """The harness session id in its environment."""
    is_server: bool = False
    """Whether it serves several harness sessions, so that its inherited state identifies none of them."""
    token: bytes = b""
    """For a shared server, the hash of the token that it inherited from the session that started it."""
    is_sandboxed: bool = False
    """Whether a sandbox hides the operator's token from it. Known only for the caller itself."""
    tmux: tuple[str, ...] = ()
    """Its command line, if it is tmux."""
    doubt: str = ""
    """Why its terminal does not identify the operator: `AGENT_PANE`, `RELAY` or `command`. Only for the caller."""
    commands: tuple[str, ...] = ()
    """The variables in its initial environment that are the `Paths.command_mark` of some home."""
    script: str = ""
    """If it is Node.js, the name of the script that it runs."""


ProcessTable = Callable[[int], Process | None]
"""Looks up a process by pid. Returns None if it has exited or cannot be read."""


class Caller(msgspec.Struct, frozen=True):
    """The identity behind a request. If `problem` is set, the caller is unidentified and `hint` suggests a fix."""

    gid: str = ""
    name: str = ""
    is_operator: bool = False
    problem: str = ""
    hint: str = ""
    rule: str = ""
    """The rule that matched: `process`, `session`, `token` or `terminal`.

    For an unidentified caller it is `away`, `mark`, `command`, `pane`, `relay`, `nobody` (it needs a token) or empty.
    """
    terminal_of: str = ""
    """For the rule `away`, the name of the agent that owns the caller's terminal."""
    uses_tools: bool = False
    """Whether the request comes from an MCP tool, so that status text should name tools instead of commands."""
    is_token_only: bool = False
    """Whether the request came through the token socket, so its paths, pids and session ids are not this host's."""


_ASK_FOR_TOKEN = "ask the operator for a FLEETTRIO_TOKEN, which `fleettrio token create --name NAME` prints"  # noqa: S105
_UNKNOWN_THREAD = Caller(
    problem="this session runs in a shared background server and is not linked to an agent",
    hint="restart it with `fleettrio codex` or `fleettrio opencode`, or attach its pane and run `codex --no-daemon` or"
    " `opencode --standalone`",
    rule="mark",
)
_UNKNOWN_SANDBOX = Caller(
    problem="cannot identify the caller: it runs in a sandbox or container and has no token",
    hint=_ASK_FOR_TOKEN,
    rule="nobody",
)
_IN_AGENT_PANE = Caller(
    problem="an agent may have opened this tmux pane, so it is not the operator's terminal",
    hint="ask the operator, whose own panes are opened with tmux's keys, such as Ctrl-b c",
    rule=AGENT_PANE,
)
_IN_COMMAND = Caller(
    problem="the caller was started by a set-up command or a check, which is never the operator",
    hint="run it in your own terminal; a test that needs a daemon can start one in another FLEETTRIO_HOME",
    rule=_COMMAND,
)
_RELAYED = Caller(
    problem="cannot identify the caller: it has no token, and its process may be forwarding a network connection",
    hint=_ASK_FOR_TOKEN,
    rule=RELAY,
)
_NO_AGENT_TOKEN = Caller(
    problem="this socket needs the token of an agent; FLEETTRIO_TOKEN is missing, revoked or the operator's",
    hint=_ASK_FOR_TOKEN,
    is_token_only=True,
)


def hash_token(token: str) -> bytes:
    """Hash a token for storage with BLAKE2b-256. Tokens are 32 random bytes, so no salt is needed."""
    return hashlib.blake2b(token.encode("utf-8", "surrogatepass"), digest_size=32).digest()


class TokenUse:
    """Records in memory when each agent last used its token, the only liveness signal without a pane or process."""

    def __init__(self, now: Callable[[], float] = time.monotonic) -> None:
        self._now = now
        self._at: dict[str, float] = {}

    def record(self, gid: str) -> None:
        self._at[gid] = self._now()

    def idle_s(self, gid: str) -> float:
        """Return the seconds since the token was last used, or infinity if it never was."""
        return self._now() - self._at.get(gid, float("-inf"))


def lineage(pid: int, read: ProcessTable) -> tuple[Process, ...]:
    """Return the process `pid` and its ancestors, nearest first, or nothing if it has exited. May block."""
    found: list[Process] = []
    seen: set[int] = set()
    while pid > 0 and pid not in seen and len(found) < _MAX_ANCESTORS:
        seen.add(pid)
        process = read(pid)
        if process is None:
            break
        found.append(process)
        pid = process.ppid
    return tuple(found)


class CallerRules:
    """Applies the identification rules to requests.

    `uid` is the daemon's user and `human` is the operator's gid. `entities` returns the current local entities, and
    `read` looks up a process. `operator_hash` is the hash of the operator's token, or empty if there is none.
    `extra_tokens` returns the hashes of tokens that are not stored with their agents. `uses` records every use of an
    agent's token. `is_sandboxed` tells whether a sandbox hides the operator's token from a process. `doubt`
    returns `Process.doubt`, given a caller's lineage and whether it is a bundled client. `command_mark` is that of
    this home.
    """

    def __init__(
        self,
        *,
        uid: int,
        human: str,
        entities: Callable[[], Iterable[Entity]],
        read: ProcessTable,
        operator_hash: bytes = b"",
        extra_tokens: Callable[[], Mapping[bytes, Gid]] = dict,
        uses: TokenUse | None = None,
        is_sandboxed: Callable[[int], bool] = lambda _pid: False,
        doubt: Callable[[tuple[Process, ...], bool], str] = lambda _ancestors, _is_client: "",
        command_mark: str = "",
    ) -> None:
        self._command_mark = command_mark
        self._doubt = doubt
        self._is_sandboxed = is_sandboxed
        self._uses = TokenUse() if uses is None else uses
        self._uid = uid
        self._human = human
        self._entities = entities
        self._operator_hash = operator_hash
        self._extra_tokens = extra_tokens
        self._read = read
        self._index = AgentIndex()

    def lineage(self, pid: int, is_client: bool = False) -> tuple[Process, ...]:
        """Return the caller's process and its ancestors. May block, so call it in a thread."""
        found = lineage(pid, self._read)
        if not found:
            return found
        is_sandboxed = self._is_sandboxed(pid)
        is_command = any(self._command_mark in process.commands for process in found)
        doubt = _COMMAND if is_command else self._doubt(found, is_client)
        return (msgspec.structs.replace(found[0], is_sandboxed=is_sandboxed, doubt=doubt), *found[1:])

    def decide(self, ancestors: tuple[Process, ...], uid: int, token: str) -> Caller:
        """Apply the rules to one request."""
        if uid != self._uid:
            return Caller(
                problem=f"user {uid} may not use the daemon of user {self._uid}",
                hint="run the command as the user who started the daemon",
            )
        agents = self._agents()
        is_command = bool(ancestors) and ancestors[0].doubt == _COMMAND
        if ancestors and ancestors[0].doubt in (AGENT_PANE, _COMMAND) and self._is_operators(hash_token(token)):
            token = ""
        if ancestors and ancestors[0].is_sandboxed:
            return _by_process(ancestors, agents) or self._by_token(token, agents) or _UNKNOWN_SANDBOX
        own = below_server(ancestors)
        is_inherited = len(own) < len(ancestors) and hash_token(token) == ancestors[len(own)].token
        return (
            _by_process(own, agents)
            or (_by_thread(own, agents) if len(own) < len(ancestors) else None)
            or self._by_token("" if is_inherited else token, agents)
            or (_IN_COMMAND if is_command else None)
            or (_UNKNOWN_THREAD if len(own) < len(ancestors) else None)
            or _by_mark(ancestors)
            or self._by_terminal(ancestors)
            or Caller(
                problem="cannot identify the caller: it has no token and no terminal (over ssh, use `ssh -t`)",
                hint=_ASK_FOR_TOKEN,
                rule="nobody",
            )
        )

    def by_token_only(self, token: str) -> Caller:
        """Identify a caller on the token socket, whatever its user and process. It is never the operator."""
        found = self._by_token(token, self._agents())
        if found is None or found.problem or found.gid == self._human:
            return _NO_AGENT_TOKEN
        return msgspec.structs.replace(found, is_token_only=True)

    def _agents(self) -> AgentIndex:
        entities = tuple(self._entities())
        if entities != self._index.entities:
            self._index = AgentIndex(entities)
        return self._index

    def _is_operators(self, token_hash: bytes) -> bool:
        return hmac.compare_digest(token_hash, self._operator_hash)

    def _by_token(self, token: str, agents: AgentIndex) -> Caller | None:
        if not token:
            return None
        token_hash = hash_token(token)
        if self._is_operators(token_hash):
            return Caller(self._human, "human", True, rule="token")
        entity = agents.of_token(token_hash) or agents.of_gid(self._extra_tokens().get(token_hash))
        if entity is not None:
            self._uses.record(entity.gid)
            return Caller(entity.gid, entity.name, rule="token")
        return Caller(
            problem="the token in FLEETTRIO_TOKEN is not known here",
            hint=f"on a terminal, unset FLEETTRIO_TOKEN; otherwise {_ASK_FOR_TOKEN}",
        )

    def _by_terminal(self, ancestors: tuple[Process, ...]) -> Caller | None:
        if ancestors and ancestors[0].doubt:
            return _RELAYED if ancestors[0].doubt == RELAY else _IN_AGENT_PANE
        if ancestors and ancestors[0].tty:
            return Caller(self._human, "human", True, rule="terminal")
        return None


def _by_process(ancestors: tuple[Process, ...], agents: AgentIndex) -> Caller | None:
    for process in ancestors if agents.has_processes else ():
        for entity in agents.at(process.pid, process.tty):
            if entity.process == process.pid or is_terminal(entity.tty, entity.pid, process):
                return Caller(entity.gid, entity.name, rule="process")
        for entity in agents.away_from(process.tty):
            if is_terminal(entity.tty, entity.pid, process):
                return Caller(
                    problem=f"this is the terminal of {entity.name}, which is away",
                    hint=f"fleettrio attach --name {entity.name} --here",
                    rule="away",
                    terminal_of=entity.name,
                )
    return None


def below_server(ancestors: tuple[Process, ...]) -> tuple[Process, ...]:
    """Return the caller and its ancestors up to, but excluding, a server shared between harness sessions."""
    return tuple(itertools.takewhile(lambda process: not process.is_server, ancestors))


def _by_thread(own: tuple[Process, ...], agents: AgentIndex) -> Caller | None:
    """Identify the caller by the session id of the server's direct child, which only the server can have set."""
    entity = agents.of_session(own[-1].thread if own else "")
    return Caller(entity.gid, entity.name, rule="session") if entity else None


def is_terminal(tty: str, pid: int, process: Process) -> bool:
    """Return whether `process` runs on `tty` in the session led by `pid`. A `pid` of 0 matches any session."""
    return bool(tty) and process.tty == tty and (not pid or process.session in (0, pid))


def _by_mark(ancestors: tuple[Process, ...]) -> Caller | None:
    for process in ancestors:
        if process.marks:
            return Caller(
                problem=f"the caller was started by an agent's harness ({process.marks[0]} in process {process.pid}), "
                "but that agent is not attached",
                hint="fleettrio attach --name NAME",
                rule="mark",
            )
    return None
