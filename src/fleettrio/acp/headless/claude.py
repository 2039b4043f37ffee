"""Drive `claude -p` through `stream-json` and its control requests, as observed in 2.1.358."""

import contextlib
import json
import uuid

lazy import trio

from fleettrio.acp.adapter import Spawner, run_driver
from fleettrio.acp.connection import AgentError, Connection, Failure, Json, as_object, objects
from fleettrio.acp.headless.driver import METERED, Driver, no_login, no_model, usage_limit
from fleettrio.acp.headless.supervisor import Supervisor, count
from fleettrio.acp.lines import record
from fleettrio.acp.sdk_records import SdkRecords
from fleettrio.core.model.outage import Outage
from fleettrio.integrations.acp.command import AcpCommand
from fleettrio.integrations.harnesses.allowed import DECIDE, DENIAL, covers
from fleettrio.integrations.harnesses.claude import configuration
from fleettrio.integrations.harnesses.claude.guards import ENFORCED_SANDBOX
from fleettrio.integrations.harnesses.claude.launch import API_KEY, may_use_key, permit, unapproved_servers
from fleettrio.integrations.harnesses.claude.settings import PROJECT_SETTINGS
from fleettrio.integrations.harnesses.claude.steering import ignored_variables
from fleettrio.integrations.harnesses.final_message import FinalMessage
from fleettrio.integrations.harnesses.launch import Launch
from fleettrio.integrations.harnesses.outages import classify
from fleettrio.integrations.harnesses.programs import MCP_NAME
from fleettrio.integrations.harnesses.stream_errors import StreamErrors
from fleettrio.integrations.harnesses.stream_work import SUBTYPES, is_unprompted
from fleettrio.integrations.harnesses.unattended import Unattended
from fleettrio.transports.base import Turn
from fleettrio.transports.text.stream_dialects import STREAM_JSON

_OPTIONS = (
    *("-p", "--input-format=stream-json", "--output-format=stream-json", "--verbose", "--include-partial-messages"),
    *("--permission-prompt-tool=stdio", "--disallowedTools=EnterPlanMode"),  # nobody could approve a plan
)
_WINDOWS = {"five_hour": "5h", "seven_day": "7d", "seven_day_overage_included": "per-model 7d"}
_NO_TOOLS = (
    "Claude Code has not connected the MCP server `{}` ({}), so its model could not report a failure; "
    "allow that server in its settings, such as allowedMcpServers"
)
_REST = "rest"
"""The total of the tokens that no message shows, such as those of a compaction."""


def run(command: AcpCommand, saved: str) -> None:
    supervisor = Supervisor(command)
    conversation = saved or str(uuid.uuid4())
    argv = supervisor.command(*claude_arguments(supervisor.session, conversation, is_new=not saved))
    run_driver(argv, saved, lambda agent, spawn: Claude(agent, supervisor, spawn, conversation), Control)


def claude_arguments(session: Unattended, conversation: str, *, is_new: bool) -> tuple[str, ...]:
    """Without a terminal, Claude Code ignores what the project's settings allow, so that is passed on.

    With `Bash` allowed, the parts of a command that need no person do not hide one that does.
    """
    allowed = ["Bash", *configuration.PERMISSIONS, *session.merged("permissions.allow", PROJECT_SETTINGS)]
    servers = json.dumps({"mcpServers": {MCP_NAME: configuration.mcp_entry()}})
    plan = Launch((*_OPTIONS, "--mcp-config", servers, "--settings", json.dumps({"permissions": {"allow": allowed}})))
    plan = plan.adding("--session-id" if is_new else "--resume", conversation)
    if session.permit.model:
        plan = plan.adding(f"--model={session.permit.model}")
    return permit(plan, session).arguments


class Control(Connection):
    """Presents control requests as JSON-RPC, and any other record as a notification whose method is its type."""

    def _encode(self, message: Json) -> Json:
        match message:
            case {"id": number, "method": method, "params": params}:
                return {"type": "control_request", "request_id": str(number), "request": {"subtype": method, **params}}
            case {"method": method, "params": params}:
                return {"type": method, **params}
            case {"error": error}:
                response = {"subtype": "error", "error": error["message"]}
            case _:
                response = {"subtype": "success", "response": message["result"]}
        return {"type": "control_response", "response": {"request_id": message["id"], **response}}

    def _decode(self, message: Json) -> Json:
        match message:
            case {"type": "control_request", "request_id": number, "request": dict(request)}:
                return {"id": number, "method": str(request.get("subtype")), "params": request}
            case {"type": "control_response", "response": {"request_id": str(number)} as reply} if number.isdecimal():
                error = reply.get("error") and {"message": reply["error"], "code": reply.get("error_code")}
                return {"id": int(number), "result": reply.get("response"), "error": error}
            case {"type": str(kind)}:
                return {"method": kind, "params": message}
        return message


