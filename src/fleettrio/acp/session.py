"""Initialise an ACP program, and open its session in the requested mode."""

import dataclasses
import os

import trio

from fleettrio import __version__
from fleettrio.acp.connection import AgentError, Connection, Failure, Json, as_object, objects
from fleettrio.acp.lines import record
from fleettrio.config.settings import load_config
from fleettrio.errors import ConfigError
from fleettrio.integrations.acp.clients import EXTENSIONS, SESSION_EXTENSIONS, check_version, is_ordered
from fleettrio.integrations.acp.command import AcpCommand
from fleettrio.integrations.acp.errors import (
    AUTH_REQUIRED,
    FINAL_CODES,
    UNAVAILABLE_CODES,
    is_still_starting,
    outage_of,
)
from fleettrio.integrations.harnesses.programs import MCP_NAME, forwarded_variables, mcp_command

VERSION = 1
INITIALISE_S, SESSION_S = 120.0, 300.0
RETRY_DELAYS_S = (1.0, 2.0, 4.0)
"""The pauses between attempts to restore a conversation. Some programs report a missing one as an internal error."""
_STARTING_POLL_S = 1.0
LOG_IN = "the program is not logged in; log in with its own command"
_NOT_ACP = "check that the command has the option that selects ACP, such as --acp"
_CAPABILITIES = {"session": {"notices": {}}, "_meta": EXTENSIONS}
"""A program that cannot send notices puts its warnings into the answer."""


@dataclasses.dataclass
class Session:
    """An open session."""

    id: str
    program: str
    """The program's name, as it reports it."""
    mode: str
    not_restored: str = ""
    """Why the saved conversation could not be continued."""
    version: str = ""
    is_ordered: bool = False
    """Whether the program is known to send all of a turn's text before the response to its prompt."""
    model: str = ""

    @property
    def about(self) -> str:
        return f"{self.program} {self.version}".strip() + (f", mode {self.mode}" if self.mode else "")

    def observe(self, update: Json) -> None:
        """Follow a change of mode."""
        self.mode = str(update.get("currentModeId") or _option(update, "mode").get("currentValue") or self.mode)


async def open_session(agent: Connection, command: AcpCommand, saved: str) -> Session:
    """Continue the conversation `saved` if there is one and the program can, or else start one.

    Raises `Failure`, or `ConfigError` for a version that is not supported.
    """
    hello = await _initialise(agent)
    info = as_object(hello.get("agentInfo"))
    name = str(info.get("name") or os.path.basename(command.argv[0]))
    version = str(info.get("version") or "")
    for warning in check_version(name, version):
        record(f"[warning] {warning}")
    with trio.move_on_after(SESSION_S):
        try:
            try:
                opened, not_restored = await _open(agent, hello, saved)
                await _check_login(agent, hello)
            except AgentError as error:
                if not (error.needs_login and command.auth):
                    raise
                await agent.call("authenticate", methodId=command.auth)
                opened, not_restored = await _open(agent, hello, saved)
        except AgentError as error:
            methods = ", ".join(str(one.get("id")) for one in objects(hello.get("authMethods")))
            advice = LOG_IN + (f", or select a method with --auth ({methods})" if methods else "")
            problem = f"{advice if error.needs_login else 'the program cannot open a session'}: {error}"
            raise Failure(problem, outage_of(error.fields, str(error))) from error
        if not isinstance(opened.get("sessionId"), str):
            raise Failure("the program opened a session without an id")
        mode = await _select_mode(agent, opened, command.mode)
        model = str(_option(opened, "model").get("currentValue") or "")
        return Session(opened["sessionId"], name, mode, not_restored, version, _is_ordered(name, version), model)
    raise Failure(f"the program did not open a session within {SESSION_S:g} s")


def _is_ordered(name: str, version: str) -> bool:
    try:
        return is_ordered(name, version) or name in load_config().clients.acp_ordered
    except ConfigError:
        return False


