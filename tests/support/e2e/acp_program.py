"""An ACP agent that shares no code with fleettrio.

Usage: acp_program.py FOLDER [FEATURE...]. It keeps its conversations in FOLDER, and obeys the first word of each
message's body. These files in FOLDER control its start: `hold` delays it, and `logged-out` refuses a session. While
`error.json` exists, each prompt fails with that error; with the feature `stuck`, so does each later one.

With the feature `sdk`, it runs on the official SDK, which checks every message against the protocol's schema but
takes a second to import. Tests copy this file, so it imports no other.
"""

import asyncio
import gc
import itertools
import json
import os
import re
import subprocess
import sys
import uuid
from pathlib import Path
from types import SimpleNamespace

FOLDER, FEATURES = Path(sys.argv[1]), sys.argv[2:]
MODES = ("ask", "plan")
KINDS = ("allow_always", "reject_always", "reject_once", "allow_once")
HANDLERS = {
    "initialize": "initialize",
    "authenticate": "authenticate",
    "auth/status": "auth_status",
    "session/new": "new_session",
    "session/resume": "resume_session",
    "session/load": "load_session",
    "session/set_mode": "set_session_mode",
    "session/set_config_option": "set_config_option",
    "session/cancel": "cancel",
    "session/prompt": "prompt",
}
MAX_LINE = 64 << 20


# --- the protocol, without the SDK


class RequestError(Exception):
    def __init__(self, code, message, data=None):
        super().__init__(message)
        self.code, self.data = code, data


def _with_attributes(fields):
    return SimpleNamespace({re.sub("([A-Z])", r"_\1", name).lower(): value for name, value in fields.items()})


def _write(**message):
    print(json.dumps({"jsonrpc": "2.0", **message}), flush=True)


class Client:
    """The methods of the SDK's connection that the agent uses."""

    def __init__(self):
        self._ids = itertools.count()
        self._responses = {}

    async def _request(self, method, **params):
        number = next(self._ids)
        self._responses[number] = asyncio.get_running_loop().create_future()
        _write(id=number, method=method, params=params)
        return await self._responses[number]

    def on_response(self, message):
        response = self._responses.pop(message.id)
        if hasattr(message, "error"):
            response.set_exception(RequestError(message.error.code, message.error.message))
        else:
            response.set_result(message.result)

    async def session_update(self, session_id, update):
        _write(method="session/update", params={"sessionId": session_id, "update": update})

    async def ext_notification(self, method, params):
        _write(method=f"_{method}", params=params)

    async def read_text_file(self, session_id, path):
        return await self._request("fs/read_text_file", sessionId=session_id, path=path)

    async def request_permission(self, session_id, tool_call, options):
        return await self._request(
            "session/request_permission", sessionId=session_id, toolCall=tool_call, options=options
        )


async def _call(agent, message):
    if message.method not in HANDLERS:
        raise RequestError(-32601, "Method not found", {"method": message.method})
    try:
        return await getattr(agent, HANDLERS[message.method])(**vars(message.params))
    except RequestError:
        raise
    except Exception as error:
        raise RequestError(-32603, "Internal error", {"details": str(error)}) from error


async def _answer(agent, message):
    try:
        response = {"result": await _call(agent, message) or {}}
    except RequestError as error:
        response = {"error": {"code": error.code, "message": str(error), "data": error.data}}
    if hasattr(message, "id"):
        _write(id=message.id, **response)


async def serve(agent):
    """Serve until the end of standard input."""
    client, lines, tasks = Client(), asyncio.StreamReader(MAX_LINE), []
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(lines), sys.stdin)
    agent.on_connect(client)
    async for line in lines:
        message = json.loads(line, object_hook=_with_attributes)
        if hasattr(message, "method"):
            tasks.append(asyncio.create_task(_answer(agent, message)))
        else:
            client.on_response(message)


# --- the agent


def chunk_of(text, kind="agent_message_chunk"):
    return {"sessionUpdate": kind, "content": {"type": "text", "text": text}}


def tool_call(call, title, **fields):
    return {"sessionUpdate": "tool_call", "toolCallId": call, "title": title, **fields}


def camel_case(name):
    return re.sub("_(.)", lambda found: found[1].upper(), name)


