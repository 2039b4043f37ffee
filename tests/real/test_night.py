"""A batch for Claude Code, Codex, opencode and an ACP agent on two hosts finishes through their outages and crashes."""

import contextlib
import threading

import psutil
import pytest

from fleettrio.testing.agents.failures import USAGE_LIMIT
from tests.real.acp import AcpClient
from tests.real.clients import Client, fleet
from tests.real.model import Model, call, refusal, tool_names
from tests.support.e2e import night
from tests.support.e2e.night import ROLE, Cast, Member
from tests.support.processes import signal_each

pytestmark = pytest.mark.clients("claude", "codex", "opencode", "claude-acp")

RESET_S = 30
"""A client that retries much sooner within its turn is not listed as unavailable."""


def strings(value):
    if isinstance(value, dict | list):
        return [text for each in (value.values() if isinstance(value, dict) else value) for text in strings(each)]
    return [value] if isinstance(value, str) else []


class Provider(Model):
    """Serves a model of `fleettrio.testing.agents.model` through the providers' APIs."""

    def __init__(self, model):
        self._model, self._request = model, threading.local()
        super().__init__()

    def refuse(self, api, request):
        if not tool_names(request):
            return None
        conversation = "\n".join(strings(request.get("messages") or request["input"]))
        self._request.response = response = self._model.respond(conversation)
        if failure := response.failure:
            return refusal(api, "limit" if failure.reason == USAGE_LIMIT else failure.reason, failure.resets_at)
        return None

    def decide(self, request):
        if not (tools := tool_names(request)):
            return super().decide(request)
        response = self._request.response
        if not response.subagent:
            return response.text, "", {}
        arguments = {"description": "square", "prompt": response.subagent}
        if "Agent" in tools:
            return call(tools, "Agent", arguments)
        return call(tools, "task", arguments | {"subagent_type": "general"})


@contextlib.contextmanager
def start(program, host, name, model):
    with Provider(model) as provider:
        if program.endswith("-acp"):
            with AcpClient(program, host, provider, name).expecting_outages().detached_afterwards() as client:
                assert client.start("--role", ROLE) == 0
                yield Member(name, host, model, lambda: signal_each(client.adapter().children(recursive=True)), True)
        else:
            client = Client(program, host, provider, name, home=name).expecting_outages()
            with client.running("launch", role=ROLE):
                shell = psutil.Process(int(client.tmux("display-message", "-p", "#{pane_pid}")))
                yield Member(name, host, model, lambda: signal_each(shell.children(recursive=True)))


@contextlib.contextmanager
def real(broker, clients):
    with fleet(broker, "desk", "lab") as hosts, night.members(hosts, start, clients) as cast:
        yield hosts, cast


def test_with_attempts_every_task_gets_its_answer(broker):
    with real(broker, Cast(limited="claude", logged_out="codex", killed="claude-acp", delegator="opencode")) as started:
        night.run_night(*started, attempts=3, reset_s=RESET_S)


def test_without_attempts_no_task_runs_twice_and_a_rerun_completes_the_batch(broker):
    with real(broker, Cast(limited="opencode", logged_out="claude-acp", killed="codex", delegator="claude")) as started:
        night.run_night(*started, attempts=1, reset_s=RESET_S)


def test_a_batch_waits_while_every_member_is_at_its_limit(broker):
    with real(broker, Cast("claude-acp", "codex", "opencode", "claude")) as started:
        night.run_with_every_member_at_its_limit(*started, reset_s=RESET_S)