class Claude(Driver):
    """`conversation` is the id on its command line."""

    def __init__(self, agent: Connection, supervisor: Supervisor, spawn: Spawner, conversation: str) -> None:
        super().__init__(agent, supervisor, spawn)
        self._conversation = conversation
        self._sdk = SdkRecords()
        self._final = FinalMessage()
        self._errors = StreamErrors()
        self._messages: dict[object, Json] = {}
        """The latest message of the agent and of each subagent."""
        self._inputs: dict[object, Json] = {}
        """The input of each running tool call."""

    async def _open(self, saved: str) -> str:
        hello = await self._agent.call("initialize")
        version = str(hello.get("claude_code_version", ""))
        notes = self._supervisor.check_version(version)
        if hello.get("sandbox_enabled") and not self._supervisor.permit.everything:
            raise Failure(ENFORCED_SANDBOX)
        login = await self._select_login(as_object(hello.get("account")))
        models = (each for each in objects(hello.get("models")) if each.get("description") != "Custom model")
        await self._check_model([str(each.get("value")) for each in models])
        if saved:  # it may have restored its totals
            earlier = as_object((await self._ask("get_usage")).get("session")).get("model_usage")
            self._supervisor.skip("earlier", *_total(earlier))
        while (status := _status(await self._agent.call("mcp_status"))) == "pending":  # noqa: ASYNC110 - no event
            await trio.sleep(0.1)
        if status != "connected":
            raise Failure(_NO_TOOLS.format(MCP_NAME, status))
        program = f"Claude Code {version}".strip()
        model = as_object((await self._ask("get_settings")).get("applied")).get("model", "")
        self._supervisor.introduce(program, model, *notes, *_project_notes(self._supervisor.session), login=login)
        self.session = self._conversation
        return program

    async def _select_login(self, account: Json) -> str:
        """Switch to the login that its terminal would use, and describe that."""
        has_login = account.get("tokenSource") != "none"
        if account.get("apiKeySource") == API_KEY and not may_use_key(self._supervisor.session, has_login=has_login):
            await self._agent.call("apply_flag_settings", settings={"env": {API_KEY: ""}})
            account = as_object((await self._agent.call("initialize")).get("account"))
        match account:
            case {"apiProvider": str(provider)} if provider != "firstParty":
                return f"the provider {provider}"
            case {"subscriptionType": str(plan)}:
                return f"the login for {plan}"
            case {"apiKeySource": str(source)}:
                return f"{METERED} ({source})"
            case {"tokenSource": "none"}:
                raise no_login("Claude Code", "claude auth login")
        return f"the login from {account.get('tokenSource', 'claude.ai')}"

    async def _check_model(self, listed: list[str]) -> None:
        """It starts with any name, and lists it as custom, but asks its provider about one to which it is switched."""
        if (model := self._supervisor.permit.model) and model not in listed:
            try:
                await self._agent.call("set_model", model=model)
            except AgentError as error:
                if error.fields.get("code") == "not_found":
                    raise no_model("Claude Code", model, listed) from None

    async def _ask(self, method: str, **params: object) -> Json:
        """Make a request that the work does not depend on."""
        with contextlib.suppress(AgentError):
            return await self._agent.call(method, **params)
        return {}

    async def _prompt(self, text: str) -> None:
        self._errors = StreamErrors()
        message = {"role": "user", "content": [{"type": "text", "text": text}]}
        await self._agent.send(method="user", params={"message": message, "uuid": str(uuid.uuid4())})

    async def _interrupt(self) -> None:
        await self._ask("interrupt")

    def handle(self, message: Json) -> None:
        event = as_object(message.get("params"))
        if "id" in message:
            is_known = message["method"] == "can_use_tool"
            return self._respond(message, result=self._decide(event)) if is_known else self._refuse_unknown(message)
        if event.get("type") == "result" and self._limit:  # a turn that was cut short can end as a success
            event |= {"is_error": True, "api_error_status": 429, "result": self._limit.text}
        self._final.observe(event)
        self._errors.observe(event)
        if event.get("type") in ("assistant", "user") and (text := STREAM_JSON.describe(json.dumps(event).encode())):
            record(text)
        self._observe(event)
        if event.get("type") == "result" and self._in_turn and not is_unprompted(event):
            return self._end_turn(event)
        if event.get("type") != "system" or event.get("subtype") in SUBTYPES:
            self._sdk.observe(event, in_turn=False)
        return None

    def _observe(self, event: Json) -> None:
        owner = event.get("parent_tool_use_id")
        match event:
            case {"type": "stream_event", "event": {"type": "message_start", "message": dict(message)}}:
                self._messages[owner] = message
                self._count(message)
            case {"type": "stream_event", "event": {"type": "message_delta", "usage": usage}}:
                self._count(self._messages.get(owner, {}) | {"usage": usage})
            case {"type": "stream_event"}:
                self._on_output()
            case {"type": "assistant", "message": dict(message)} if not event.get("error"):
                self._on_output()
                self._count(message)
                calls = (block for block in objects(message.get("content")) if block.get("type") == "tool_use")
                self._inputs |= {call.get("id"): as_object(call.get("input")) for call in calls}
            case {"type": "result"}:
                self._inputs.clear()
                self._count_rest(as_object(event.get("modelUsage")))
            case {"type": "rate_limit_event", "rate_limit_info": dict(info)}:
                self._supervisor.report_quota(
                    (_WINDOWS.get(key, key), 100 * used, window.get("resetsAt"))
                    for key, window in as_object(info.get("unifiedWindows")).items()
                    if isinstance(used := as_object(window).get("utilization"), (int, float))
                )
                self._stop_at(_limit_in(info, may_pay=self._supervisor.permit.overage))
            case {"type": "system", "subtype": "init"}:  # it starts a turn by itself after background work
                self._stop_at(self._limit)
            case {"type": "system", "subtype": "api_retry"}:
                code = str(event.get("error"))
                self._on_retry(classify(code, code=code, status=count(event.get("error_status"))))
            case {"type": "system", "subtype": "permission_denied"}:
                given = self._inputs.get(event.get("tool_use_id"), {})
                self._supervisor.deny(f"{event.get('tool_name')} (denied by the client's own rules)", given)

    def _decide(self, request: Json) -> Json:
        tool = str(request.get("tool_name"))
        given = as_object(request.get("input"))
        permit = self._supervisor.permit
        if tool == "AskUserQuestion":
            self._supervisor.decline("\n".join(str(each.get("question")) for each in objects(given.get("questions"))))
            return {"behavior": "deny", "message": DECIDE}
        command = given.get("command") if tool == "Bash" else None
        if permit.everything or not _needs_person(tool, request) or covers(permit.prefixes, command):
            return {"behavior": "allow", "updatedInput": given}
        self._supervisor.deny(tool, given)
        return {"behavior": "deny", "message": DENIAL}

    def _count(self, message: Json) -> None:
        usage = as_object(message.get("usage"))
        inputs = count(*(usage.get(f"{kind}input_tokens") for kind in ("", "cache_creation_", "cache_read_")))
        model = str(message.get("model", ""))
        self._supervisor.spend(str(message.get("id")), model, inputs, count(usage.get("output_tokens")))

    def _count_rest(self, by_model: Json) -> None:
        inputs, outputs = _total(by_model)
        known_inputs, known_outputs = self._supervisor.spent_besides(_REST)
        self._supervisor.spend(_REST, "", inputs - known_inputs, outputs - known_outputs)

    def _end_turn(self, result: Json) -> None:
        turn = STREAM_JSON.decode(result)
        assert isinstance(turn, Turn)
        words = (turn.words or b"").decode()
        if turn.how == "done":
            self._finish(self._final.whole(words) or words, "", None)
        else:
            self._finish("", turn.detail or "the turn failed", self._limit or self._errors.outage(result, turn.detail))
        self._final = FinalMessage()


