"""Broker addresses, credentials, TLS and failover between brokers.

- URIs may not carry options, because the libraries' options can disable TLS verification.
- TLS always verifies the certificate and the host name.
- Plaintext is limited to loopback unless the configuration allows it elsewhere.
- The password file is read on every connection attempt, so the password can be rotated.
- Error messages identify a broker only by `host:port`.
"""

from __future__ import annotations

import dataclasses
import errno
import ssl
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import TypeVar
from urllib.parse import SplitResult, unquote, urlsplit

from fleettrio.config.addresses import is_loopback
from fleettrio.config.broker import BrokerSettings
from fleettrio.errors import ConfigError, LoginRefused, SessionLost
from fleettrio.identity.private_files import read_private

__all__ = ("Address", "Failover", "addresses", "is_connection_refused", "tls_context", "uri_problems")

_PORTS = {"amqp": 5672, "amqps": 5671}

T = TypeVar("T")


@dataclasses.dataclass(frozen=True, slots=True)
class Address:
    """The address and credentials of one broker. Use only its `str()` in logs and error messages."""

    host: str
    port: int
    vhost: str
    user: str
    password: str = dataclasses.field(repr=False)
    secure: bool

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


def addresses(settings: BrokerSettings) -> tuple[Address, ...]:
    """Return the address of each broker in `settings.uris`, with the password currently on disk.

    The user in `settings` overrides one in a URI; the default is `guest`. Raises `ConfigError` listing every invalid
    URI, or `LoginRefused` if the password file is missing.
    """
    problems = uri_problems(settings) if settings.uris else ["broker.uris: at least one URI is required"]
    if problems:
        raise ConfigError(problems)
    password = _password(settings)
    found: list[Address] = []
    for parts in map(urlsplit, settings.uris):
        user = settings.user or unquote(parts.username or "guest")
        found.append(
            Address(
                host=parts.hostname or "",
                port=parts.port or _PORTS[parts.scheme],
                vhost=unquote(parts.path[1:]) or "/",
                user=user,
                password=_first_non_empty(password, unquote(parts.password or ""), "guest" if user == "guest" else ""),
                secure=parts.scheme == "amqps",
            )
        )
    return tuple(found)


def uri_problems(settings: BrokerSettings) -> list[str]:
    """Return an error message for each invalid URI. URIs are identified by index, as they may contain passwords."""
    problems: list[str] = []
    for index, uri in enumerate(settings.uris):
        try:
            parts = urlsplit(uri)
            _ = parts.port
        except ValueError:
            problem = "is not a URI"
        else:
            problem = _uri_problem(parts, settings)
        if problem:
            problems.append(f"broker.uris[{index}]: {problem}")
    return problems


def _first_non_empty(*choices: str) -> str:
    return next((choice for choice in choices if choice), "")


def _password(settings: BrokerSettings) -> str:
    if not settings.password_file:
        return ""
    content = read_private(Path(settings.password_file))
    if content is None:
        # Not a ConfigError: a password rotation that deletes the old file first must not stop the daemon.
        raise LoginRefused(f"broker.password_file: {settings.password_file} does not exist")
    try:
        return content.decode().rstrip("\r\n")
    except UnicodeDecodeError as error:
        raise ConfigError([f"broker.password_file: {settings.password_file} is not UTF-8 text"]) from error


def _uri_problem(parts: SplitResult, settings: BrokerSettings) -> str:
    """Return the reason why a URI is invalid, without quoting it, or an empty string."""
    if parts.scheme not in _PORTS:
        return "must begin with amqps:// (or amqp://)"
    if not parts.hostname:
        return "must include a host, as in amqps://broker.example:5671/fleet"
    if parts.query or parts.fragment:
        return "must not have options after '?' or '#': TLS is always verified; use ca_file and heartbeat_s instead"
    if parts.scheme == "amqp" and not settings.allow_plaintext and not is_loopback(parts.hostname):
        return (
            f"plain amqp:// to {parts.hostname} would send the password and messages unencrypted:"
            " use amqps://, or set broker.allow_plaintext = true"
        )
    return ""


def tls_context(ca_file: str) -> ssl.SSLContext:
    """Create a context that requires TLS 1.2 or newer and verifies the certificate and host name.

    It trusts `ca_file`, or the system's certificates if `ca_file` is empty.
    """
    try:
        context = ssl.create_default_context(cafile=ca_file or None)
    except (OSError, ssl.SSLError) as error:
        raise ConfigError([f"broker.ca_file: {ca_file} cannot be used: {error.strerror or error}"]) from error
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    return context


def is_connection_refused(error: BaseException) -> bool:
    """Return whether `error` is a refused TCP connection.

    If a name resolves to several addresses, asyncio merges their errors into one message and sets no `errno`.
    """
    number = errno.ECONNREFUSED
    return isinstance(error, OSError) and (error.errno == number or f"[Errno {number}]" in str(error))


class Failover:
    """Tries brokers in turn, starting at the one that last worked for the same list of URIs."""

    def __init__(self) -> None:
        self._last_good: dict[tuple[str, ...], int] = {}

    def avoid(self, settings: BrokerSettings, address: Address) -> None:
        """Try `address` last next time. A node that is cut off from its cluster may accept logins but serve nothing."""
        for index, parts in enumerate(map(urlsplit, settings.uris)):
            if (parts.hostname, parts.port or _PORTS[parts.scheme]) == (address.host, address.port):
                self._last_good[settings.uris] = (index + 1) % len(settings.uris)

    async def connect_any(self, settings: BrokerSettings, connect: Callable[[Address], Awaitable[T]]) -> T:
        """Call `connect` for each broker in `settings.uris` until it succeeds, and return its result.

        Raises `ConfigError` for invalid settings. If every broker fails, raises the exception type that the failures
        share, or else `SessionLost`. Cancellation propagates.
        """
        choices = addresses(settings)
        first = self._last_good.get(settings.uris, 0)
        refusals: list[SessionLost] = []
        for index in (*range(first, len(choices)), *range(first)):
            try:
                connected = await connect(choices[index])
            except SessionLost as refusal:
                refusals.append(refusal)
                continue
            self._last_good[settings.uris] = index
            return connected
        kinds = {type(refusal) for refusal in refusals}
        kind = kinds.pop() if len(kinds) == 1 else SessionLost
        # Prefer a refused login as the cause, so that `is_login_refused` finds it among mixed failures.
        cause = next((refusal for refusal in refusals if isinstance(refusal, LoginRefused)), refusals[0])
        raise kind("; ".join(map(str, refusals)), hint=refusals[0].hint) from cause
