"""A transport that submits a prompt through the file that Qwen Code watches with `--input-file`.

It is used while nothing can be typed into an idle agent's pane, and leaves a draft untouched.

1. Only a one-line notice is submitted, and the agent fetches the body itself. The client treats the text like typed
   input: in its shell mode, which an unrecognised screen may hide, it would run a body as a command.
2. The file exists only during a delivery, and only in the daemon's own folder, whatever the client's arguments say.
3. The outcome is `submitted` if the prompt hook reports the nonce, and `unconfirmed` otherwise.
"""

import contextlib
import re
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Final

import msgspec
import trio

from fleettrio._util.files import write_atomic
from fleettrio.errors import ConfigError
from fleettrio.transports.base import AgentState, Delivery, DeliveryOutcome, NotReady, Reserved, Text
from fleettrio.transports.nonces import PromptConfirmations, new_nonce

HOOK_TIMEOUT_S: Final = 20.0
"""Timeout for the prompt hook. The client checks the file twice a second."""
_NOTICE_REMOVAL_S = 1.0
"""Until then the client could take the next file for a longer version of this one, and skip its beginning."""
_OPTION = re.compile(r"--input-file=(.*/input-[0-9a-f]{16}\.jsonl)", re.DOTALL)


class InputFile:
    """Delivers to the client with these `arguments`. Raises `ConfigError` unless they name a file in `folder`."""

    name = "input-file"
    wakes = True

    def __init__(
        self, arguments: list[str], folder: Path, echoes: PromptConfirmations, echo_s: float = HOOK_TIMEOUT_S
    ) -> None:
        files = (Path(found[1]) for found in map(_OPTION.fullmatch, arguments) if found)
        file = next((file for file in files if file.parent == folder), None)
        if file is None:
            raise ConfigError(["the client was not started with fleettrio's input file"])
        self._file = file
        self._confirmations = echoes
        self._echo_s = echo_s

    async def state(self) -> AgentState:
        """Return `UNKNOWN`: the agent's state comes from its hooks."""
        return AgentState.UNKNOWN

    async def reserve(self, when: str) -> Reserved | NotReady:
        return Reserved(self._file.name, AgentState.UNKNOWN)

    async def deliver(self, reserved: Reserved, text: Text) -> Delivery:
        """Write the notice and wait for the prompt hook. If cancelled, the client may already have read it."""
        confirmed = self._confirmations.expect(text.nonce)
        try:
            self._write(text.tagged_notice)
        except OSError as error:
            return Delivery.nothing(f"cannot write {self._file}: {error.strerror}")
        try:
            with trio.move_on_after(self._echo_s):
                await confirmed.wait()
                return Delivery(DeliveryOutcome.SUBMITTED, "confirmed by the prompt hook", saw_work=True)
            return Delivery.unconfirmed("the notice was written to the input file, but no prompt hook confirmed it")
        finally:
            with contextlib.suppress(OSError):
                self._file.unlink()

    async def run_command(self, command: str, until_done: Callable[[], Awaitable[object]]) -> bool:
        """Submit one of the client's own commands. Raises `OSError`."""
        self._write(command)
        try:
            await until_done()
        finally:
            self._file.unlink(missing_ok=True)
        await trio.sleep(_NOTICE_REMOVAL_S)
        return True

    def _write(self, text: str) -> None:
        line = msgspec.json.encode({"type": "submit", "text": text}) + b"\n"
        write_atomic(self._file, line, self._file.with_name(f".{new_nonce()}"), replace=True, sync=False)

    async def close(self) -> None:
        """Do nothing: this transport holds no resources."""