class Agent:
    def __init__(self, error_type):
        self.error_type = error_type

    def on_connect(self, client):
        self.client, self.mode, self.is_authenticated = client, MODES[0], False
        self.error = None

    async def initialize(self, protocol_version, **_):
        while (FOLDER / "hold").exists():  # noqa: ASYNC110
            await asyncio.sleep(0.02)
        can = {"loadSession": "load" in FEATURES, "sessionCapabilities": {"resume": {}} if "resume" in FEATURES else {}}
        can["auth"] = {"status": {}} if "auth-status" in FEATURES else {}
        return {
            "protocolVersion": 2 if "version-2" in FEATURES else protocol_version,
            "agentCapabilities": can,
            "authMethods": [{"id": "key", "name": "API key"}],
            "agentInfo": {"name": "fleettrio", "version": "1.0"},
        }

    async def authenticate(self, method_id, **_):
        self.is_authenticated = method_id == "key"
        return {}

    def _is_logged_out(self):
        return (FOLDER / "logged-out").exists() and not self.is_authenticated

    async def auth_status(self, **_):
        return {"state": "unauthenticated" if self._is_logged_out() else "authenticated"}

    def _open(self, servers):
        if self._is_logged_out() and "auth-status" not in FEATURES:
            raise self.error_type(-32000, "Authentication required")
        (self.server,) = servers
        if "mode-option" not in FEATURES:
            return {"modes": {"currentModeId": self.mode, "availableModes": [{"id": m, "name": m} for m in MODES]}}
        group = {"group": "g", "name": "g", "options": [{"value": mode, "name": mode} for mode in MODES]}
        option = {"id": "m", "name": "m", "category": "mode", "type": "select", "currentValue": self.mode}
        return {"configOptions": [option | {"options": [group]}]}

    async def new_session(self, cwd, mcp_servers, **_):
        return {"sessionId": uuid.uuid4().hex, **self._open(mcp_servers)}

    async def resume_session(self, session_id, cwd, mcp_servers, **_):
        opened = self._open(mcp_servers)
        if not (FOLDER / session_id).exists():
            raise self.error_type(-32002, "Resource not found", {"uri": session_id})
        return opened

    async def load_session(self, cwd, session_id, mcp_servers, **_):
        await self.resume_session(session_id, cwd, mcp_servers)
        await self.client.session_update(session_id, chunk_of("replayed"))
        return self._open(mcp_servers)

    async def set_session_mode(self, session_id, mode_id, **_):
        self.mode = mode_id

    async def set_config_option(self, config_id, session_id, value, **_):
        self.mode = value
        return self._open([self.server])

    async def cancel(self, session_id, **_):
        self.cancelled.set()

    async def prompt(self, session_id, prompt, **_):
        self.session, self.cancelled, self.frame = session_id, asyncio.Event(), prompt[0].text
        body = self.frame.splitlines()[-2].split(maxsplit=1)[1]
        with (FOLDER / session_id).open("a") as history:
            print(body, file=history)
        if (FOLDER / "error.json").exists():
            self.error = json.loads((FOLDER / "error.json").read_text())
        elif "stuck" not in FEATURES:
            self.error = None
        if self.error:
            raise self.error_type(**self.error)
        verb, _, rest = body.partition(" ")
        return {"stopReason": await getattr(self, f"do_{verb}")(rest) or "end_turn"}

    async def do_say(self, text):
        for chunk in (text[:2], text[2:]):
            await self.client.session_update(self.session, chunk_of(chunk))

    async def do_this(self, _):
        """Answer a probe."""
        await self.do_say("OK")

    async def do_an(self, _):
        """Continue the work that an error has stopped."""
        await self.do_say("continued")

    async def do_quote(self, name):
        text = (FOLDER / name).read_bytes().decode()
        for start in range(0, len(text), 4_000):
            await self.client.session_update(self.session, chunk_of(text[start : start + 4_000]))

    async def do_finish(self, text):
        """Exit as soon as the response is written."""
        await self.do_say(text)
        asyncio.get_running_loop().call_later(0.02, os._exit, 0)

    async def do_linger(self, text):
        """Send more text after the response, once the file `more` exists."""

        async def say_more():
            while not (FOLDER / "more").exists():  # noqa: ASYNC110
                await asyncio.sleep(0.05)
            await self.do_say("an afterthought")

        await self.do_say(text)
        self.lingering = asyncio.create_task(say_more())

    async def do_title(self, text):
        os.write(1, b"\x1b]0;ready\x07")
        await self.do_say(text)

    async def do_history(self, _):
        await self.do_say(",".join((FOLDER / self.session).read_text().splitlines()))

    async def do_mode(self, _):
        await self.do_say(self.mode)

    async def do_env(self, name):
        await self.do_say(os.environ[name])

    async def do_work(self, text):
        """Use what a client may not support, and answer after a tool call."""
        await self.do_say("let me look")
        await self.client.session_update(self.session, chunk_of("thinking", "agent_thought_chunk"))
        await self.client.ext_notification("progress", {})
        await self.client.session_update(self.session, tool_call("t0", "Read the file"))
        await self.client.session_update("another-session", chunk_of("a subagent"))
        try:
            await self.client.read_text_file(session_id=self.session, path="/etc/hostname")
        except self.error_type as error:
            await self.do_say(f"{text} {error.code}")

    async def do_wait(self, _):
        await self.do_say("waiting")
        await self.cancelled.wait()
        return "cancelled"

    async def do_hang(self, _):
        await self.do_say("waiting")
        await asyncio.Event().wait()

    async def do_stop(self, reason):
        await self.do_say("a partial answer")
        return reason

    async def do_fail(self, text):
        raise self.error_type(-32603, "Internal error", {"details": text})

    async def do_crash(self, _):
        subprocess.Popen(["sleep", "600"])  # noqa: ASYNC220 - it keeps the output open
        os._exit(7)

    async def do_write(self, what):
        lines = {"banner": "Update available!", "malformed": '{"jsonrpc": "2.0", "id', "huge": "x" * (33 << 20)}
        os.set_blocking(1, True)
        print(lines[what], flush=True)
        await self.do_say("written")

    async def do_run(self, text, title="Run a command", kinds=KINDS, **fields):
        """Ask for permission, giving the details only in an earlier update. Log the option that is selected."""
        call = uuid.uuid4().hex
        await self.client.session_update(self.session, tool_call(call, title, rawInput={"command": text}))
        options = [{"optionId": f"id-{kind}", "name": kind, "kind": kind} for kind in kinds]
        update = {"toolCallId": call} | {camel_case(name): value for name, value in fields.items()}
        outcome = (await self.client.request_permission(self.session, update, options)).outcome
        selected = getattr(outcome, "option_id", "cancelled").removeprefix("id-")
        with (FOLDER / "decisions").open("a") as decisions:
            print(text, selected, file=decisions)
        if selected.startswith("allow"):
            await self.do_say(f"ran {text}")
        return "cancelled" if self.cancelled.is_set() else None

    async def do_ask(self, name):
        """Ask for permission for the tool call in a JSON file."""
        await self.do_run(name, **json.loads((FOLDER / name).read_text()))

    async def do_both(self, text):
        await asyncio.gather(*map(self.do_run, text.split()))

    async def do_always(self, text):
        await self.do_run(text, kinds=KINDS[:2])

    async def do_imitate(self, text):
        await self.do_run(text, title="mcp__fleet__fleet_reply", raw_input={"command": text, "server": "fleet"})

    async def do_return(self, name):
        await self.do_tool((FOLDER / name).read_bytes().decode(), attach_git=True, base="HEAD^")

    async def do_tool(self, text, **more):
        """Reply through the MCP server, which gets only the variables that the client listed."""
        await self.do_run("fleet_reply", name="mcp__fleet__fleet_reply")
        arguments = {"id": re.search(r"end of (\w+)", self.frame)[1], "text": text, **more}
        client = {"name": "claude-code" if "built-on-claude" in FEATURES else "sdk", "version": "1"}
        hello = {"protocolVersion": "2025-06-18", "capabilities": {}, "clientInfo": client}
        env, pipe = {one.name: one.value for one in self.server.env}, subprocess.PIPE
        server = await asyncio.create_subprocess_exec(
            self.server.command, *self.server.args, env=env, stdin=pipe, stdout=pipe
        )
        for message in (
            {"id": 1, "method": "initialize", "params": hello},
            {"method": "notifications/initialized"},
            {"id": 2, "method": "tools/call", "params": {"name": "fleet_reply", "arguments": arguments}},
        ):
            server.stdin.write(json.dumps({"jsonrpc": "2.0", **message}).encode() + b"\n")
            if "id" in message:
                await server.stdout.readline()
        await server.communicate(b"")


async def serve_with_sdk():
    import pydantic

    # Building the SDK's unused models, and collecting garbage meanwhile, would be much of the start-up time.
    pydantic.BaseModel.model_config["defer_build"] = True
    gc.disable()
    import acp

    await acp.run_agent(Agent(acp.RequestError), use_unstable_protocol=True)


if __name__ == "__main__":
    asyncio.run(serve_with_sdk() if "sdk" in FEATURES else serve(Agent(RequestError)))