async def _initialise(agent: Connection) -> Json:
    with trio.move_on_after(INITIALISE_S):
        client = {"name": "fleettrio", "version": __version__}
        try:
            hello = await agent.call(
                "initialize", protocolVersion=VERSION, clientCapabilities=_CAPABILITIES, clientInfo=client
            )
        except AgentError as error:
            raise Failure(f"the program refused the ACP handshake ({error}); {_NOT_ACP}") from None
        if (version := hello.get("protocolVersion")) != VERSION:
            raise Failure(f"the program speaks ACP version {version}, but fleettrio needs version {VERSION}")
        return hello
    raise Failure(f"the program did not answer the ACP handshake within {INITIALISE_S:g} s; {_NOT_ACP}")


async def _open(agent: Connection, hello: Json, saved: str) -> tuple[Json, str]:
    """Return the response that opened the session, with its id, and the reason if it is not the saved one."""
    program, *arguments = mcp_command()
    env = [{"name": name, "value": os.environ[name]} for name in forwarded_variables() if name in os.environ]
    server = {"name": MCP_NAME, "command": program, "args": arguments, "env": env}
    setup = {"cwd": os.getcwd(), "mcpServers": [server], "_meta": SESSION_EXTENSIONS}
    can = as_object(hello.get("agentCapabilities"))
    offered = {
        "session/resume": as_object(can.get("sessionCapabilities")).get("resume") is not None,
        "session/load": can.get("loadSession") is True,
    }
    problem = "the program cannot restore conversations" if saved else ""
    errors: dict[str, AgentError] = {}
    methods = [method for method, is_offered in offered.items() if is_offered and saved]
    for delay_s in (0.0, *RETRY_DELAYS_S):
        await trio.sleep(delay_s if methods else 0)
        for method in methods:
            try:
                return await _call_once_started(agent, method, sessionId=saved, **setup) | {"sessionId": saved}, ""
            except AgentError as error:  # a missing login fails `session/new` too, so the saved session is kept
                errors[method], problem = error, str(error)
        methods = [method for method in methods if errors[method].fields.get("code") not in FINAL_CODES]
    for last in errors.values():
        if last.fields.get("code") in UNAVAILABLE_CODES:  # the conversation is not at fault, so wait for the outage
            raise last
    return await _call_once_started(agent, "session/new", **setup), problem


async def _call_once_started(agent: Connection, method: str, **params: object) -> Json:
    while True:
        try:
            return await agent.call(method, **params)
        except AgentError as error:
            if not is_still_starting(error.fields):
                raise
        await trio.sleep(_STARTING_POLL_S)


async def _check_login(agent: Connection, hello: Json) -> None:
    """Raise `AgentError` if the program reports that it has no login. Some open a session and fail each prompt."""
    if as_object(as_object(hello.get("agentCapabilities")).get("auth")).get("status") is None:
        return
    try:
        status = await agent.call("auth/status")
    except AgentError:
        return
    if status.get("state") == "unauthenticated":
        raise AgentError({"code": AUTH_REQUIRED, "message": "Authentication required"})


async def _select_mode(agent: Connection, opened: Json, wanted: str) -> str:
    """Return the session's mode. A program offers modes either as such or as a configuration option."""
    modes, option, session = as_object(opened.get("modes")), _option(opened, "mode"), opened["sessionId"]
    if not wanted:
        return str(modes.get("currentModeId") or option.get("currentValue") or "")
    groups = [objects(entry.get("options", [entry])) for entry in objects(option.get("options"))]
    offered = [*objects(modes.get("availableModes")), *(entry for group in groups for entry in group)]
    by_id = {str(mode.get("id", mode.get("value"))): mode for mode in reversed(offered)}
    mode = by_id.get(wanted) or next((one for one in offered if str(one.get("name")).lower() == wanted.lower()), None)
    if mode is None:
        raise Failure(f"the program has no mode {wanted!r} (available: {', '.join(sorted(by_id)) or 'none'})")
    try:
        if "value" in mode:
            await agent.call(
                "session/set_config_option", sessionId=session, configId=option.get("id"), value=mode["value"]
            )
        else:
            await agent.call("session/set_mode", sessionId=session, modeId=mode.get("id"))
    except AgentError as error:
        raise Failure(f"the program refused the mode {wanted!r}: {error}") from None
    return wanted


def _option(fields: Json, category: str) -> Json:
    return next((one for one in objects(fields.get("configOptions")) if one.get("category") == category), {})
