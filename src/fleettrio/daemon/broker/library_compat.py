"""Version checks, patches and error translation for the AMQP libraries.

An unsupported major version raises `ConfigError`. The fast path needs exactly the versions that it was tested against;
other supported versions use the standard path.
"""

import asyncio
import contextlib
import errno
import importlib.metadata
import os
import socket
import ssl
import traceback
from collections.abc import Callable, Iterator

import aiormq
import pamqp.decode
import pamqp.header
import trio
from aiormq.connection import Connection

from fleettrio._util.tcp import no_route_fix
from fleettrio.config.broker import BrokerSettings
from fleettrio.daemon.broker.login import Address, has_errno, invisible_character, tls_fix
from fleettrio.errors import (
    CertificateRejected,
    ConfigError,
    HostNotFound,
    LoginRefused,
    PortRefused,
    SessionLost,
    SshLinkDown,
    TlsMismatch,
    VirtualHostRefused,
)
from fleettrio.wire.headers import read_content_header

BLOCKED, UNBLOCKED = "_Connection__handle_connection_blocked", "_Connection__handle_connection_unblocked"
"""Handlers that we override on each connection, because aiormq does not report that the broker blocked it."""
LAST_FRAME_TIME = "_Connection__last_frame_time"
"""The attribute from which aiormq measures its heartbeat timeout."""
FAILURES = (aiormq.AMQPError, OSError, RuntimeError, EOFError, asyncio.TimeoutError)
"""The exceptions that the libraries raise when a connection or channel is lost."""
REFUSALS: dict[type[Exception], int] = {
    aiormq.ChannelAccessRefused: 403,
    aiormq.ChannelNotFoundEntity: 404,
    aiormq.ChannelLockedResource: 405,
    aiormq.ChannelPreconditionFailed: 406,
}
UNRESPONSIVE = "the broker stopped answering"
_SUPPORTED_VERSIONS = (("pamqp", "6."), ("aiormq", "7."), ("aio-pika", "10."))
FAST_PATH_VERSIONS = (("pamqp", "6.0.0"), ("aiormq", "7.2.8"))
_INTERNAL_ERROR = 541
_TLS_ALERT = b"\x15\x03"
_MIN_FRAME_MAX = 4096
"""The smallest `frame_max` that AMQP allows."""
_HINT = "Reinstall fleettrio with the dependency versions in requirements.lock."


def check_versions() -> None:
    """Raise `ConfigError` if a library has an unsupported major version."""
    for package, required in _SUPPORTED_VERSIONS:
        version = importlib.metadata.version(package)
        if not version.startswith(required):
            raise ConfigError([f"{package} {version} is installed, but fleettrio requires {required}x"], hint=_HINT)


def install_reader() -> None:
    """Replace pamqp's decoders for content headers and short strings, the data that a publisher controls.

    pamqp closes the connection on data that it cannot decode, and again on every redelivery (rule 6 in
    `amqp`). Raises `ConfigError` if the libraries' versions or internals are not the expected ones.
    """
    check_versions()
    if not (
        callable(getattr(pamqp.header.ContentHeader, "unmarshal", None))
        and "shortstr" in pamqp.decode.METHODS
        and hasattr(Connection, BLOCKED)
        and hasattr(Connection, UNBLOCKED)
    ):
        raise ConfigError(["cannot read messages safely: pamqp or aiormq has unexpected internals"], hint=_HINT)
    pamqp.header.ContentHeader.unmarshal = _unmarshal  # type: ignore[method-assign]
    pamqp.decode.METHODS["shortstr"] = _short_str


def _unmarshal(self: pamqp.header.ContentHeader, data: bytes) -> None:
    """Decode a content header in place of pamqp, setting `properties.headers` to a `RawHeaders`."""
    header = read_content_header(data)
    self.body_size = header.body_size
    self.properties.message_id = header.message_id or None
    self.properties.headers = header.headers  # type: ignore[assignment]


def _short_str(value: bytes) -> tuple[int, str]:
    """Decode a short string, escaping invalid UTF-8 so that a bad routing key cannot close the connection."""
    end = 1 + value[0]
    return end, value[1:end].decode("utf-8", "backslashreplace")


def library_fallback_reason() -> str:
    """Return the reason why the installed libraries rule out the fast path, or an empty string."""
    for package, required in FAST_PATH_VERSIONS:
        version = importlib.metadata.version(package)
        if version != required:
            return f"{package} {version} is installed, but the fast path requires {required}"
    return ""


