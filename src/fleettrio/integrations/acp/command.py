"""The command and settings of an ACP agent, which are stored as a list of words in the agent's `target`."""

from collections.abc import Sequence

import msgspec

from fleettrio.core.model.permit import Permit
from fleettrio.errors import ConfigError
from fleettrio.limits import DEFAULT_APPROVAL_S
from fleettrio.wire.gids import OPERATOR_RULE, is_operator_address

ACP = "acp"
"""The name of the harness, and of the runtime in a profile."""
SESSION_VARIABLE = "FLEETTRIO_ACP_SESSION"
"""Tells the adapter which conversation to continue."""


class AcpCommand(msgspec.Struct, frozen=True, omit_defaults=True):
    """A program that speaks ACP on its standard input and output, and how to run it."""

    argv: tuple[str, ...] = ()
    mode: str = ""
    auth: str = ""
    approver: str = "human"
    """Empty if nobody gets requests as messages."""
    approval_s: float = DEFAULT_APPROVAL_S
    env: dict[str, str] = {}
    permit: Permit | None = None
    """If set, `argv` is only the name of a client, which works unattended in `worktree` (`acp.headless`)."""
    worktree: str = ""

    def words(self) -> list[str]:
        """Return the settings as one JSON word, unless they are all defaults, followed by the command."""
        settings = msgspec.json.encode(msgspec.structs.replace(self, argv=())).decode()
        return [*([settings] if settings != "{}" else []), *self.argv]

    @classmethod
    def from_words(cls, words: Sequence[str]) -> AcpCommand:
        """Reverse `words`. Raises `ConfigError`."""
        settings, *argv = words if words and words[0].startswith("{") else ("{}", *words)
        try:
            command = msgspec.structs.replace(msgspec.json.decode(settings, type=cls), argv=tuple(argv))
        except msgspec.DecodeError as error:
            raise ConfigError([f"invalid ACP settings: {error}"], hint="use `fleettrio acp`") from error
        if not command.argv or not is_operator_address(command.approver or "human"):
            raise ConfigError([f"the approver {OPERATOR_RULE}" if command.argv else "no ACP program was given"])
        return command
