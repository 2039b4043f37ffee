"""Drive `codex app-server`, as observed in 0.177.4."""

import contextlib
import os
import re
import shlex

lazy import trio

from fleettrio import __version__
from fleettrio._util.answers import shorten
from fleettrio.acp.adapter import Spawner, run_driver
from fleettrio.acp.connection import AgentError, Connection, Failure, Json, as_object, objects
from fleettrio.acp.headless.driver import METERED, Driver, no_login, no_model, usage_limit
from fleettrio.acp.headless.supervisor import Supervisor, count
from fleettrio.acp.lines import record
from fleettrio.integrations.acp.command import AcpCommand
from fleettrio.integrations.acp.errors import outage_in_retry
from fleettrio.integrations.harnesses.allowed import DECIDE
from fleettrio.integrations.harnesses.codex.answers import is_partial_answer, joined
from fleettrio.integrations.harnesses.codex.launch import NO_SANDBOX, sandbox_for, thread_options
from fleettrio.integrations.harnesses.outages import classify

_SHELL = re.compile(r"(/usr|/usr/local|/opt/homebrew)?/bin/(ba|da|z)?sh")
_AFTER_SUBAGENTS = "Your subagents have finished. Complete the task, and give your answer for all of it."
_AFTER_OVERFLOW = "Your context was full. Complete the task, and give your answer for all of it."
_MAX_SUMMARY = 200
_MAIN_QUOTA = "codex"
_QUOTA_S = 10.0


def run(command: AcpCommand, saved: str) -> None:
    supervisor = Supervisor(command)
    argv = supervisor.command("app-server")
    run_driver(argv, saved, lambda agent, spawn: Codex(agent, supervisor, spawn), Connection)


