"""Drive `opencode acp` with the ordinary adapter, and the plugin `opencode.js`."""

import functools
import os
import secrets
import time
from pathlib import Path

from fleettrio.acp.adapter import RETRYING_S, Adapter, run_adapter
from fleettrio.acp.connection import Failure, Json, as_object
from fleettrio.acp.headless.supervisor import Supervisor, count
from fleettrio.acp.lines import emit
from fleettrio.integrations.acp.command import AcpCommand
from fleettrio.integrations.harnesses.dialect import Fields
from fleettrio.integrations.harnesses.opencode.dialect import outage_in_error
from fleettrio.integrations.harnesses.opencode.launch import with_config
from fleettrio.integrations.harnesses.opencode.providers import model_problem, model_settings
from fleettrio.integrations.harnesses.opencode.run_settings import run_settings
from fleettrio.integrations.harnesses.unattended import Unattended
lazy from fleettrio.acp.approvals import Request
lazy from fleettrio.acp.session import Session


def run(command: AcpCommand, saved: str) -> None:
    supervisor = Supervisor(command)
    os.environ.update(_environment(supervisor.session))
    run_adapter(command, saved, OpenCode, supervisor.command("acp"))


def _environment(session: Unattended) -> dict[str, str]:
    """Return the further variables. The password keeps other users from its server. Raises `ConfigError`."""
    model = {"model": session.permit.model} if session.permit.model else model_settings(session.env, session.cwd)
    settings = {"plugin": [Path(__file__).with_suffix(".js").as_uri()], **model}
    own = with_config(session.env, settings)
    return with_config(own, run_settings(session)) | {"OPENCODE_SERVER_PASSWORD": secrets.token_hex(16)}


class OpenCode(Adapter):
    """Approves every request, and takes the plugin's notifications."""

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
        self._supervisor.introduce(f"opencode {session.version}", session.model)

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
            case "_fleettrio/status" if self._is_own(params):
                self._is_idle = params.get("type") == "idle"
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
        request.close(request.option(allow=True))
