"""What the real clients tell a run about their login, their limits, their model and their provider."""

import base64
import contextlib
import json
import os
import re
import socket
import time

import pytest

from fleettrio.errors import FAILED
from fleettrio.testing.fleet import Fleet
from tests.real.harnesses import CLIENTS
from tests.real.harnesses.claude import KEY
from tests.real.model import Handler, Model
from tests.support.e2e.teams import new_project
from tests.support.runs import await_run, changed, review, run, shown

RESET_S = 30
MAX_LOGIN = {
    ".claude/.credentials.json": {
        "claudeAiOauth": {
            "accessToken": "login",
            "refreshToken": "none",
            "expiresAt": 2**42,
            "scopes": ["user:inference", "user:profile"],
            "subscriptionType": "max",
        }
    }
}
GRACE = {"status": "allowed", "grace-status": "active", "grace-5h-utilization": 0.2}
OVERAGE = {"status": "rejected", "overage-status": "allowed"}


class AccountHandler(Handler):
    def do_GET(self):  # noqa: N802 - the server calls it by this name
        if self.path.endswith("/usage"):
            return self._answer(json.dumps(self.server.usage()).encode(), "application/json")
        if self.path.endswith("/accounts/check"):
            routing = {"workspace_backend_origin": "https://127.0.0.1", "account_routing_override": "NO_CONSTRAINT"}
            return self._answer(json.dumps({"accounts": [{"id": "test", **routing}]}).encode(), "application/json")
        return super().do_GET()

    def do_POST(self):  # noqa: N802 - as above
        if "/v1/" in self.path:
            self.server.credentials.add(self.headers["x-api-key"] or self.headers["authorization"])
        super().do_POST()


class Provider(Model):
    """Listens on a socket that is already bound. Its limits end at `resets_at`."""

    def __init__(self, bound):
        self._bound = bound
        self.credentials = set()
        self.resets_at = 0
        self.limited = {}
        """The headers until the reset."""
        self.used_percent = 0
        self.has_credits = False
        self.input_tokens = []
        """What the next responses report."""
        super().__init__()
        self.RequestHandlerClass = AccountHandler

    def server_bind(self):
        self.socket.close()
        self.socket = self._bound
        self.server_port = self._bound.getsockname()[1]

    def decide(self, request):
        decision = super().decide(request)
        is_limited = time.time() < self.resets_at
        self.headers = self.limited if is_limited else {"anthropic-ratelimit-unified-status": "allowed"}
        return decision

    def tokens(self, request):
        return (self.input_tokens.pop(0) if self.input_tokens and request.get("tools") else 1), 1

    def usage(self):
        """Return the main quota of a ChatGPT account."""
        used = self.used_percent * (time.time() < self.resets_at)
        window = {"used_percent": used, "limit_window_seconds": 18_000, "reset_after_seconds": 1}
        limit = {"allowed": True, "limit_reached": False, "primary_window": window | {"reset_at": self.resets_at}}
        return {
            "plan_type": "plus",
            "rate_limit": limit,
            "credits": {"has_credits": self.has_credits, "unlimited": False},
        }

    def waited_for_reset(self, request):
        return self.arrivals[self.inputs[request]] > time.monotonic() - time.time() + self.resets_at

    def limit_claude(self, signal, reset_s):
        self.resets_at = int(time.time()) + reset_s
        fields = signal | {"reset": self.resets_at, "representative-claim": "five_hour"}
        self.limited = {f"anthropic-ratelimit-unified-{key}": value for key, value in fields.items()}


