"""Drive `opencode acp` with the ordinary adapter, and the plugin in `opencode_plugin`.

That command starts a server of its own, so it never uses the user's background service, which is outside the boundary.
"""

import contextlib
import functools
import json
import os
import tempfile
from pathlib import Path
from typing import Any

lazy import trio

from fleettrio.acp.adapter import Adapter, run_adapter
from fleettrio.acp.connection import AgentError, Failure, Json, as_object, objects
from fleettrio.acp.headless.supervisor import Supervisor, count
from fleettrio.acp.lines import LineReader
from fleettrio.boundary.places import TMP
from fleettrio.core.model.outage import Outage
from fleettrio.integrations.acp.command import AcpCommand
from fleettrio.integrations.harnesses.dialect import Fields
from fleettrio.integrations.harnesses.opencode.errors import outage_in_error, problem_of_finish
from fleettrio.integrations.harnesses.opencode.launch import with_config
from fleettrio.integrations.harnesses.opencode.providers import NOT_LOGGED_IN, model_in, model_problem
from fleettrio.integrations.harnesses.opencode.run_settings import run_settings, run_variables
from fleettrio.integrations.harnesses.opencode.settings import effective_settings
from fleettrio.integrations.harnesses.unattended import Unattended
lazy from fleettrio.acp.approvals import Request
lazy from fleettrio.acp.session import Session

_PLUGIN = Path(__file__).with_name("opencode_plugin")
_PLUGIN_S = 60.0


def run(command: AcpCommand, saved: str) -> None:
    supervisor = Supervisor(command)
    with contextlib.closing(Reports()) as reports:
        os.environ.update(_environment(supervisor.session, reports.path))
        run_adapter(command, saved, functools.partial(OpenCode, reports=reports), supervisor.command("acp"))


def _environment(session: Unattended, reports: str) -> dict[str, str]:
    """Return the further variables. Raises `ConfigError`."""
    plugin = {"package": _PLUGIN.as_uri(), "options": {"reports": reports}}
    settings = with_config(session.env, run_settings(session))
    return with_config(settings, {"plugins": [plugin]}) | run_variables(session)


class Reports:
    """The named pipe to which the plugin writes."""

    def __init__(self) -> None:
        self._folder = tempfile.TemporaryDirectory(prefix="fleettrio-", dir=TMP)  # every boundary has this place
        self.path = f"{self._folder.name}/reports"
        os.mkfifo(self.path, 0o600)
        self._descriptor = os.open(self.path, os.O_RDWR)  # so that neither side waits for the other

    def lines(self) -> LineReader:
        return LineReader(trio.lowlevel.FdStream(self._descriptor))

    def close(self) -> None:
        """Remove its name, so that no command of an agent can open it."""
        self._folder.cleanup()


class OpenCode(Adapter):
    """Approves every request, and takes the plugin's notifications."""

    _records_prompts = False

    def __init__(self, *arguments: Any, reports: Reports) -> None:
        super().__init__(*arguments)
        self._reports = reports
        self._has_plugin = trio.Event()

    @functools.cached_property
    def _supervisor(self) -> Supervisor:
        return Supervisor(self._command)

    async def serve(self, saved: str) -> None:
        self._nursery.start_soon(self._read_reports)
        try:
            await super().serve(saved)
        except Failure as failure:
            match failure.__cause__:
                case AgentError(fields={"data": {"errorName": "CatalogNotReady"}}):  # it has no model at all
                    raise Failure(NOT_LOGGED_IN) from None
            raise

    async def _read_reports(self) -> None:
        async for line in self._reports.lines():
            self.handle(json.loads(line))

    async def _on_open(self, session: Session) -> None:
        place = self._supervisor.session
        wanted = place.permit.model or model_in(effective_settings(place.env, place.cwd))
        if problem := model_problem(session.model, wanted):
            raise Failure(problem)

        with trio.move_on_after(_PLUGIN_S):
            await self._has_plugin.wait()
        if not self._has_plugin.is_set():
            raise Failure("opencode has not loaded fleettrio's plugin; check whether a policy blocks plugins")
        self._reports.close()
        self._supervisor.introduce(f"opencode {session.version}", session.model)

    def handle(self, message: Json) -> None:
        params = as_object(message.get("params"))
        match message["method"]:
            case "_fleettrio/loaded":
                self._has_plugin.set()
            case "_fleettrio/failed":
                raise Failure(f"fleettrio's plugin cannot follow opencode's events: {params.get('message')}")
            case "_fleettrio/usage":
                tokens = (count(params.get("input")), count(params.get("output")))
                self._supervisor.spend(str(params.get("id")), str(params.get("model")), *tokens)
            case "_fleettrio/question":
                questions = objects(params.get("questions"))
                self._supervisor.decline("\n".join(str(each.get("question")) for each in questions))
            case "_fleettrio/error" if self._is_own(params):
                self._side.outage = outage_in_error(Fields(params)) or self._side.retrying  # it has given up
            case "_fleettrio/idle" if self._is_own(params):
                self._side.problem = problem_of_finish(str(params.get("finish")))
                self._is_idle = True
            case _:
                super().handle(message)

    def _report(self, problem: str, outage: Outage | None) -> None:
        super()._report(problem, self._side.outage or outage)  # the plugin also knows when a limit ends

    def _decide(self, request: Request) -> None:
        request.close(request.option(allow=True))
