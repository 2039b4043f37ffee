"""Start the set-up, check and tear-down of a checkout in one scope, so that they reach each other and nothing else.

Landlock binds a thread, and its children inherit that. So one thread starts them all, and the others stay free.
"""

import contextlib
import os
import subprocess
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from fleettrio._util import landlock
from fleettrio.boundary.kernel import require_boundary
from fleettrio.boundary.own_tmp import enter, namespaces_with_tmp
from fleettrio.boundary.places import TMP, is_below, real
from fleettrio.boundary.relay import relaying
from fleettrio.boundary.rules import Boundary
from fleettrio.boundary.scratch import make_scratch, remove_scratch

_AGENT_SOCKET = "ssh-agent"


class Scope:
    """Starts commands, which `boundary.command` must wrap."""

    def __init__(self, boundary: Boundary, thread: ThreadPoolExecutor, namespaces: list[int]) -> None:
        self._thread = thread
        self._namespaces = namespaces
        self._scratch = boundary.scratch
        self.has_own_tmp = bool(namespaces)
        self.boundary = boundary.setting(TMPDIR=TMP, TMUX_TMPDIR=TMP) if self.has_own_tmp else boundary

    def start(self, argv: list[str], *, preexec_fn: Callable[[], None] | None, **more: Any) -> subprocess.Popen[bytes]:
        """Like `subprocess.Popen`."""

        def enter_namespaces() -> None:
            if preexec_fn:
                preexec_fn()
            enter(self._namespaces)

        def start_inside() -> subprocess.Popen[bytes]:
            prepare = enter_namespaces if self.has_own_tmp else preexec_fn
            return subprocess.Popen(argv, text=False, preexec_fn=prepare, **more)  # noqa: PLW1509 - it takes no lock

        return self._thread.submit(start_inside).result()

    @contextlib.contextmanager
    def lending_ssh_agent(self, agent: str) -> Iterator[None]:
        """Let the commands that start meanwhile use the ssh-agent at that path, if there is one."""
        if not agent:
            yield
            return
        usual = self.boundary
        self.boundary = usual.setting(SSH_AUTH_SOCK=f"{usual.env['TMUX_TMPDIR']}/{_AGENT_SOCKET}")
        try:
            with relaying(f"{self._scratch}/{_AGENT_SOCKET}", agent):
                yield
        finally:
            self.boundary = usual


@contextlib.contextmanager
def open_scope(boundary: Boundary, *, wants_own_tmp: bool = False) -> Iterator[Scope]:
    """Raises `ConfigError` if this host has no boundary."""
    require_boundary()
    with contextlib.ExitStack() as stack:
        namespaces = []
        if wants_own_tmp and not _needs_shared_tmp(boundary):
            remove_scratch(boundary.scratch)
            make_scratch(boundary.scratch)
            namespaces = stack.enter_context(namespaces_with_tmp(boundary.scratch))
        make_scratch(boundary.scratch)

        thread = stack.enter_context(ThreadPoolExecutor(max_workers=1))
        thread.submit(landlock.enter_scope, boundary.abi, [*boundary.sockets]).result()
        yield Scope(boundary, thread, namespaces)


def _needs_shared_tmp(boundary: Boundary) -> bool:
    """Return whether the rules name something in `/tmp`, such as the checkout or a database's socket."""
    replaced = (*real((TMP, os.environ.get("TMPDIR", TMP))), boundary.scratch)
    named = (*boundary.read, *boundary.write, *boundary.sockets)
    shared = real([TMP])
    return any(is_below(path, shared) for path in named if path not in replaced)
