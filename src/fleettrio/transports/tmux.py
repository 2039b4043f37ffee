"""The terminal transport for programs that run in tmux panes."""

from collections.abc import Mapping

from fleettrio.panes.terminal import EnterForm, Screen
from fleettrio.panes.tmux import Tmux, parse_target
from fleettrio.transports.harness import Harness
from fleettrio.transports.nonces import PromptConfirmations
from fleettrio.transports.terminal import TerminalTransport


class TmuxTransport(TerminalTransport):
    """Delivers to `harness` in the pane `target` (`%3` or `socket:%3`).

    `env` extends the environment of tmux commands. See `TerminalTransport` for the other parameters. Raises
    `ConfigError` for a malformed target.
    """

    def __init__(
        self,
        target: str,
        harness: Harness,
        *,
        env: Mapping[str, str] | None = None,
        born: int | None = None,
        program: int = 0,
        echoes: PromptConfirmations | None = None,
    ) -> None:
        super().__init__("tmux", _PaneTerminal(target, env), harness, born=born, program=program, echoes=echoes)


class _PaneTerminal:
    def __init__(self, target: str, env: Mapping[str, str] | None) -> None:
        socket, self._pane = parse_target(target)
        self._tmux = Tmux(socket, env)
        self.name = f"pane {target}"

    async def look(self, *, joined: bool) -> Screen | None:
        return await self._tmux.snapshot(self._pane, joined=joined)

    async def paste(self, data: bytes, *, framed: bool) -> bool:
        """Paste `data`. `framed` is ignored, because tmux tracks whether the program enabled bracketed paste."""
        return await self._tmux.paste(self._pane, data)

    async def press(self, form: EnterForm, shown: str) -> bool:
        return await self._tmux.send_enter(self._pane, form, shown)

    async def send_key(self, key: str) -> bool:
        return await self._tmux.send_key(self._pane, key)

    async def history(self, lines: int) -> str:
        return await self._tmux.history(self._pane, lines)