class Codex(Driver):
    """A task's turn lasts until its subagents have ended, and the model has had their results."""

    def __init__(self, agent: Connection, supervisor: Supervisor, spawn: Spawner) -> None:
        super().__init__(agent, supervisor, spawn)
        self._model = ""
        self._answer = ""
        self._partial_answers: list[str] = []
        """The parts of the answer that later messages continue, and do not replace."""
        self._running: dict[str, str] = {}
        """The running turn of each thread."""
        self._subagents: set[str] = set()
        """The threads that have been given work that has not ended."""
        self._is_waiting = False
        """Whether only subagents keep the turn open."""
        self._reset_ms = 0
        self._prompted = ""
        """The latest prompt."""
        self._has_subscription = False

    async def _open(self, saved: str) -> str:
        hello = await self._agent.call("initialize", clientInfo={"name": "fleettrio", "version": __version__})
        version = str(hello.get("userAgent")).partition(" ")[0].partition("/")[2]
        notes = self._supervisor.check_version(version)
        await self._agent.send(method="initialized")
        login = await self._agent.call("account/read")
        if login.get("requiresOpenaiAuth") and not login.get("account"):
            raise no_login("Codex", "codex login")
        account = as_object(login.get("account"))
        self._has_subscription = account.get("type") == "chatgpt"
        notes += await self._check_model()
        await self._read_quota()
        sandbox = sandbox_for(self._supervisor.session, await self._allowed_sandboxes())
        options = thread_options(self._supervisor.session, sandbox)
        options |= {"threadId": saved, "excludeTurns": True} if saved else {}
        opened = await self._agent.call("thread/resume" if saved else "thread/start", **options)
        _check_sandbox(sandbox, as_object(opened.get("sandbox")).get("type"))
        self._model = str(opened.get("model", ""))
        program = f"Codex {version}"
        logins = {"chatgpt": f"the login for ChatGPT {account.get('planType')}", "apiKey": METERED}
        used = logins.get(str(account.get("type")), f"the provider {opened.get('modelProvider')}")
        self._supervisor.introduce(program, self._model, *notes, login=used)
        self.session = str(as_object(opened.get("thread")).get("id"))
        return program

    async def _allowed_sandboxes(self) -> object:
        """Return the modes that a company's policy allows, or None. It may come from a file or from the account."""
        with contextlib.suppress(AgentError):  # the thread shows its sandbox too
            policy = as_object((await self._agent.call("configRequirements/read")).get("requirements"))
            return policy.get("allowedSandboxModes")
        return None

    async def _check_model(self) -> list[str]:
        """Refuse a model that a subscription lacks. Other accounts have more than Codex lists, and so get a note."""
        if not (model := self._supervisor.permit.model):
            return []
        models = [*objects((await self._agent.call("model/list", includeHidden=True)).get("data"))]
        if any(each.get("model") == model for each in models):
            return []
        if self._has_subscription:
            raise no_model("Codex", model, [str(each.get("model")) for each in models if not each.get("hidden")])
        return ["Codex does not list this model"]

    async def _read_quota(self) -> None:
        """Ask for the main quota. Of a response's quotas, Codex reports only the last."""
        if self._has_subscription:
            with trio.move_on_after(_QUOTA_S), contextlib.suppress(AgentError):
                self._on_quota(as_object((await self._agent.call("account/rateLimits/read")).get("rateLimits")))

    async def _prompt(self, text: str) -> None:
        self._answer = ""
        self._partial_answers = []
        self._prompted = text
        await self._agent.call("turn/start", threadId=self.session, input=[{"type": "text", "text": text}])

    async def _interrupt(self) -> None:
        if self._is_waiting:
            self._is_waiting = False
            self._fail({"message": "interrupted"})
        for thread, turn in [*self._running.items()]:
            with contextlib.suppress(AgentError):
                await self._agent.call("turn/interrupt", threadId=thread, turnId=turn)

    def handle(self, message: Json) -> None:
        params = as_object(message.get("params"))
        thread = str(params.get("threadId"))
        if "id" in message:
            return self._decide(message, params)
        match message["method"], params:
            case "turn/started", {"turn": {"id": str(turn)}}:
                self._running[thread] = turn
                self._subagents |= {thread} - {self.session}
                self._is_waiting &= thread != self.session
            case "turn/completed", {"turn": dict(turn)}:
                self._running.pop(thread, None)
                self._on_end(thread, turn)
            case "item/started" | "item/completed" as method, {"item": dict(item)}:
                self._on_item(item, is_own=thread == self.session, is_over=method == "item/completed")
            case "thread/tokenUsage/updated", {"tokenUsage": {"total": dict(total), "last": dict(last)}}:
                self._count(thread, total, last if self._running.get(thread) == params.get("turnId") else {})
            case "account/rateLimits/updated", {"rateLimits": dict(limits)}:
                if not self._on_quota(limits):
                    self._spawn(self._read_quota)
            case "error", {"willRetry": True, "error": dict(error)} if thread == self.session:
                self._on_retry(outage_in_retry(error | {"willRetry": True}))
            case str(method), _ if method.startswith("item/") and method.lower().endswith("delta"):
                self._on_output()
        return None

    def _on_end(self, thread: str, turn: Json) -> None:
        self._subagents.discard(thread)
        if thread != self.session:
            if self._is_waiting and not self._subagents:
                self._is_waiting = False
                self._spawn(lambda: self._begin(_AFTER_SUBAGENTS))
        elif self._in_turn and turn.get("status") != "completed":
            self._fail(as_object(turn.get("error")) or {"message": f"the turn ended as {turn.get('status')}"})
        elif self._in_turn and self._subagents:
            self._is_waiting = True
        elif self._in_turn:
            self._finish(joined(self._partial_answers, self._answer), "", None)

    def _fail(self, error: Json) -> None:
        code = error.get("codexErrorInfo")
        if code == "contextWindowExceeded" and self._prompted != _AFTER_OVERFLOW:  # the next turn compacts the thread
            return self._spawn(lambda: self._begin(_AFTER_OVERFLOW))
        text = self._limit.text if self._limit else str(error.get("message") or "the turn failed")
        status = count(*(as_object(each).get("httpStatusCode") for each in as_object(code).values()))
        until_ms = self._reset_ms if code == "usageLimitExceeded" else 0
        return self._finish("", text, self._limit or classify(text, code=str(code), status=status, until_ms=until_ms))

    def _on_item(self, item: Json, *, is_own: bool, is_over: bool) -> None:
        if item.get("type") == "userMessage":
            return
        self._on_output()
        match item:
            case {"type": "agentMessage", "text": str(text)} if is_own and is_over:
                self._answer = text
                if is_partial_answer(item.get("phase")):
                    self._partial_answers.append(text)
                record(text)
            case {"type": "commandExecution"} if is_over:
                record(f"  -> {shorten(str(item.get('aggregatedOutput') or item.get('status')).strip(), _MAX_SUMMARY)}")
            case {"type": "commandExecution", "command": str(command)}:
                record(f"[command] {shorten(_unwrapped(command), _MAX_SUMMARY)}")
            case {"type": "fileChange"} if not is_over:
                record(f"[edit] {', '.join(str(change.get('path')) for change in objects(item.get('changes')))}")
            case {"type": "subAgentActivity", "kind": "started", "agentThreadId": str(thread)} if not is_over:
                self._subagents.add(thread)
            case {"type": str(kind)} if not is_over and kind not in ("agentMessage", "reasoning"):
                record(f"[{kind}] {item.get('tool') or item.get('query') or ''}".rstrip())

    def _count(self, thread: str, total: Json, last: Json) -> None:
        """A thread that was resumed or forked starts with earlier tokens."""
        inputs = count(total.get("inputTokens"))
        outputs = count(total.get("outputTokens"))
        earlier = (inputs - count(last.get("inputTokens")), outputs - count(last.get("outputTokens")))
        self._supervisor.skip(thread, *earlier)
        self._supervisor.spend(thread, self._model, inputs, outputs)

    def _on_quota(self, quota: Json) -> bool:
        """Record a quota, and return whether it is the main one. Beyond that, Codex spends the account's credits."""
        is_main = quota.get("limitId") in (None, _MAIN_QUOTA)
        label = "" if is_main else f"{quota.get('limitName') or quota['limitId']} "
        windows = [*objects([quota.get("primary"), quota.get("secondary")])]
        self._supervisor.report_quota(
            (label + _name(each), each.get("usedPercent"), each.get("resetsAt")) for each in windows
        )
        resets = [count(each.get("resetsAt")) for each in windows if count(each.get("usedPercent")) >= 100]
        if is_main or resets:
            self._reset_ms = 1_000 * max(resets, default=0)
        has_credits = as_object(quota.get("credits")).get("hasCredits")
        if is_main and resets and has_credits and not self._supervisor.permit.overage:
            self._stop_at(usage_limit(max(resets), is_paid=True))
        return is_main

    def _decide(self, request: Json, params: Json) -> None:
        result: Json
        match request["method"]:
            case "item/commandExecution/requestApproval" | "item/fileChange/requestApproval":
                result = {"decision": "accept"}
            case "item/permissions/requestApproval":
                result = {"permissions": params.get("permissions"), "scope": "turn"}
            case "mcpServer/elicitation/request":
                self._supervisor.deny(f"MCP server {params.get('serverName')}", {"message": params.get("message")})
                result = {"action": "decline"}
            case "item/tool/requestUserInput":
                questions = [*objects(params.get("questions"))]
                self._supervisor.decline("\n".join(str(each.get("question")) for each in questions))
                result = {"answers": {str(each.get("id")): {"answers": [DECIDE]} for each in questions}}
            case _:
                return self._refuse_unknown(request)
        return self._respond(request, result=result)


def _check_sandbox(wanted: str, applied: object) -> None:
    """Codex takes a narrower one without an error."""
    if applied == "readOnly" or (applied == "workspaceWrite" and wanted == NO_SANDBOX):
        raise Failure(f"Codex applies its sandbox {applied} in place of {wanted}; see its managed settings")


def _unwrapped(command: str) -> str:
    """Return the line that Codex gives to the system's shell, or else the whole command."""
    with contextlib.suppress(ValueError):
        match shlex.split(command):
            case [shell, "-c" | "-lc", line] if _SHELL.fullmatch(shell) or shell == os.environ.get("SHELL"):
                return line
    return command


def _name(window: Json) -> str:
    minutes = count(window.get("windowDurationMins"))
    size, unit = next(each for each in ((1_440, "d"), (60, "h"), (1, "m")) if minutes % each[0] == 0)
    return f"{minutes // size}{unit}" if minutes else "current"
