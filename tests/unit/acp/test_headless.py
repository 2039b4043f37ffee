"""The drivers act on a client's signals. `tests/real/test_signals.py` gets the same ones from the real clients."""

import json
import subprocess
import sys
import time

import pytest
import trio
import trio.testing

from fleettrio._util.answers import has_omission
from fleettrio.acp.connection import Connection, Failure
from fleettrio.acp.headless.claude import Claude, Control
from fleettrio.acp.headless.codex import Codex
from fleettrio.acp.headless.supervisor import Supervisor
from fleettrio.core.model.permit import Permit
from fleettrio.errors import ConfigError
from fleettrio.integrations.acp.command import AcpCommand
from fleettrio.integrations.harnesses.headless import HEADLESS_CLIENTS
from fleettrio.integrations.harnesses.journal import read_entries

RESET = int(time.time()) + 86_400
SUCCESS = {"type": "result", "subtype": "success", "is_error": False, "result": "Done."}
CLAUDE = {
    "initialize": {"account": {"subscriptionType": "Claude Max"}, "claude_code_version": "2.1.358"},
    "mcp_status": {"mcpServers": [{"name": "fleet", "status": "connected"}]},
}
CODEX = {
    "initialize": {"userAgent": "fleettrio/0.177.4 (Linux)"},
    "account/read": {"account": {"type": "chatgpt", "planType": "plus"}},
    "thread/start": {"thread": {"id": "t"}},
    "model/list": {"data": [{"model": "known"}]},
}


@pytest.fixture
def converse(tmp_path, monkeypatch, capfd):
    """Open a driver, begin a turn, and play the records. A list among the `replies` has one for each request."""
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.delenv("CLAUDE_CONFIG_DIR", raising=False)
    monkeypatch.chdir(tmp_path)

    class Conversation:
        def __init__(self, client, *records, replies=(), **permit):
            self._is_claude = client == "claude"
            self._replies = (CLAUDE if self._is_claude else CODEX) | dict(replies)
            self.requests = []
            self.responses = []
            journal = tmp_path / "journal"
            command = AcpCommand((client,), permit=Permit(journal=str(journal), **permit), worktree=str(tmp_path))
            try:
                trio.run(self._main, Supervisor(command), records)
            except ExceptionGroup as group:
                raise group.exceptions[0] from None
            lines = [*map(json.loads, capfd.readouterr().out.splitlines())]
            results = (line for line in lines if line["type"] == "result")
            self.results = [line["outage"] or line["problem"] or line["text"] for line in results]
            self.entries = read_entries(journal)[0]

        async def _main(self, supervisor, records):
            self._output, lines = trio.testing.memory_stream_one_way_pair()
            agent = (Control if self._is_claude else Connection)(self, lines)
            async with trio.open_nursery() as nursery:
                arguments = (agent, supervisor, nursery.start_soon)
                driver = Claude(*arguments, "c") if self._is_claude else Codex(*arguments)
                nursery.start_soon(agent.read, driver.handle)
                await driver._open("")
                driver._in_turn = True
                await driver._begin("task")
                for each in records:
                    await self._write(each)
                    await trio.testing.wait_all_tasks_blocked()
                nursery.cancel_scope.cancel()

        async def _write(self, record):
            await self._output.send_all(json.dumps(record).encode() + b"\n")

        async def send_all(self, line):
            match json.loads(line):
                case {"request_id": number, "request": {"subtype": method}} | {"id": number, "method": method}:
                    self.requests.append(method)
                    reply = self._replies.get(method, {})
                    reply = reply.pop(0) if isinstance(reply, list) else reply
                    response = {"request_id": number} | (reply if "error" in reply else {"response": reply})
                    control = {"type": "control_response", "response": response}
                    await self._write(control if self._is_claude else {"id": number, "result": reply})
                case {"response": {"response": response}}:
                    self.responses.append(response)

    return Conversation


def limit_event(**info):
    return {"type": "rate_limit_event", "rate_limit_info": {"status": "allowed", "resetsAt": RESET} | info}


def request(tool, command="", questions=(), **reason):
    asked = {
        "subtype": "can_use_tool",
        "tool_name": tool,
        "input": {"command": command, "questions": questions},
    } | reason
    return {"type": "control_request", "request_id": "r", "request": asked}


def quota(used, name="codex", *, has_credits=False):
    window = {"usedPercent": used, "windowDurationMins": 300, "resetsAt": RESET}
    return {"rateLimits": {"limitId": name, "primary": window, "credits": {"hasCredits": has_credits}}}


