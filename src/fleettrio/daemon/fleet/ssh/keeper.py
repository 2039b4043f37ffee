"""Keep one ssh process running for each saved link, and know the state of each."""

from __future__ import annotations

import math
import os
import subprocess
from collections.abc import Awaitable, Callable, Mapping
from typing import TYPE_CHECKING

import msgspec
import trio

from fleettrio import __version__
from fleettrio._util.build_id import build_id
from fleettrio._util.environment import without_secrets
from fleettrio._util.observe import get_logger
from fleettrio._util.versions import predates
from fleettrio.config.settings import Config
from fleettrio.daemon.clock import StallDetector
from fleettrio.daemon.fleet.ssh.attempt import Attempt, Failure
from fleettrio.daemon.runtime.isolation import isolated
from fleettrio.errors import ConfigError
from fleettrio.schema.links import LinkView
from fleettrio.ssh.links import Link, read_links
from fleettrio.ssh.shell import Login

if TYPE_CHECKING:
    from fleettrio.ssh.far_end import Greeting

_FIRST_RETRY_S, _MAX_RETRY_S = 1.0, 15.0
_RETRY_S = {"broken": 60.0, "host-key": 900.0, "needs-login": 900.0}
"""Servers ban an address after repeated failures to log in."""
_AGENT_POLL_S = 5.0
_AGENT = "SSH_AUTH_SOCK"

log = get_logger("ssh")


class SshLinks:
    """All the links of this host."""

    def __init__(self, config: Config, env: Mapping[str, str]) -> None:
        self._config, self._env = config, without_secrets(env)
        self._keepers: dict[str, _Keeper] = {}
        self._start: Callable[[Callable[[], Awaitable[None]]], None]
        self.problem: ConfigError | None = None
        """Why the saved links cannot be read."""
        self.changed = trio.Event()
        """Set, and replaced, when `views` changes."""

    def views(self) -> list[LinkView]:
        return [keeper.view for _, keeper in sorted(self._keepers.items())]

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Run until cancelled. The shared logins stay open for the next daemon."""
        self._config.paths.down_marker.unlink(missing_ok=True)
        async with trio.open_nursery() as nursery:
            self._start = nursery.start_soon
            try:
                for host in read_links(self._config.paths):
                    self.reload(host)
            except ConfigError as error:
                self.problem = error
                log.error("links unreadable", problem=str(error), hint=error.hint)
            task_status.started()
            await trio.sleep_forever()

    def reload(self, host: str, *, reopen: bool = False) -> None:
        """Apply the saved link to `host`. If it is up, it stays so unless `reopen`. May raise `ConfigError`."""
        link, keeper = read_links(self._config.paths).get(host), self._keepers.get(host)
        self.problem = None
        if (
            keeper
            and link
            and keeper.view.state == "up"
            and link.ssh == keeper.link.ssh
            and link.token_file == keeper.link.token_file  # or its home has moved
            and not (reopen or link.is_off)
        ):
            keeper.link = link
            return
        if keeper:
            self._keepers.pop(host).scope.cancel()
        if link:
            self._keepers[host] = keeper = _Keeper(self._config, self._env, host, link, self._on_change)
            self._start(keeper.run)
        self._on_change()

    def _on_change(self) -> None:
        self.changed.set()
        self.changed = trio.Event()


class _Keeper:
    """Opens one link again and again."""

    def __init__(
        self, config: Config, env: Mapping[str, str], host: str, link: Link, on_change: Callable[[], None]
    ) -> None:
        self._config, self._env, self._host, self._on_change = config, env, host, on_change
        self._delay_s = _FIRST_RETRY_S
        self.link = link
        self.scope = trio.CancelScope()
        self.view = LinkView(host, link.ssh, "off" if link.is_off else "retrying", "")

    async def run(self) -> None:
        with self.scope:
            while not self.link.is_off:
                with isolated("ssh link") as outcome:
                    await self._open_and_wait()
                if outcome.error:
                    self._report("broken", outcome.error)
                    await trio.sleep(_RETRY_S["broken"])

    async def _open_and_wait(self) -> None:
        agents = await self._agents()
        for agent in agents or [self._env.get(_AGENT, "")]:
            failure = await self._attempt(agent)
            if failure.state != "needs-login":
                break
        self._report(failure.state, failure.detail)
        if failure.is_login_dead:
            await trio.to_thread.run_sync(Login(self._config.paths, self.link.ssh).close)
        delay_s, self._delay_s = self._delay_s, min(2 * self._delay_s, _MAX_RETRY_S)
        with trio.move_on_after(_RETRY_S.get(failure.state, delay_s)):
            while failure.state == "needs-login":
                await trio.sleep(_AGENT_POLL_S)
                if (await self._agents()).items() - agents.items():
                    return
            await trio.sleep_forever()

    async def _attempt(self, agent: str) -> Failure:
        """Run an attempt, and abandon it if this machine is suspended."""
        failure = Failure("retrying", "this machine was asleep", is_login_dead=True)

        async def watch_for_suspend() -> None:
            detector = StallDetector(math.inf)
            while detector.tick() is None:  # noqa: ASYNC110  only the clocks show a suspend
                await trio.sleep(detector.EVERY_S)
            self._delay_s = _FIRST_RETRY_S
            nursery.cancel_scope.cancel()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(watch_for_suspend)
            failure = await Attempt(self._config, self._host, self.link, self._on_up).run({**self._env, _AGENT: agent})
            nursery.cancel_scope.cancel()
        return failure

    async def _agents(self) -> dict[str, bytes]:
        """Return the ssh agents that have keys, with those keys: the one that `connect` saw, then the daemon's."""
        found = {}
        for socket in filter(os.path.exists, dict.fromkeys((self.link.agent, self._env.get(_AGENT, "")))):
            with trio.move_on_after(_AGENT_POLL_S):
                env, quiet = {**self._env, _AGENT: socket}, subprocess.DEVNULL
                done = await trio.run_process(
                    ["ssh-add", "-l"], capture_stdout=True, stderr=quiet, check=False, env=env
                )
                if done.returncode == 0:
                    found[socket] = done.stdout
        return found

    def _on_up(self, greeting: Greeting) -> None:
        self._delay_s = _FIRST_RETRY_S
        self._report("up", "")
        is_outdated = greeting.build != build_id() and not predates(__version__, greeting.version)
        self.view = msgspec.structs.replace(self.view, is_outdated=is_outdated and not self.link.is_users_own)

    def _report(self, state: str, detail: str) -> None:
        view = LinkView(self._host, self.link.ssh, state, detail)
        if view != self.view:
            (log.info if state == "up" else log.warning)("link", host=self._host, state=state, detail=detail)
            self._on_change()
        self.view = view
