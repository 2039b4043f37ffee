"""Third-party transports, loaded on demand from the entry-point group `fleettrio.transports`.

An entry point names a callable `(target: str, harness: Harness, env: Mapping[str, str]) -> Transport`. `target` is the
value of `attach --target`, `harness` describes the agent's program, and `env` is the daemon's environment plus the
variables of the `attach` command. The callable raises `ConfigError` for a target that it cannot use.

A faulty plugin affects only the agent that uses it:

1. A failure to load or open it raises a `ConfigError` that names the transport and the cause.
2. A readiness check that raises or takes longer than `CHECK_LIMIT_S` gives `NotReady`, with the cause.
3. A delivery that raises is `unconfirmed`, because bytes may have been written. The traceback is logged.
"""

import functools
import importlib.metadata
import traceback
from collections.abc import Awaitable, Callable, Mapping
from typing import Any

import msgspec
import trio

from fleettrio._util.observe import get_logger
from fleettrio.errors import ConfigError, FleetTrioError
from fleettrio.transports.base import AgentState, Delivery, NotReady, Reserved, Text, Transport
from fleettrio.transports.harness import Harness
from fleettrio.transports.steering import Interruptible, Observable, SteeringError, UnreadableOutput
from fleettrio.transports.text.sanitise import one_line

GROUP = "fleettrio.transports"
CHECK_LIMIT_S = 15.0
CLOSE_LIMIT_S = 2.0
_MAX_MESSAGE_CHARS, _MAX_TRACE_CHARS = 200, 4000

log = get_logger("plugins")


class PluginError(FleetTrioError):
    """A plugin failed. The message is a single sanitised line."""


def plugin_names() -> tuple[str, ...]:
    """Return the names of the installed transport plugins."""
    return tuple(sorted({point.name for point in importlib.metadata.entry_points(group=GROUP)}))


def open_plugin(name: str, target: str, harness: Harness, env: Mapping[str, str]) -> Transport:
    """Open the plugin transport `name` for `target`, wrapped to contain its failures. Raises `ConfigError`."""
    points = importlib.metadata.entry_points(group=GROUP, name=name)
    if not points:
        raise ConfigError([f"no transport {name!r} is installed"], hint=_install_hint())
    (point, *_) = points
    try:
        return PluginTransport(name, _guarded(name, lambda: point.load()(target, harness, env)))
    except PluginError as error:
        raise ConfigError(
            [str(error)], hint=f"the transport comes from {point.value}; fix or reinstall that package"
        ) from error


def _install_hint() -> str:
    names = plugin_names()
    if names:
        return f"installed transports: {', '.join(names)}"
    return f"install a package that provides the transport in the entry-point group {GROUP}"


class PluginTransport:
    """Wraps a plugin's transport so that it honours the `Transport` protocol even if the plugin misbehaves."""

    def __init__(self, name: str, plugin: Any) -> None:
        self.name = name
        self._plugin = plugin

    @property
    def wakes(self) -> bool:
        try:
            return _guarded(self.name, lambda: bool(self._plugin.wakes))
        except PluginError:
            return False

    async def state(self) -> AgentState:
        """Return the state that the plugin reports, or `UNKNOWN` if it fails."""
        try:
            return AgentState(await self._call(lambda: self._plugin.state(), CHECK_LIMIT_S))  # noqa: PLW0108 - may be missing
        except PluginError, ValueError:
            return AgentState.UNKNOWN

    async def reserve(self, when: str) -> Reserved | NotReady:
        try:
            result = await self._call(lambda: self._plugin.reserve(when), CHECK_LIMIT_S)
        except PluginError as error:
            return NotReady(AgentState.UNKNOWN, str(error))
        if isinstance(result, Reserved) or (isinstance(result, NotReady) and _is_valid(result)):
            return result
        return NotReady(
            AgentState.UNKNOWN, f"the transport {self.name} returned an invalid result from reserve(): {_short(result)}"
        )

    async def deliver(self, reserved: Reserved, text: Text) -> Delivery:
        """Deliver through the plugin. The caller sets the timeout. If cancelled, bytes may have been written."""
        try:
            result = await self._call(lambda: self._plugin.deliver(reserved, text), float("inf"))
        except PluginError as error:
            return Delivery.unconfirmed(str(error))
        if isinstance(result, Delivery) and _is_valid(result):
            return result
        return Delivery.unconfirmed(
            f"the transport {self.name} returned an invalid result from deliver(): {_short(result)}"
        )

    async def output(self, lines: int) -> str:
        if not isinstance(self._plugin, Observable):
            return ""
        try:
            return str(await self._call(lambda: self._plugin.output(lines), CHECK_LIMIT_S))
        except PluginError as error:
            raise UnreadableOutput(str(error)) from error

    async def interrupt(self, is_running: Callable[[], bool]) -> None:
        if not isinstance(self._plugin, Interruptible):
            raise SteeringError("not-interruptible", f"the transport {self.name} cannot interrupt a turn")
        try:
            await self._plugin.interrupt(is_running)
        except SteeringError:
            raise
        except (Exception, SystemExit) as error:
            raise SteeringError("not-interrupted", str(_plugin_error(self.name, error))) from error

    async def close(self) -> None:
        try:
            await self._call(lambda: self._plugin.close(), CLOSE_LIMIT_S)  # noqa: PLW0108 - may be missing
        except PluginError:
            return  # already logged, and there is no other way to release the plugin's resources

    async def _call[T](self, call: Callable[[], Awaitable[T]], limit_s: float) -> T:
        with trio.move_on_after(limit_s):
            return await _guarded_await(self.name, call)
        raise PluginError(f"the transport {self.name} did not respond within {limit_s:g} s")


def _is_valid(result: NotReady | Delivery) -> bool:
    """Check that the fields have their declared types, because they are stored and sent to other hosts."""
    try:
        msgspec.json.decode(msgspec.json.encode(result), type=type(result))
    except msgspec.MsgspecError, TypeError, ValueError:
        return False
    return True


def _guarded[T](name: str, call: Callable[[], T]) -> T:
    """Call plugin code, converting every exception except `ConfigError` into `PluginError`."""
    try:
        return call()
    except ConfigError:
        raise
    except (Exception, SystemExit) as error:  # a module may call sys.exit() on import
        raise _plugin_error(name, error) from error


async def _guarded_await[T](name: str, call: Callable[[], Awaitable[T]]) -> T:
    try:
        return await call()
    except (Exception, SystemExit) as error:
        raise _plugin_error(name, error) from error


def _plugin_error(name: str, error: BaseException) -> PluginError:
    trace = "".join(traceback.format_exception(error))[-_MAX_TRACE_CHARS:]
    _log_once(name, type(error).__name__, trace)
    return PluginError(f"the transport {name} failed: {type(error).__name__}: {_short(error)}")


@functools.lru_cache(maxsize=64)
def _log_once(name: str, kind: str, trace: str) -> None:
    """Log each distinct failure only once, because readiness checks repeat every second or two."""
    log.error("transport plugin failed", transport=name, error=kind, trace=trace)


def _short(value: object) -> str:
    return one_line(str(value), _MAX_MESSAGE_CHARS)
