"""A transport that delivers to a Codex thread with `codex queue`, which wakes the session.

It is used after `attach --transport codex-queue`, and for a pane whose screen is not recognised.

1. Every user of the machine can read a command line. Only a one-line notice with the delivery's nonce is passed there,
   and the agent fetches the body itself.
2. This transport cannot observe the session. The agent's state comes from its hooks.
3. Exit code 0 only means that the notice was queued. The outcome is `submitted` if the prompt hook reports the nonce,
   and `unconfirmed` otherwise. A usage error proves that nothing was queued; any other failure does not.
"""

import re
import subprocess
from collections.abc import Mapping
from typing import Final

import trio

from fleettrio.errors import ConfigError
from fleettrio.transports.base import AgentState, Delivery, DeliveryOutcome, NotReady, Reserved, Text
from fleettrio.transports.nonces import PromptConfirmations
from fleettrio.transports.process import find_program
from fleettrio.transports.text.sanitise import error_line

HOOK_TIMEOUT_S: Final = 20.0
"""How long to wait for the prompt hook. A queued turn was observed to start after about six seconds."""
COMMAND_LIMIT_S: Final = 15.0
_EXIT_USAGE = 2
_THREAD = re.compile(r"[A-Za-z0-9][A-Za-z0-9_-]{0,127}")


class CodexQueue:
    """Delivers to the Codex thread `thread` by running `codex` with `env`. Raises `ConfigError` for an invalid id."""

    name = "codex-queue"
    wakes = True

    def __init__(
        self,
        thread: str,
        *,
        env: Mapping[str, str],
        echoes: PromptConfirmations | None = None,
        echo_s: float = HOOK_TIMEOUT_S,
    ) -> None:
        if _THREAD.fullmatch(thread) is None:
            raise ConfigError([f"{thread!r} is not a valid Codex thread id"], hint="run /status in Codex to see the id")
        self._thread = thread
        self._env = dict(env)
        self._confirmations = echoes
        self._echo_s = echo_s
        self._verified_program = ""
        """Path of the `codex` executable that was found to support `queue`."""

    async def state(self) -> AgentState:
        """Return `GONE` if `codex queue` is unavailable, and `UNKNOWN` otherwise."""
        return AgentState.GONE if await self._unavailable_reason() else AgentState.UNKNOWN

    async def reserve(self, when: str) -> Reserved | NotReady:
        if why := await self._unavailable_reason():
            return NotReady(AgentState.GONE, why, gone=True)
        return Reserved(self._thread, AgentState.UNKNOWN)

    async def deliver(self, reserved: Reserved, text: Text) -> Delivery:
        """Queue the notice and wait for the prompt hook, each with a timeout. If cancelled, it may still be queued."""
        if reserved.generation != self._thread:
            return Delivery.nothing("the reservation is for another Codex thread")
        confirmed = self._confirmations.expect(text.nonce) if self._confirmations else None
        result = await self._run("queue", "--thread", self._thread, "--message", text.tagged_notice)
        if result is None or result.returncode != 0:
            problem = error_line(result.stderr, 200) if result else f"timed out after {COMMAND_LIMIT_S:g} s"
            was_refused = result is not None and result.returncode == _EXIT_USAGE
            outcome = DeliveryOutcome.NOTHING_WRITTEN if was_refused else DeliveryOutcome.UNCONFIRMED
            return Delivery(outcome, f"codex queue failed: {problem}")
        if confirmed is not None:
            with trio.move_on_after(self._echo_s):
                await confirmed.wait()
                return Delivery(DeliveryOutcome.SUBMITTED, "confirmed by the prompt hook", saw_work=True)
        return Delivery.unconfirmed("Codex queued the message, but no prompt hook confirmed it")

    async def close(self) -> None:
        """Do nothing: this transport holds no resources."""

    async def _unavailable_reason(self) -> str:
        """Return why `codex queue` is unavailable, or "" if it works. A successful probe is cached."""
        program = find_program("codex", "", self._env.get("PATH"))
        if program is None:
            return "the codex program was not found on PATH"
        if program != self._verified_program:
            result = await self._run("queue", "--help")
            if result is None or result.returncode != 0:
                return f"{program} does not support the queue command; update Codex"
            self._verified_program = program
        return ""

    async def _run(self, *args: str) -> subprocess.CompletedProcess[bytes] | None:
        """Run `codex`. Return None if it timed out and was terminated."""
        with trio.move_on_after(COMMAND_LIMIT_S):
            try:
                return await trio.run_process(
                    ["codex", *args],
                    stdin=b"",
                    capture_stdout=True,
                    capture_stderr=True,
                    check=False,
                    env=self._env,
                )
            except OSError as error:
                return subprocess.CompletedProcess(args, _EXIT_USAGE, b"", str(error).encode())
        return None