class Desk:
    """A project and a client's home. Its provider refuses connections until `listen`."""

    def __init__(self, folder, client, stack):
        self._client = client
        self._stack = stack
        self._socket = stack.enter_context(socket.socket())
        self._socket.bind(("127.0.0.1", 0))
        self.url = f"http://127.0.0.1:{self._socket.getsockname()[1]}"
        self.repo = new_project(folder)
        self.home = folder / "home"
        self.files = CLIENTS[client].files(self.url, "/nowhere")
        self.env = CLIENTS[client].env(self.url) | {"HTTPS_PROXY": self.url, "NO_PROXY": "127.0.0.1,localhost"}
        self.host = None

    def listen(self):
        model = self._stack.enter_context(Provider(self._socket))
        for name in ("first", "second"):
            command = {"cmd": f"touch {name}"} if self._client == "codex" else None
            model.calls[name] = (
                ("exec_command", command) if command else CLIENTS[self._client].shell_call(f"touch {name}")
            )
        return model

    def log_in_to_claude(self):
        self.files |= MAX_LOGIN
        del self.env["ANTHROPIC_API_KEY"]

    def log_in_to_chatgpt(self):
        claims = {"https://api.openai.com/auth": {"chatgpt_plan_type": "plus", "chatgpt_account_id": "test"}}
        token = f"test.{base64.urlsafe_b64encode(json.dumps(claims).encode()).decode().rstrip('=')}.test"
        tokens = {"id_token": token, "access_token": "login", "refresh_token": "none", "account_id": "test"}
        self.files[".codex/auth.json"] = {"tokens": tokens, "last_refresh": time.strftime("%FT%TZ", time.gmtime())}
        config = self.files[".codex/config.toml"].replace('env_key = "SCRIPT_KEY"', "requires_openai_auth = true")
        self.files[".codex/config.toml"] = f'chatgpt_base_url = "{self.url}"\n{config}'

    def run(self, tasks, *options):
        if not self.host:
            for name, content in self.files.items():
                (self.home / name).parent.mkdir(parents=True, exist_ok=True)
                (self.home / name).write_text(content if isinstance(content, str) else json.dumps(content))
            env = self.env | {"HOME": str(self.home), "PATH": os.environ["PATH"]}
            self.host = self._stack.enter_context(Fleet(None, "desk", env=env))["desk"]
        items = [f"Do part {n}.\n  {task}" for n, task in enumerate(tasks)]  # other tasks' prompts repeat a title
        done = run(self.host, self.repo, items, *options, agents=self._client)
        print(done.text, done.err)
        return done

    def await_stall(self):
        await_run(self.host, self.repo, lambda view: view.summary.state in ("stalled", "finished"), 180)
        view = shown(self.host, self.repo)
        assert view.summary.state == "stalled"
        return view

    def results(self):
        """Wait for a success, and return the attempts and the changed files of each task."""
        code, report = review(self.host, self.repo, "--wait")
        assert code == 0, report
        self.tasks = report["tasks"]
        return [(task["attempts"], changed(self.repo, report["base"], task["commit"] or "HEAD")) for task in self.tasks]


@pytest.fixture
def desk(request, tmp_path):
    marker = request.node.get_closest_marker("clients")
    with contextlib.ExitStack() as stack:
        yield Desk(tmp_path, marker.args[0] if marker else request.getfixturevalue("client"), stack)


def words(done):
    return " ".join(f"{done.text} {done.err}".split())


@pytest.mark.clients("claude")
@pytest.mark.parametrize("signal", [GRACE, OVERAGE], ids=["grace", "overage"])
def test_a_turn_beyond_the_usage_limit_is_no_answer_and_continues_after_the_reset(desk, signal):
    desk.log_in_to_claude()
    model = desk.listen()
    model.reactions = [("Begin", "CALL first"), ("", "HOLD limit SAY wrapped"), ("", "CALL second")]
    desk.run(["Begin."])
    await_run(desk.host, desk.repo, lambda _: len(model.inputs) == 2, 60)
    model.limit_claude(signal, RESET_S)
    model.gates["limit"].set()
    assert desk.results() == [(1, ["first", "second"])]
    assert model.waited_for_reset(2)
    assert "wrapped" not in desk.tasks[0]["answer"]


@pytest.mark.clients("claude")
def test_paid_usage_stops_a_turn_at_once_until_the_option_allows_it(desk):
    desk.log_in_to_claude()
    model = desk.listen()
    model.limit_claude(OVERAGE, 3_600)
    model.calls["slow"] = CLIENTS["claude"].shell_call("sleep 5")
    tasks = ["CALL slow", "CALL second"]
    desk.run(tasks)
    await_run(desk.host, desk.repo, lambda view: view.tasks[0].reason == "usage-limit", 60)
    view = desk.await_stall()
    assert (view.summary.reason, "--overage" in view.detail, len(model.inputs)) == ("usage-limit", True, 1)
    assert "paid extra usage" in words(desk.run(tasks, "--overage"))
    assert desk.results() == [(1, []), (1, ["second"])]


@pytest.mark.clients("claude")
def test_the_answer_after_background_work_waits_for_the_reset_too(desk):
    desk.log_in_to_claude()
    model = desk.listen()
    model.calls["wait"] = ("Bash", {"command": "sleep 3", "run_in_background": True})
    model.reactions = [("Begin", "CALL wait"), ("<task-notification>", "HOLD limit SAY wrapped"), ("", "CALL second")]
    desk.run(["Begin."])
    await_run(desk.host, desk.repo, lambda _: len(model.reactions) == 1, 60)
    requests = len(model.inputs)
    model.limit_claude(GRACE, RESET_S)
    model.gates["limit"].set()
    assert desk.results() == [(1, ["second"])]
    assert model.waited_for_reset(requests)