def connection_fallback_reason(connection: Connection, writes_whole_frames: bool) -> str:
    """Return the reason why the open `connection` cannot use the fast path, or an empty string.

    The fast path writes between any two of aiormq's writes, so those must be complete frames. It also needs the
    negotiated maximum frame size.
    """
    if not writes_whole_frames:
        return "aiormq does not write whole frames"
    frame_max = getattr(getattr(connection, "connection_tune", None), "frame_max", None)
    if not isinstance(frame_max, int) or (frame_max != 0 and frame_max < _MIN_FRAME_MAX):
        return f"aiormq reports an invalid maximum frame size: {frame_max}"
    return ""


def describe_error(error: BaseException | None) -> str:
    """Describe a library error without the broker URL, which several errors print and which may hold a password."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"certificate verification failed: {error.verify_message}"
    if isinstance(error, aiormq.AMQPError):
        return next((str(arg) for arg in reversed(error.args) if isinstance(arg, str) and arg), type(error).__name__)
    if isinstance(error, OSError):
        return error.strerror or type(error).__name__
    if error is None or isinstance(error, asyncio.CancelledError):
        return UNRESPONSIVE
    return type(error).__name__


def _reply_code(error: aiormq.InvalidFrameError) -> int:
    """Recover the reply code of the Close frame that aiormq rejected, or return 0."""
    *_, (raiser, _line) = traceback.walk_tb(error.__traceback__)
    return getattr(raiser.f_locals.get("frame"), "reply_code", 0)


@contextlib.contextmanager
def translate_connect_errors(
    address: Address, settings: BrokerSettings, greeting: Callable[[], bytes | None]
) -> Iterator[None]:
    """Convert a connection failure to `SessionLost` or a subclass that names the broker but never its URL."""
    try:
        yield
    except trio.TooSlowError:
        raise SessionLost(f"{address}: no answer within {settings.connect_limit_s:g} s") from None
    except (Exception, asyncio.CancelledError) as error:
        if greeting() == _TLS_ALERT:
            raise TlsMismatch(
                f"{address}: the port expects TLS, but the URI starts with amqp://",
                hint="Start the URI with amqps://, and set broker.ca_file if the broker uses a private CA.",
            ) from error
        if greeting() == b"" and not (address.secure or settings.socket):  # LavinMQ sends no alert
            raise SessionLost(
                f"{address}: the connection was closed without an answer",
                hint="Check that the broker is running. If this is its TLS port, start the URI with amqps://.",
            ) from error
        if settings.socket and isinstance(error, FileNotFoundError | ConnectionRefusedError):
            raise SshLinkDown(
                "the ssh link to the broker's host is down", hint="`fleettrio doctor` says which host opens it"
            ) from error
        if settings.socket and type(error) in (ConnectionResetError, BrokenPipeError):  # in the TLS handshake
            raise PortRefused(
                "the broker does not accept connections at the other end of the ssh link",
                hint="Run `fleettrio doctor` on the broker's host.",
            ) from error
        raise _connect_error(address, error) from error


def _connect_error(address: Address, error: BaseException) -> SessionLost:
    match error:
        case aiormq.ProbableAuthenticationError():
            found = invisible_character(address.password)
            return LoginRefused(
                f"{address}: login refused for user {address.user}{found and f', whose password {found}'}",
                hint="Check broker.user and broker.password_file against the broker's users.",
            )
        # The broker sent Close instead of OpenOk. aiormq treats that as an invalid frame and drops the reason.
        case aiormq.InvalidFrameError() if _reply_code(error) == _INTERNAL_ERROR:
            return SessionLost(f"{address}: virtual host {address.vhost} is not running on this node")
        case aiormq.InvalidFrameError() if _reply_code(error):
            return VirtualHostRefused(
                f"{address}: user {address.user} has no access to virtual host {address.vhost}",
                hint="Check that the virtual host exists and that this user has permissions in it.",
            )
        case ssl.SSLCertVerificationError(verify_code=code):
            return CertificateRejected(f"{address}: {describe_error(error)}", verify_code=code, hint=tls_fix(code))
        case ssl.SSLError(reason="WRONG_VERSION_NUMBER" | "RECORD_LAYER_FAILURE"):  # the reply is not a TLS record
            return TlsMismatch(
                f"{address}: the port does not use TLS, but the URI starts with amqps://",
                hint="Use the broker's TLS port, usually 5671, or enable TLS on the broker.",
            )
        case socket.gaierror():
            return HostNotFound(
                f"{address}: cannot resolve the host name: {describe_error(error)}",
                hint="Check the host name in the broker URI, and this machine's network and DNS.",
            )
    if has_errno(error, errno.ECONNREFUSED):
        return PortRefused(f"{address}: connection refused, no broker is listening")
    for number in (errno.EHOSTUNREACH, errno.ENETUNREACH):
        if has_errno(error, number):
            return SessionLost(f"{address}: {os.strerror(number)}", hint=no_route_fix(number))
    return SessionLost(f"{address}: {describe_error(error)}")
