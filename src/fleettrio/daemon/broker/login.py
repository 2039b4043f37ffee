"""Broker addresses, credentials, TLS and failover between brokers.

- URIs may not carry options, because the libraries' options can disable TLS verification.
- TLS always verifies the certificate and the host name.
- Plaintext is limited to loopback unless the configuration allows it elsewhere.
- The password file is read on every connection attempt, so the password can be rotated.
- Error messages identify a broker only by `host:port`.
- Every local problem is a `ConfigError` whose hint is the remedy. The daemon retries after it.
"""

import dataclasses
import ssl
from collections.abc import Awaitable, Callable
from pathlib import Path

from fleettrio._util.tls import client_context
from fleettrio._util.usertext import UnreadableText, character_name, decode_text, first_invisible
from fleettrio.config.addresses import is_loopback
from fleettrio.config.broker import BrokerSettings
from fleettrio.config.uris import ENCODING_FIX, parse_uri
from fleettrio.errors import ConfigError, LoginRefused, SessionLost
from fleettrio.identity.private_files import read_secret

_TLS_FIXES = (
    # The numbers are the X509_V_ERR_* codes in OpenSSL's x509_vfy.h.
    ((2, 7, 18, 19, 20, 21), "set ca_file to the certificate of the CA that signed the broker's certificate"),
    (
        (62, 64),
        "use a host name in `uris` that the broker's certificate lists, or reissue it with that name in subjectAltName",
    ),
    ((10,), "renew the broker's certificate or its CA's, or correct this machine's clock"),
    ((9,), "correct this machine's clock, or wait until the broker's certificate becomes valid"),
    ((66, 67, 68), "reissue the broker's certificate and its CA's with a stronger key and SHA-256"),
    (
        (26, 32, *range(79, 95)),
        (
            "reissue the certificates with the extensions that strict verification requires:"
            " critical basicConstraints and keyUsage for the CA, and authorityKeyIdentifier for the broker;"
            " `openssl x509 -req -extfile FILE` adds them"
        ),
    ),
)


@dataclasses.dataclass(frozen=True, slots=True)
class Address:
    """The address and credentials of one broker. Use only its `str()` in logs and error messages."""

    host: str
    port: int
    vhost: str
    user: str
    password: str = dataclasses.field(repr=False)
    secure: bool
    alias: str = ""
    """Shown in place of the host and port, if they could be parts of a password."""

    def __str__(self) -> str:
        return self.alias or (f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}")


def addresses(settings: BrokerSettings) -> tuple[Address, ...]:
    """Return the address of each broker in `settings.uris`, with the password currently on disk.

    The user in `settings` overrides one in a URI; the default is `guest`. Raises `ConfigError` listing every invalid
    URI, or naming the problem with the password file.
    """
    problems = uri_problems(settings) if settings.uris else ["broker.uris: at least one URI is required"]
    if problems:
        raise ConfigError(problems, hint="correct `uris` in the configuration file, then run `fleettrio config check`")
    stored = _read_password(settings.password_file)
    found: list[Address] = []
    for index, uri in enumerate(map(parse_uri, settings.uris)):
        user = settings.user or uri.user or "guest"
        password = stored or uri.password or ("guest" if user == "guest" else "")
        if settings.password_file and not password:
            raise ConfigError(
                [f"broker.password_file: {settings.password_file} is empty"],
                hint=f"write the password of user {user} to {settings.password_file}",
            )
        alias = f"uris[{index}]" if uri.is_ambiguous else ""
        found.append(Address(uri.host, uri.port, uri.vhost, user, password, uri.secure, alias))
    return tuple(found)


def uri_problems(settings: BrokerSettings) -> list[str]:
    """Return an error message for each invalid URI. URIs are identified by index, as they may contain passwords."""
    problems = (_uri_problem(uri, settings) for uri in settings.uris)
    return [f"broker.uris[{index}]: {problem}" for index, problem in enumerate(problems) if problem]