@pytest.mark.clients("claude")
def test_a_reserve_applies_to_the_window_of_one_model(desk):
    desk.log_in_to_claude()
    model = desk.listen()
    model.limit_claude({"status": "allowed", "7d_oi-utilization": 0.95, "7d_oi-reset": int(time.time()) + 900}, 900)
    desk.run(["CALL first", "CALL second"], "--reserve", "30")
    view = desk.await_stall()
    assert [(each.name, each.used_percent) for each in view.quota] == [("per-model 7d", 95)]
    assert [task.state for task in view.tasks] == ["unchecked", "queued"]


@pytest.mark.clients("claude")
@pytest.mark.parametrize(
    ("answer", "has_login", "credential", "printed"),
    [
        ("rejected", True, "Bearer login", "with the login for Claude Max"),
        ("none", True, "Bearer login", "with the login for Claude Max"),
        ("approved", True, KEY, "with an API key"),
        ("none", False, KEY, "with an API key"),
        ("rejected", False, None, "not logged in"),
    ],
)
def test_an_exported_key_is_used_only_if_the_terminal_would_use_it(desk, answer, has_login, credential, printed):
    desk.files |= MAX_LOGIN if has_login else {}
    desk.files[".claude.json"]["customApiKeyResponses"] = {"approved": ["another-key"]} | {answer: [KEY[-20:]]}
    model = desk.listen()
    done = desk.run(["CALL first"], "--wait")
    assert (done.code, model.credentials) == ((0, {credential}) if credential else (FAILED, set()))
    assert printed in words(done)


@pytest.mark.clients("codex")
def test_a_second_quota_does_not_hide_the_main_one(desk):
    desk.log_in_to_chatgpt()
    desk.env |= {"OPENAI_API_KEY": "paid", "CODEX_API_KEY": "paid"}
    model = desk.listen()
    model.resets_at = int(time.time()) + 900
    for quota, used in (("codex", 90), ("codex-bengalfox", 0)):
        window = {"used-percent": used, "window-minutes": 300, "reset-at": model.resets_at}
        model.limited |= {f"x-{quota}-primary-{key}": value for key, value in window.items()}
    done = desk.run(["HOLD used CALL first", "CALL second"], "--reserve", "30")
    await_run(desk.host, desk.repo, lambda _: model.inputs, 60)
    model.used_percent = 90
    model.gates["used"].set()
    view = desk.await_stall()
    assert {each.name: each.used_percent for each in view.quota} == {"5h": 90, "codex_bengalfox 5h": 0}
    assert [task.state for task in view.tasks] == ["unchecked", "queued"]
    assert ("with the login for ChatGPT plus" in words(done), model.credentials) == (True, {"Bearer login"})


@pytest.mark.clients("codex")
def test_codex_spends_no_credits_until_the_option_allows_it(desk):
    desk.log_in_to_chatgpt()
    model = desk.listen()
    model.resets_at = int(time.time()) + 900
    model.used_percent = 100
    model.has_credits = True
    desk.run(["CALL first"])
    assert (desk.await_stall().summary.reason, model.inputs) == ("usage-limit", [])
    desk.run(["CALL first"], "--overage")
    assert desk.results() == [(1, ["first"])]


@pytest.mark.parametrize("client", ["claude", "codex", "opencode"])
def test_a_task_waits_for_a_provider_that_cannot_be_reached(desk, client):
    desk.env["CLAUDE_CODE_MAX_RETRIES"] = "1"
    desk.run(["Begin."], "--attempts", "1", "--allow", "touch")
    await_run(desk.host, desk.repo, lambda view: view.tasks[0].reason in ("overloaded", "error"), 240)
    assert shown(desk.host, desk.repo).tasks[0].reason == "overloaded"
    desk.listen().reactions = [("", "CALL first")]
    assert desk.results() == [(1, ["first"])]


@pytest.mark.clients("claude")
def test_a_failure_is_reported_although_no_rule_allows_the_tool(desk):
    desk.files[".claude/settings.json"] = {"permissions": {"ask": ["mcp__fleet__*"]}}
    model = desk.listen()
    desk.run(["HOLD asked CALL fail"], "--attempts", "1")
    await_run(desk.host, desk.repo, lambda _: model.inputs, 60)
    task = re.search(r"fleet_reply\(id\W+([0-9a-f]{8})", model.inputs[0])[1]
    model.calls["fail"] = ("fleet_reply", {"id": task, "text": "It is impossible.", "failed": True})
    model.gates["asked"].set()
    code, report = review(desk.host, desk.repo, "--wait")
    assert (code, report["tasks"][0]["reason"]) == (FAILED, "worker-failed")


@pytest.mark.clients("claude")
def test_a_client_without_the_fleet_tools_is_left_out(desk):
    desk.files[".claude/settings.json"] = {"deniedMcpServers": [{"serverName": "fleet"}]}
    model = desk.listen()
    done = desk.run(["CALL first"])
    assert (done.code, "has not connected the MCP server" in words(done), model.inputs) == (FAILED, True, [])