def turn(event, **fields):
    return {"method": f"turn/{event}", "params": {"threadId": "t", "turn": {"id": "u", **fields}}}


def is_limit(result):
    return isinstance(result, dict) and (result["reason"], result["until"]) == ("usage-limit", 1_000 * RESET)


@pytest.mark.parametrize(
    ("info", "stops", "stops_with_overage"),
    [
        ({"overageStatus": "allowed"}, False, False),
        ({"rateLimitGraceActive": True}, True, True),
        ({"rateLimitGraceActive": True, "resetsAt": 1}, False, False),
        ({"rateLimitGraceActive": True, "overageStatus": "allowed"}, True, False),
        ({"status": "rejected", "isUsingOverage": True}, True, False),
        ({"overageInUse": True}, True, False),
    ],
)
def test_claude_stops_beyond_its_limit_unless_it_can_and_may_pay(converse, info, stops, stops_with_overage):
    for overage, is_stopped in ((False, stops), (True, stops_with_overage)):
        done = converse("claude", limit_event(**info), SUCCESS, overage=overage)
        assert ("interrupt" in done.requests) == is_stopped
        assert [*map(is_limit, done.results)] == [True] if is_stopped else done.results == ["Done."]


@pytest.mark.parametrize(
    ("answers", "has_login", "uses_key"),
    [
        ({"approved": ["k" * 20]}, True, True),
        ({"approved": ["other"]}, True, False),
        ({"rejected": ["other"]}, False, True),
        ({"rejected": ["k" * 20]}, False, False),
    ],
)
def test_claude_uses_a_key_as_its_terminal_would(converse, tmp_path, monkeypatch, answers, has_login, uses_key):
    monkeypatch.setenv("ANTHROPIC_API_KEY", f"sk-{'k' * 30}")
    (tmp_path / ".claude.json").write_text(json.dumps({"customApiKeyResponses": answers}))
    account = {"tokenSource": "claude.ai" if has_login else "none", "apiKeySource": "ANTHROPIC_API_KEY"}
    done = converse("claude", replies={"initialize": [{"account": account}, CLAUDE["initialize"]]})
    assert ("apply_flag_settings" in done.requests) != uses_key
    assert ("with an API key" if uses_key else "with the login for Claude Max") in done.entries[0].about


@pytest.mark.parametrize(
    ("client", "replies", "problem"),
    [
        ("claude", {"mcp_status": {"mcpServers": []}}, "has not connected"),
        ("claude", {"set_model": {"error": "not found", "error_code": "not_found"}}, "lacks the model m"),
        ("codex", {}, "lacks the model m.* known"),
    ],
)
def test_a_client_without_its_tools_or_its_model_does_not_start(converse, client, replies, problem):
    with pytest.raises(Failure, match=problem):
        converse(client, replies=replies, model="m")


def test_claude_starts_if_its_model_cannot_be_checked(converse):
    replies = {"set_model": {"error": "no network", "error_code": "check_failed"}}
    assert converse("claude", SUCCESS, replies=replies, model="m").results == ["Done."]


def test_claude_may_use_the_tools_of_the_fleet_but_not_those_of_another_server(converse):
    done = converse("claude", request("mcp__fleet__fleet_reply"), request("mcp__fleets__fleet_reply"))
    assert [each["behavior"] for each in done.responses] == ["allow", "deny"]


@pytest.mark.parametrize("everything", [False, True])
def test_claude_is_denied_only_what_needs_a_person(converse, everything):
    requests = [
        request("Bash", "python -c pass"),
        request("Write", decision_reason_type="safetyCheck"),
        request("Bash", "git tag v1", decision_reason_type="rule"),
        request("Bash", "a; b", decision_reason_type="subcommandResults", decision_reason="a sensitive file"),
        request("Bash", "git push", decision_reason_type="rule"),
        request("Bash", "(git push)", decision_reason_type="other", matched_ask_rule={"tool_name": "Bash"}),
        request("Bash", "git push | cat", decision_reason_type="subcommandResults"),
        request("Bash", "rm -rf ~", decision_reason_type="other", decision_reason_code="wide_removal"),
    ]
    done = converse("claude", *requests, prefixes=("git tag",), everything=everything)
    assert [each["behavior"] == "allow" for each in done.responses] == [True] * 4 + [everything] * 4
    assert len([entry for entry in done.entries if entry.denied]) == 4 * (not everything)


