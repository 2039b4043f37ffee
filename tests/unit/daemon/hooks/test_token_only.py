"""A hook event from the token socket makes the daemon open no path and keep no URL."""

import builtins
import json
import os

import pytest

from fleettrio.daemon.hooks import calls, transcript
from fleettrio.daemon.hooks.delivery import HookDeliverer
from fleettrio.daemon.hooks.handler import HookMethods
from fleettrio.daemon.socket.auth.callers import Caller
from fleettrio.daemon.socket.service import Connection
from fleettrio.daemon.socket.sessions import Sessions
from fleettrio.daemon.views.digest import Digests
from fleettrio.schema import Hook
from tests.support.broker_model.session import MemoryBroker
from tests.support.core.builders import agent
from tests.support.runtime_host import running


async def report(tmp_path, harness, event, *, is_token_only):
    """Pass an event to the hook's handler, and return the agent afterwards."""
    async with running(
        "beta", tmp_path, MemoryBroker(), [agent("box", "beta")], connected=False, deliver=False
    ) as host:
        executor, gid = host.executor, host.gid("box")
        watcher = transcript.TranscriptWatcher(HookDeliverer(executor))
        hooks = HookMethods(executor, Sessions(executor), watcher, Digests(executor))
        caller = Caller(gid, "box", rule="token", is_token_only=is_token_only)
        await hooks.hook(Hook(harness, json.dumps(event).encode()), caller, Connection(pid=0, uid=-1))
        return executor.gateway.roster.entities[gid]


@pytest.mark.parametrize("is_token_only", [False, True])
@pytest.mark.parametrize("harness", ["claude", "codex", "copilot", "qwen"])
async def test_transcript_is_opened_only_for_the_main_socket(tmp_path, monkeypatch, harness, is_token_only):
    (path := tmp_path / "transcript.jsonl").touch()
    opened = []
    for module in (os, builtins):
        original = module.open
        monkeypatch.setattr(module, "open", lambda *a, _open=original, **k: opened.append(str(a[0])) or _open(*a, **k))
    monkeypatch.setattr(transcript, "RECORD_S", 0.0)
    monkeypatch.setattr(calls, "LAG_S", 0.0)
    monkeypatch.setattr("fleettrio.integrations.harnesses.qwen.dialect.Qwen.drawing_s", 0.0)
    event = {"hook_event_name": "Stop", "session_id": "s-1", "transcript_path": str(path)}
    event |= {"last_assistant_message": "done", "timestamp": "2026-01-01T00:00:00.000Z"}

    entity = await report(tmp_path, harness, event, is_token_only=is_token_only)

    assert entity.session
    assert (str(path) in opened, entity.session == "s-1") == (not is_token_only, not is_token_only)
