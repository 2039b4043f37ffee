"""Delivery through `codex queue`: the one-line notice, confirmation by the prompt hook, and exit codes."""

import json
import os
from pathlib import Path

import pytest
import trio

from fleettrio.errors import ConfigError
from fleettrio.testing.agents.room import until
from fleettrio.testing.transport_case import framed
from fleettrio.transports.base import AgentState, Delivery, DeliveryOutcome, NotReady, Reserved
from fleettrio.transports.codex_queue import CodexQueue
from fleettrio.transports.nonces import PromptConfirmations, carries_frame

PROGRAM = """#!/bin/sh
# A fake `codex queue` that logs its arguments.
[ "$1" = queue ] || exit 2
[ "$2" = --help ] && exit {help}
[ "$2" = --thread ] && [ "$4" = --message ] && [ $# = 5 ] || exit 2
printf '%s\\n%s\\n' "$3" "$5" >>"{log}"
echo "no such thread" >&2
exit {code}
"""
SECRET = "a body that must not appear on a command line"


class Codex:
    """A fake `codex` program and an environment that has it first on PATH."""

    def __init__(self, folder: Path, *, code: int = 0, help_code: int = 0) -> None:
        self.log = folder / "queued"
        self.path = folder / "bin"
        self.path.mkdir()
        program = self.path / "codex"
        program.write_text(PROGRAM.format(log=self.log, code=code, help=help_code))
        program.chmod(0o755)
        self.env = {"PATH": f"{self.path}{os.pathsep}{os.defpath}"}

    def queued(self) -> list[str]:
        return self.log.read_text().splitlines() if self.log.exists() else []


async def reserve_and_deliver(transport: CodexQueue) -> Delivery:
    reserved = await transport.reserve("idle")
    assert isinstance(reserved, Reserved), reserved
    return await transport.deliver(reserved, framed(SECRET))


async def test_notice_confirmed_by_the_prompt_hook_is_submitted(tmp_path: Path) -> None:
    codex, confirmations = Codex(tmp_path), PromptConfirmations()
    transport = CodexQueue("thread-1", env=codex.env, echoes=confirmations)
    result: list[Delivery] = []

    async def deliver() -> None:
        result.append(await reserve_and_deliver(transport))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(deliver)
        await until("it is queued", lambda: len(codex.queued()) == 2)
        await until("the prompt hook has confirmed it", lambda: confirmations.confirm(codex.queued()[1]))
    assert result[0].outcome is DeliveryOutcome.SUBMITTED


async def test_command_line_contains_the_notice_but_not_the_body(tmp_path: Path) -> None:
    codex = Codex(tmp_path)
    result = await reserve_and_deliver(CodexQueue("thread-1", env=codex.env))
    assert result.outcome is DeliveryOutcome.UNCONFIRMED, "no prompt hook is connected"
    thread, line = codex.queued()
    assert thread == "thread-1"
    assert SECRET not in line
    assert "fleettrio show 9c41d2aa" in line
    assert carries_frame(line), "a prompt hook must not mistake it for user input"


async def test_queued_notice_without_hook_confirmation_is_unconfirmed(tmp_path: Path) -> None:
    codex = Codex(tmp_path)
    transport = CodexQueue("thread-1", env=codex.env, echoes=PromptConfirmations(), echo_s=0.05)
    result = await reserve_and_deliver(transport)
    assert result.outcome is DeliveryOutcome.UNCONFIRMED
    assert codex.queued()
    assert "hook" in result.detail


@pytest.mark.parametrize(("code", "outcome"), [(2, "nothing-written"), (1, "unconfirmed")])
async def test_failed_command_is_unconfirmed_unless_it_is_a_usage_error(
    tmp_path: Path, code: int, outcome: str
) -> None:
    result = await reserve_and_deliver(CodexQueue("thread-1", env=Codex(tmp_path, code=code).env))
    assert str(result.outcome) == outcome
    assert "no such thread" in result.detail


async def test_missing_or_outdated_codex_is_reported_as_gone(tmp_path: Path) -> None:
    outdated = Codex(tmp_path, help_code=2)
    for env, why in (({"PATH": str(tmp_path)}, "PATH"), (outdated.env, str(outdated.path / "codex"))):
        transport = CodexQueue("thread-1", env=env)
        readiness = await transport.reserve("idle")
        assert isinstance(readiness, NotReady)
        assert readiness.gone, "the next transport should be tried"
        assert why in readiness.why
        assert await transport.state() is AgentState.GONE


@pytest.mark.parametrize("thread", ["", "--help", "a b", "x;y", "t" * 200, json.dumps("x")])
def test_invalid_thread_id_is_rejected(thread: str) -> None:
    with pytest.raises(ConfigError) as caught:
        CodexQueue(thread, env={})
    assert repr(thread) in str(caught.value)