@pytest.mark.parametrize(
    ("client", "hello"), [("claude", {"claude_code_version": "3.0.0"}), ("codex", {"userAgent": "fleettrio/1.0.0 (x)"})]
)
def test_a_client_that_has_updated_itself_to_an_untested_version_gets_no_task(converse, client, hello):
    with pytest.raises(ConfigError, match="not been tested"):
        converse(client, replies={"initialize": hello})


@pytest.mark.parametrize(
    ("fields", "is_marked"),
    [
        ({"stop_reason": "end_turn", "terminal_reason": "completed"}, False),
        ({"stop_reason": "server_timeout", "terminal_reason": "completed"}, True),
        ({"stop_reason": "tool_use", "terminal_reason": "hook_stopped", "result": ""}, True),
        ({"terminal_reason": "a_new_reason"}, True),
        ({"subtype": "a_new_subtype"}, True),
    ],
)
def test_a_success_of_claude_code_is_marked_unless_it_is_known_to_be_whole(converse, fields, is_marked):
    said = {"type": "assistant", "message": {"id": "1", "content": [{"type": "text", "text": "Done."}]}}
    (answer,) = converse("claude", said, SUCCESS | fields).results
    assert has_omission(answer.encode()) == is_marked


def test_a_driver_can_start_its_client_before_the_slowest_imports():
    modules = ", ".join(
        f"fleettrio.acp.{name}" for name in ("__main__", *(f"headless.{each}" for each in HEADLESS_CLIENTS))
    )
    loaded = subprocess.check_output([sys.executable, "-c", f"import sys, {modules}; print(*sys.modules)"], text=True)
    assert {"trio", "fleettrio.client", "fleettrio.config.settings"}.intersection(loaded.split()) == set()


def test_half_an_emoji_does_not_end_a_turn(converse):
    cut = "cut \ud83d"
    tool_result = {"type": "user", "message": {"content": [{"type": "tool_result", "content": cut}]}}
    requests = (request("Bash", command=f"echo {cut}"), request("AskUserQuestion", questions=[{"question": cut}]))
    done = converse("claude", tool_result, *requests, SUCCESS | {"result": cut})
    assert (done.results, done.entries[-1].question) == (["cut ?"], "cut ?")


def test_codex_reads_the_main_quota_if_it_reports_another(converse):
    update = {"method": "account/rateLimits/updated", "params": quota(0, "other")}
    done = converse("codex", update, replies={"account/rateLimits/read": [quota(10), quota(90)]})
    windows = [(each.name, each.used_percent) for entry in done.entries for each in entry.quota]
    assert windows == [("5h", 10), ("other 5h", 0), ("5h", 90)]


@pytest.mark.parametrize(("has_credits", "overage"), [(True, False), (True, True), (False, False)])
def test_codex_neither_starts_nor_continues_a_turn_on_credits_unless_it_may(converse, has_credits, overage):
    full = quota(100, has_credits=has_credits)
    stops = has_credits and not overage
    done = converse("codex", replies={"account/rateLimits/read": full}, overage=overage)
    assert ("turn/start" in done.requests, [*map(is_limit, done.results)]) == (not stops, [True] * stops)
    update = {"method": "account/rateLimits/updated", "params": full}
    done = converse("codex", turn("started"), update, turn("completed", status="interrupted"), overage=overage)
    assert ("turn/interrupt" in done.requests, [*map(is_limit, done.results)]) == (stops, [stops])


def test_codex_continues_once_after_its_context_has_overflowed(converse):
    overflow = turn("completed", status="failed", error={"message": "full", "codexErrorInfo": "contextWindowExceeded"})
    done = converse("codex", overflow, overflow)
    assert (done.requests.count("turn/start"), done.results) == (2, ["full"])


@pytest.mark.parametrize("last_phase", ["final_answer", "partial_answer", None])
def test_codex_answers_with_its_partial_answers_and_its_last_message(converse, last_phase):
    def message(text, phase, thread="t"):
        item = {"type": "agentMessage", "text": text, "phase": phase}
        return {"method": "item/completed", "params": {"threadId": thread, "item": item}}

    done = converse(
        "codex",
        message("Not done: the printer.", "partial_answer"),
        message("Running the check.", "commentary"),
        message("A subagent's part.", "partial_answer", "other"),
        message("Nor the scanner.", "a_new_phase"),
        message("It passes.", last_phase),
        turn("completed", status="completed"),
    )
    assert done.results == ["Not done: the printer.\n\nNor the scanner.\n\nIt passes."]
