"""Notify the operator through a command, the terminal bell or a webhook.

Invariants:
1. Notifications are sent one at a time, with 10 s for each channel. A command that hangs is killed with its process
   group. Up to 32 notifications are queued meanwhile; the rest are dropped and counted.
2. A failure never affects a message. It is logged and counted, and `doctor` reports it until the channel works again.
3. Text from peers is sanitised. Message bodies are included only if the operator enabled that.
4. The URL may contain a secret, so it appears in no log or error. Redirects are not followed.
"""

import json
import os
import re
import signal
import subprocess
import tempfile
from collections.abc import Mapping

import trio
lazy import httpx2

from fleettrio import __version__
from fleettrio._util.environment import inheritable, without_secrets
from fleettrio._util.observe import COUNTERS, get_logger
from fleettrio._util.tls import client_context
from fleettrio.config.paths import resolve_paths
from fleettrio.config.settings import NotifySection
from fleettrio.core.model.actions import Notify
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.runtime.isolation import isolated
from fleettrio.errors import ConfigError, StoreError
from fleettrio.transports.text.sanitise import clean, one_line
lazy from fleettrio._util.httpclient import open_transport, os_error_behind
lazy from fleettrio.config.proxies import proxy_for

LIMIT_S = 10.0
NOTIFY_CAPACITY = 32
TEXT_LIMIT = 300
BODY_LIMIT = 2_000
_CUT = "\n[… {:,} characters are not shown …]\n"
_HEADERS = {"Content-Type": "application/json", "User-Agent": f"fleettrio/{__version__}"}
_PLACEHOLDER = re.compile(r"\{(text|what|host)\}")

log = get_logger("notify")


class Notifier:
    """Sends operator notifications. `problems` maps each channel whose latest attempt failed to its error."""

    def __init__(self, section: NotifySection, executor: Executor, env: Mapping[str, str]) -> None:
        self.section = section
        self.problems: dict[str, str] = {}
        self.terminal = ""
        self._executor = executor
        self._host = executor.gateway.settings.me.host
        self._env = without_secrets(inheritable(env))

    def set_terminal(self, terminal: str) -> None:
        """Set the terminal device for the bell: the one on which the operator last ran a command."""
        self.terminal = terminal

    async def send(self, notification: Notify) -> dict[str, str]:
        """Send a notification on every configured channel, and return each channel's error (empty on success).

        Cancellation kills a running command.
        """
        text = one_line(notification.text, TEXT_LIMIT)
        body = await self._body(notification) if self.section.bodies else ""
        errors: dict[str, str] = {}
        if self.section.command:
            errors["command"] = await self._run(notification.what, text, body)
        if self.section.bell:
            errors["bell"] = await trio.to_thread.run_sync(self._ring)
        if self.section.url:
            errors["url"] = await self._post(notification.what, text, body)
        for channel, problem in errors.items():
            if problem:
                self.problems[channel] = problem
                COUNTERS.count("notify-failed", channel)
                log.warning("notification failed", channel=channel, what=notification.what, reason=problem)
            else:
                self.problems.pop(channel, None)
                COUNTERS.count("notified", channel)
        return errors

    async def _body(self, notification: Notify) -> str:
        if notification.about is None:
            return ""
        try:
            stored = await self._executor.store.message(*notification.about)
        except StoreError:
            return ""
        text = clean(stored.body) if stored else ""
        if len(text) <= BODY_LIMIT:
            return text
        kept = BODY_LIMIT // 2 - len(_CUT)
        return text[:kept] + _CUT.format(len(text) - 2 * kept) + text[-kept:]

    async def _run(self, what: str, text: str, body: str) -> str:
        """Run the command with the text and body on its standard input. Return the error, or an empty string."""
        values = {"text": text, "what": what, "host": self._host}
        argv = [_substitute(argument, values) for argument in self.section.command]
        try:
            child = self._start(argv, f"{text}\n{body}".strip() + "\n")
        except OSError as error:
            return f"{argv[0]} could not be started: {error.strerror}"
        try:
            with trio.move_on_after(LIMIT_S):
                code = await trio.to_thread.run_sync(child.wait, abandon_on_cancel=True)
                return f"{argv[0]} exited with code {code}" if code else ""
            return f"{argv[0]} did not exit within {LIMIT_S:.0f} s and was killed"
        finally:
            if child.poll() is None:
                _kill(child)

    def _start(self, argv: list[str], stdin: str) -> subprocess.Popen[bytes]:
        folder = resolve_paths(self._env).config_dir
        with tempfile.TemporaryFile(prefix="fleettrio-") as source:
            source.write(stdin.encode())
            source.seek(0)
            return subprocess.Popen(
                argv,
                stdin=source,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
                env=self._env,
                cwd=folder if folder.is_dir() else "/",
                start_new_session=True,
            )

    def _ring(self) -> str:
        if not self.terminal:
            return "no fleettrio command has been run from a terminal yet"
        try:
            terminal = os.open(self.terminal, os.O_WRONLY | os.O_NOCTTY | os.O_NONBLOCK)
        except OSError as error:
            return f"{self.terminal}: {error.strerror}"
        try:
            if os.isatty(terminal):
                os.write(terminal, b"\a")
        except OSError as error:
            return f"{self.terminal}: {error.strerror}"
        finally:
            os.close(terminal)
        return ""

    async def _post(self, what: str, text: str, body: str) -> str:
        payload = {"what": what, "text": text, "host": self._host, **({"body": body} if body else {})}
        data = json.dumps(payload, ensure_ascii=False).encode(errors="replace")
        with trio.move_on_after(LIMIT_S):
            return await trio.to_thread.run_sync(_post, self.section.url, data, abandon_on_cancel=True)
        return f"no response within {LIMIT_S:.0f} s"


async def run_notify(
    notifications: trio.MemoryReceiveChannel[Notify],
    notifier: Notifier,
    *,
    task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Send queued notifications until cancelled. Any still queued at that point are dropped."""
    task_status.started()
    async for notification in notifications:
        with isolated("notification"):
            await notifier.send(notification)


def _substitute(argument: str, values: Mapping[str, str]) -> str:
    return _PLACEHOLDER.sub(lambda match: values[match[1]], argument)


def _kill(child: subprocess.Popen[bytes]) -> None:
    """Kill the child's whole process group."""
    try:
        os.killpg(child.pid, signal.SIGKILL)
    except ProcessLookupError, PermissionError:
        return


def _post(address: str, data: bytes) -> str:
    """POST `data`. Return an error that does not mention the URL, or an empty string on success."""
    try:
        url, limits = httpx2.URL(address), {"timeout": httpx2.Timeout(LIMIT_S).as_dict()}
        request = httpx2.Request("POST", url, headers=_HEADERS, content=data, extensions=limits)
        with open_transport(client_context(), proxy_for(url, "https"), LIMIT_S) as transport:
            response = transport.handle_request(request)  # its body is never read
    except ConfigError as error:
        return f"request failed: {error}"
    except (httpx2.TransportError, httpx2.InvalidURL, OSError, ValueError) as error:
        cause = os_error_behind(error)
        return f"request failed: {(cause and cause.strerror) or type(cause or error).__name__}"
    return "" if response.is_success else f"the server returned HTTP {response.status_code}"