def _needs_person(tool: str, request: Json) -> bool:
    """Return whether its user wants to be asked, or the boundary would not contain the effect."""
    if tool.startswith("mcp__"):
        return not tool.startswith(f"mcp__{MCP_NAME}__")  # a managed policy can drop the rule that allows ours
    match request:
        case {"decision_reason_type": "rule"} | {"matched_ask_rule": dict()} | {"decision_reason_code": "wide_removal"}:
            return True
        case {"decision_reason_type": "subcommandResults"}:  # only a rule for one of its parts leaves it unexplained
            return not (request.get("decision_reason") or request.get("permission_suggestions"))
    return False


def _total(by_model: object) -> tuple[int, int]:
    usages = [*map(as_object, as_object(by_model).values())]
    keys = ("inputTokens", "cacheCreationInputTokens", "cacheReadInputTokens")
    inputs = count(*(usage.get(key) for usage in usages for key in keys))
    return inputs, count(*(usage.get("outputTokens") for usage in usages))


def _limit_in(info: Json, *, may_pay: bool) -> Outage | None:
    """Return the limit beyond which it works, on paid usage or on a grace allowance in which its model must wrap up."""
    is_paid = bool(info.get("isUsingOverage") or info.get("overageInUse"))
    if not (is_paid or info.get("rateLimitGraceActive")):
        return None
    is_paid |= info.get("overageStatus") in ("allowed", "allowed_warning")
    return None if is_paid and may_pay else usage_limit(count(info.get("resetsAt")), is_paid=is_paid)


def _status(servers: Json) -> object:
    own = (each for each in objects(servers.get("mcpServers")) if each.get("name") == MCP_NAME)
    return next(own, {}).get("status", "blocked")


def _project_notes(session: Unattended) -> list[str]:
    """Name what a terminal would have asked about, or would have applied."""
    found = {
        "runs the project's hooks for": sorted({*session.merged("hooks", PROJECT_SETTINGS)}),
        "leaves off the MCP servers that your settings have not approved:": unapproved_servers(session),
        "ignores the project's values of": [] if session.permit.everything else ignored_variables(session),
    }
    return [f"{text} {', '.join(names)}" for text, names in found.items() if names]