def _uri_problem(text: str, settings: BrokerSettings) -> str:
    """Return the reason why a URI is invalid, without quoting it, or an empty string."""
    try:
        uri = parse_uri(text)
    except ValueError as error:
        return str(error)
    note = f" ({ENCODING_FIX})" if uri.is_ambiguous else ""
    if uri.has_options:
        return (
            f"must not have options after '?' or '#': TLS is always verified; use ca_file and heartbeat_s instead{note}"
        )
    if not uri.secure and not settings.allow_plaintext and not is_loopback(uri.host):
        return (
            f"plain amqp:// to {'another machine' if uri.is_ambiguous else uri.host} would send the password and"
            f" metadata unencrypted: use amqps://, or set broker.allow_plaintext = true{note}"
        )
    return ""


def _read_password(file: str) -> str:
    """Return the file's text without its final line breaks."""
    if not file:
        return ""
    try:
        return decode_text(read_secret(Path(file))).rstrip("\r\n")
    except ConfigError as error:
        raise ConfigError([f"broker.password_file: {error}"], hint=error.hint) from error
    except UnreadableText:
        raise ConfigError([f"broker.password_file: {file} is not UTF-8 text"], hint=f"save {file} as UTF-8") from None


def password_warning(settings: BrokerSettings) -> str:
    """Name an invisible character that is sent as part of the password, or return an empty string. Never raises."""
    try:
        password = _read_password(settings.password_file)
    except ConfigError:
        return ""
    found = invisible_character(password)
    return found and f"the password in {settings.password_file} {found}; remove that unless it is part of the password"


def invisible_character(password: str) -> str:
    """Return a phrase such as "ends with a space", or an empty string if all of the password is visible."""
    if "\n" in password or "\r" in password:
        return "has more than one line"
    if invisible := first_invisible(password):
        return f"contains {character_name(invisible)}"
    if password != password.strip():
        verb, blank = ("ends", password[-1]) if password[-1].isspace() else ("begins", password[0])
        return f"{verb} with a {'space' if blank == ' ' else 'tab'}"
    return ""


def tls_fix(verify_code: int) -> str:
    """Return the remedy for the `verify_code` of an `ssl.SSLCertVerificationError`."""
    return next(
        (fix for codes, fix in _TLS_FIXES if verify_code in codes),
        "check the broker's certificate with `openssl verify -x509_strict -CAfile CA_FILE CERTIFICATE`",
    )


def tls_context(ca_file: str) -> ssl.SSLContext:
    """Create a context that requires TLS 1.2 or newer and verifies the certificate and host name.

    It trusts `ca_file`, or the system's certificates if `ca_file` is empty.
    """
    try:
        context = client_context(ca_file)
    except OSError as error:
        reason = "it holds no valid PEM certificate" if isinstance(error, ssl.SSLError) else error.strerror
        source = f"broker.ca_file: {ca_file}" if ca_file else "SSL_CERT_FILE"
        raise ConfigError(
            [f"{source} cannot be used: {reason}"],
            hint=f"copy the certificate of the broker's CA, in PEM format, to {ca_file or 'that file'}",
        ) from error
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    return context


def has_errno(error: BaseException, number: int) -> bool:
    """Return whether a TCP connection failed with the error `number`, on any of the host's addresses.

    If a name resolves to several addresses, asyncio merges their errors into one message and sets no `errno`.
    """
    return isinstance(error, OSError) and (error.errno == number or f"[Errno {number}]" in str(error))


class Failover:
    """Tries brokers in turn, starting at the one that last worked for the same list of URIs."""

    def __init__(self) -> None:
        self._last_good: dict[tuple[str, ...], int] = {}

    def avoid(self, settings: BrokerSettings, address: Address) -> None:
        """Try `address` last next time. A node that is cut off from its cluster may accept logins but serve nothing."""
        for index, uri in enumerate(map(parse_uri, settings.uris)):
            if (uri.host, uri.port) == (address.host, address.port):
                self._last_good[settings.uris] = (index + 1) % len(settings.uris)

    async def connect_any[T](self, settings: BrokerSettings, connect: Callable[[Address], Awaitable[T]]) -> T:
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
        shared = (kind for kind in type(refusals[0]).__mro__ if all(isinstance(each, kind) for each in refusals))
        kind: type[SessionLost] = next(shared)
        # Prefer a refused login as the cause, so that `is_login_refused` finds it among mixed failures.
        cause = next((refusal for refusal in refusals if isinstance(refusal, LoginRefused)), refusals[0])
        raise kind("; ".join(map(str, refusals)), hint=refusals[0].hint) from cause
