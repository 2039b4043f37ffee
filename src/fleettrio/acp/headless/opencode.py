"""Drive `opencode acp` with the ordinary adapter, and the plugin `opencode.js`."""

from __future__ import annotations

import functools
import os
import secrets
import time
from pathlib import Path

import msgspec

from fleettrio.acp.adapter import RETRYING_S, Adapter, run_adapter
from fleettrio.acp.approvals import Request, title_of
from fleettrio.acp.connection import Failure, Json, as_object, objects
from fleettrio.acp.headless.supervisor import Supervisor, count
from fleettrio.acp.lines import emit
from fleettrio.acp.session import Session
from fleettrio.errors import ConfigError
from fleettrio.integrations.acp.command import AcpCommand
from fleettrio.integrations.harnesses.allowed import covers, denial, is_inside
from fleettrio.integrations.harnesses.dialect import Fields
from fleettrio.integrations.harnesses.opencode.dialect import outage_in_error
from fleettrio.integrations.harnesses.opencode.launch import CONTINUE_ON_DENIAL, with_config
from fleettrio.integrations.harnesses.opencode.providers import model_problem, model_settings
from fleettrio.integrations.harnesses.unattended import Unattended

__all__ = ("run",)


async def run(command: AcpCommand, saved: str) -> None:
    os.environ.update(_environment(Supervisor(command).session))
    await run_adapter(msgspec.structs.replace(command, argv=(*command.argv, "acp")), saved, OpenCode)


def _environment(session: Unattended) -> dict[str, str]:
    """Return the further variables. The password keeps other users from its server. Raises `Failure`."""
    model = {"model": session.permit.model} if session.permit.model else model_settings(session.env, session.cwd)
    settings = {"plugin": [Path(__file__).with_suffix(".js").as_uri()], **CONTINUE_ON_DENIAL, **model}
    try:
        config = with_config(session.env, settings)
    except ConfigError as error:
        raise Failure(str(error)) from None
    return config | {"FLEETTRIO_DENIAL": denial(session.permit), "OPENCODE_SERVER_PASSWORD": secrets.token_hex(16)}


class OpenCode(Adapter):
    """Decides requests by the permit, and takes the plugin's notifications."""

    _records_prompts = False
    _retrying_since = (-1, 0.0)
    """The number of responses before the retries, and the time of the first."""
    _summary_id = ""
    """The latest message that is the summary of a compaction."""

    @functools.cached_property
    def _supervisor(self) -> Supervisor:
        return Supervisor(self._command)

    async def _on_open(self, session: Session) -> None:
        place = self._supervisor.session
        if problem := model_problem(session.model, place.permit.model, place.env, place.cwd):
            raise Failure(problem)
        rights = "do what its settings allow, without a sandbox"
        self._supervisor.introduce(f"opencode {session.version}", session.model, rights)

    def handle(self, message: Json) -> None:
        params = as_object(message.get("params"))
        match message["method"]:
            case "_fleettrio/usage":
                tokens = (count(params.get("input")), count(params.get("output")))
                self._supervisor.spend(str(params.get("id")), str(params.get("model")), *tokens)
            case "_fleettrio/summary":
                self._summary_id = str(params.get("id"))
            case "_fleettrio/active":
                emit("active")
            case "_fleettrio/error" if self._is_own(params):
                self._side.outage = outage_in_error(Fields(params)) or self._side.retrying  # it has given up
            case "_fleettrio/retry":
                self._on_retry(params)
            case _:
                super().handle(message)

    def _on_text(self, text: str, message_id: object) -> None:
        if message_id != self._summary_id:
            super()._on_text(text, message_id)

    def _on_retry(self, params: Json) -> None:
        self._side.retrying = outage = outage_in_error(Fields(params))
        if self._retrying_since[0] != self._responses:
            self._retrying_since = (self._responses, time.time())
        if outage and self._in_turn and outage.until / 1_000 - self._retrying_since[1] >= RETRYING_S:
            emit("retrying", outage=outage)

    def _decide(self, request: Request) -> None:
        is_allowed = self._supervisor.permit.everything or self._is_covered(request.call)
        if not is_allowed:
            given = as_object(request.call.get("rawInput"))
            details: Json = {name: given[name] for name in ("command", "filepath", "filePath") if name in given}
            self._supervisor.deny("bash" if "command" in details else f"access to {title_of(request.call)}", details)
        request.close(request.option(allow=is_allowed))
        request.is_withdrawn = True  # the journal reports a denial, so the answer stays as it is

    def _is_covered(self, call: Json) -> bool:
        session = self._supervisor.session
        command = as_object(call.get("rawInput")).get("command")
        match call.get("kind"):
            case "edit":
                paths = [session.cwd / str(place.get("path")) for place in objects(call.get("locations"))]
                return bool(paths) and all(is_inside(path, session.worktree) for path in paths)
            case "execute":
                return covers(session.permit, command, session.cwd, session.worktree)
        return command in session.permit.commands  # it asks for a folder outside, which may be the command's own