@pytest.mark.parametrize(("client", "known"), [("claude", "claude-sonnet-4-5"), ("codex", "gpt-5.5")])
def test_an_unknown_model_is_refused_before_run_returns(desk, client, known):
    model = desk.listen()
    if client == "codex":
        desk.log_in_to_chatgpt()
    model.error = (404, {"type": "error", "error": {"type": "not_found_error", "message": "model: sonet"}})
    done = desk.run(["CALL first"], "--model", f"{client}=sonet")
    assert (done.code, "lacks the model sonet" in words(done)) == (FAILED, True)
    model.error = None
    desk.run(["CALL first"], "--model", f"{client}={known}")
    assert desk.results() == [(1, ["first"])]


@pytest.mark.clients("codex")
def test_a_model_that_only_its_provider_can_refuse_uses_no_attempt(desk):
    model = desk.listen()
    model.error = (404, {"error": {"code": "model_not_found", "message": "The model `sonet` does not exist."}})
    assert "does not list this model" in words(desk.run(["CALL first"], "--model", "codex=sonet", "--attempts", "1"))
    assert "sonet" in desk.await_stall().detail
    desk.run(["CALL first"], "--model", "codex=other")
    model.error = None
    assert desk.results() == [(1, ["first"])]


@pytest.mark.clients("codex")
def test_codex_keeps_its_work_when_its_context_overflows(desk):
    model = desk.listen()
    model.reactions = [("Begin", "CALL first"), ("context was full", "CALL second")]
    refuse = model.refuse

    def overflow_once(api, request):
        model.outage = ("overflow" if len(model.inputs) == 1 and not model.refused else "", 0)
        return refuse(api, request)

    model.refuse = overflow_once
    desk.run(["Begin."], "--attempts", "1")
    assert (desk.results(), len(model.refused)) == ([(1, ["first", "second"])], 1)


@pytest.mark.clients("opencode")
@pytest.mark.parametrize(("agent", "is_kept"), [("plan", False), ("reader", False), ("writer", True)])
def test_opencode_works_as_an_agent_that_can_edit_and_its_start_is_no_change(desk, agent, is_kept):
    no_edits = {"action": "edit", "resource": "*", "effect": "deny"}
    agents = {"reader": {"permissions": [no_edits]}, "writer": {"system": "You are the writer."}}
    agents = {name: settings | {"mode": "primary"} for name, settings in agents.items()}
    (desk.repo.folder / "opencode.json").write_text(json.dumps({"default_agent": agent, "agents": agents}))
    desk.repo.git("add", "opencode.json")
    desk.repo.git("commit", "-m", "Configure opencode")
    model = desk.listen()
    model.calls["write"] = ("write", {"path": "first", "content": "text"})
    desk.run(["CALL write", "SAY idle"])
    assert desk.results() == [(1, ["first"]), (1, [])]
    assert (desk.tasks[1]["state"], "You are the writer." in model.conversation) == ("no-change", is_kept)


@pytest.mark.clients("opencode")
def test_the_summary_of_a_compaction_is_not_part_of_the_answer(desk):
    desk.files[".config/opencode/opencode.json"]["providers"]["scripted"]["models"]["m"]["limit"] = {
        "context": 100_000,
        "output": 1_000,
    }
    model = desk.listen()
    model.input_tokens = [200_000]
    model.reactions = [("Begin", "CALL first")]
    desk.run(["Begin."], "--allow", "touch")
    assert desk.results() == [(1, ["first"])]
    assert ("## Objective" in model.conversation, desk.tasks[0]["answer"]) == (True, "done")


@pytest.mark.clients("opencode")
@pytest.mark.parametrize("is_in_background", [False, True])
def test_opencodes_task_has_the_work_and_the_tokens_of_a_subagent_but_not_its_text(desk, is_in_background):
    """The settings ask about the subagent's command."""
    model = desk.listen()
    model.calls["slow"] = CLIENTS["opencode"].shell_call("sleep 3; touch first")
    task = {"agent": "general", "description": "test", "prompt": "CALL slow", "background": is_in_background}
    model.calls["delegate"] = ("subagent", task)
    model.reactions = [("(no output)", "SAY inner"), ("inner", "SAY outer")]
    desk.run(["CALL delegate"], "--no-verify")
    assert desk.results() == [(1, ["first"])]
    assert desk.tasks[0]["answer"] == ("done\n\nouter" if is_in_background else "outer")
    assert desk.tasks[0]["usage"]["input_tokens"] == len(model.inputs)


@pytest.mark.clients("opencode")
def test_an_answer_of_opencode_that_stays_cut_off_fails_its_task(desk):
    desk.listen().further_cuts = 100
    desk.run(["LIMIT long"], "--attempts", "1")
    code, report = review(desk.host, desk.repo, "--wait")
    assert (code, report["tasks"][0]["state"]) == (FAILED, "failed")
