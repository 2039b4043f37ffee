"""The settings and behaviour of each real client. Each module here, named after the program, defines `FACTS`."""

import importlib
import pkgutil
from collections.abc import Callable
from dataclasses import dataclass


@dataclass(frozen=True, kw_only=True)
class Facts:
    env: Callable
    """Return the variables that keep the client offline, from the scripted model's URL."""
    files: Callable
    """Return the content (text or JSON) of each file in its home, from that URL and the working directory."""
    shell_call: Callable
    """Return the tool and the arguments that run a command line. The call needs permission if the client ever asks."""
    tool_prefix: str = ""
    """The prefix of the MCP tools, unless it ends in `__`."""
    expect_outages: Callable = lambda _client: None
    """Before it starts, make it retry as little as it can, and use the kind of account that has a usage limit."""

    modes: tuple[str, ...] = ("launch",)
    """How it starts in a terminal: `launch` (by `fleettrio CLIENT`) and `setup`. If empty, no scenario runs it."""
    options: str = ""
    own_server: str = ""
    """The option that keeps a session which `fleettrio CLIENT` has not started out of the shared server."""
    prompt: str = ""
    """A pattern for the screen once it has started."""
    after_start: Callable = lambda _client, _mode: None
    """Answer the questions that precede the prompt."""
    interrupt: Callable = lambda client: client.keys("Escape")
    clear: str = "/clear"
    exit: str = "/exit"
    headless: str = ""
    """The arguments that precede the prompt of a run without a terminal interface."""
    wakes_with_draft: bool = False
    """Whether a message is delivered while the composer holds a draft."""
    bypasses_screen: bool = True
    """Whether a message wakes it while its screen is not recognised. Otherwise it arrives with the next prompt."""
    typed: bool = True
    """Whether messages for the idle client can be typed into its pane, rather than always go through a hook."""
    queued: str = ""
    """A pattern for the screen while a `--when now` message is queued in the client."""
    reports_queued: bool = True
    """Whether the sender learns the outcome of that message after an interrupt. Otherwise it stays `unconfirmed`."""
    runs_queued_after_interrupt: bool = True
    interrupts_with_draft: bool = True
    discards_paste: bool = True
    """Whether an interrupted prompt that the user pasted leaves no draft, rather than one that looks typed."""

    dialog: str = ""
    """A pattern for its permission prompt. Empty if it never asks."""
    decides: bool = False
    """Whether `approve` and `deny` can answer that prompt."""
    hook_delays_dialog: bool = False
    """Whether the prompt opens only after the hook that waits for `approve` or `deny` has exited."""
    denial_ends_turn: bool = False


CLIENTS = {
    module.name: importlib.import_module(f"{__name__}.{module.name}").FACTS for module in pkgutil.iter_modules(__path__)
}
TERMINALS = [name for name, facts in CLIENTS.items() if facts.modes]
SESSIONS = [f"{name}-{mode}" for name, facts in CLIENTS.items() for mode in facts.modes]
