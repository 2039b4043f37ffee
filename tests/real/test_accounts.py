"""The limits and account errors of each provider, in the form in which a client passes them on."""

import base64
import json
import time

import pytest

from fleettrio.testing.waiting import wait_until
from tests.real.clients import Client, fleet, word
from tests.real.model import Model

RESETS_AT = int(time.time()) + 86_400
RESET_TIME = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(RESETS_AT))
NO_QUOTA = "You exceeded your current quota, please check your plan and billing details. Please retry in 3600.2s."
PI_LIMITS = {
    "anthropic-messages": ({"type": "rate_limit_error", "message": "Error"}, None),
    "azure-openai-responses": ({"code": "429", "message": "Please retry after 3600 seconds."}, "delay"),
    "bedrock-converse-stream": ({"__type": "ThrottlingException", "message": "Too many tokens."}, None),
    "google-generative-ai": ({"code": 429, "message": NO_QUOTA, "status": "RESOURCE_EXHAUSTED"}, "delay"),
    "google-vertex": ({"code": 429, "message": "Resource has been exhausted.", "status": "RESOURCE_EXHAUSTED"}, None),
    "mistral-conversations": ({"message": "Service tier capacity exceeded for this model."}, None),
    "openai-codex-responses": ({"type": "usage_limit_reached", "plan_type": "plus", "resets_at": RESETS_AT}, "time"),
    "openai-completions": ({"code": "1308", "message": f"Your limit will reset at {RESET_TIME}"}, "time"),
    "openai-responses": ({"code": "rate_limit_exceeded", "message": "Please try again in 1h0m0s."}, "delay"),
    "pi-messages": ({"code": "rate_limit_exceeded", "message": "Slow down."}, None),
}
"""For each provider API, the error in a response with status 429, and how it names the reset."""
NO_METADATA = {"AWS_EC2_METADATA_DISABLED": "true", "METADATA_SERVER_DETECTION": "none"}
"""Keeps the libraries of AWS and Google from asking the machine's metadata service for credentials."""


@pytest.fixture(scope="module")
def host():
    with fleet(None, "desk") as hosts:
        yield hosts["desk"]


@pytest.fixture
def client(request, host):
    (harness,) = request.node.get_closest_marker("clients").args
    name = word()
    with Model() as model:
        client = Client(harness, host, model, name, name).expecting_outages()
        client.env |= NO_METADATA
        yield client


def unavailable(client):
    return wait_until("it is unavailable", lambda: client.host.agent(f"{client.name}@desk").unavailable)


def assert_task_ends(client, reason):
    task = client.send(f"SAY {word()}")
    assert task.result() == (3, [])
    assert task.output["messages"][0]["reason"] == unavailable(client).reason == reason


@pytest.mark.clients("codex")
@pytest.mark.parametrize("mode", ["launch", "setup"])
def test_codex_takes_tasks_at_95_percent_of_its_limit(client, mode):
    config = client.home / ".codex/config.toml"
    openai = f'openai_base_url = "{client.model.url}/v1"'  # only its built-in provider offers a cheaper model
    config.write_text(config.read_text().replace('model_provider = "scripted"', openai))
    (client.home / ".codex/auth.json").write_text('{"OPENAI_API_KEY": "none"}')
    window = {"used-percent": 95, "window-minutes": 300, "reset-at": RESETS_AT}
    client.model.headers = {f"x-codex-primary-{key}": value for key, value in window.items()}
    with client.running(mode):
        for _ in range(3):
            client.assert_answers()


@pytest.mark.clients("codex")
@pytest.mark.parametrize("limit", ["workspace_member_credits_depleted", "workspace_owner_usage_limit_reached"])
def test_codex_workspace_lacks_credit(client, limit):
    with client.running("launch"):
        client.model.headers = {"x-codex-rate-limit-reached-type": limit}
        client.model.begin_outage("limit", 3_600)
        assert_task_ends(client, "credit")
        client.model.end_outage()
        client.host.ok("resume", client.name)
        client.assert_answers()


@pytest.mark.clients("claude")
@pytest.mark.parametrize(
    ("status", "kind", "message", "reason"),
    [
        (403, "permission_error", "OAuth authentication is currently not allowed for this organization.", "login"),
        (400, "invalid_request_error", "You have reached your specified API usage limits.", "credit"),
    ],
)
def test_claude_code_account_cannot_be_used(client, status, kind, message, reason):
    with client.running("launch"):
        client.model.error = (status, {"type": "error", "error": {"type": kind, "message": message}})
        assert_task_ends(client, reason)


@pytest.mark.clients("pi")
@pytest.mark.parametrize("api", PI_LIMITS)
def test_pi_waits_for_the_limit_of_each_provider_api(client, api):
    claims = json.dumps({"https://api.openai.com/auth": {"chatgpt_account_id": "test"}})
    key = f"test.{base64.b64encode(claims.encode()).decode()}.test"
    models = client.home / ".pi/agent/models.json"
    provider = json.loads(models.read_text())["providers"]["scripted"] | {"api": api, "apiKey": key}
    models.write_text(json.dumps({"providers": {"scripted": provider}}))
    settings = client.home / ".pi/agent/settings.json"
    no_retries = {"retry": {"enabled": False, "provider": {"maxRetries": 0}}, "transport": "sse"}
    settings.write_text(json.dumps(json.loads(settings.read_text()) | no_retries))
    client.env["AWS_BEDROCK_FORCE_HTTP1"] = "1"
    error, reset = PI_LIMITS[api]
    client.model.error = (429, error if api.startswith(("bedrock", "mistral")) else {"error": error})
    with client.running("launch"):
        client.host.ok("send", client.name, f"SAY {word()}")
        outage = unavailable(client)
        until = {None: 0, "delay": time.time() + 3_600, "time": RESETS_AT}[reset]
        assert (outage.reason, (outage.until or 0) / 1_000) == ("usage-limit", pytest.approx(until, abs=120))
