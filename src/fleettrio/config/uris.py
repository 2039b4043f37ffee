"""Read broker URIs as people write them, with passwords that are not percent-encoded.

A `/`, `?` or `#` in such a password ends the host part by the standard rules, so the rest of the password would be
taken for the virtual host and shown. Here the login ends at the last `@`. The exception is a URI such as
`amqps://broker/team@prod`, which is valid as it stands and has no port or path after the `@`: it keeps its standard
meaning. It could also be a login followed by the host `prod`, so no part of it is ever shown.
"""

import contextlib
import dataclasses
import re
from urllib.parse import SplitResult, quote, unquote, urlsplit

from fleettrio._util.usertext import character_name, first_invisible, strip_invisible
from fleettrio.config.addresses import is_loopback

ENCODING_FIX = "in a password, write / as %2F, ? as %3F and # as %23; in a virtual host, write @ as %40"
AMBIGUITY = "the last @ could end the login or be part of the virtual host"
_PORTS = {"amqp": 5672, "amqps": 5671}


@dataclasses.dataclass(frozen=True, slots=True, repr=False)
class BrokerUri:
    """The decoded parts of a broker URI."""

    secure: bool
    user: str
    password: str
    host: str
    port: int
    vhost: str
    has_options: bool
    without_login: str
    """The URI without its login and options."""
    is_ambiguous: bool
    """Whether the host, port and virtual host could be parts of a password."""

    @property
    def shown(self) -> str:
        """The form for display, which holds no part of a password."""
        return self.without_login.partition("//")[0] + "//…" if self.is_ambiguous else self.without_login


def parse_uri(text: str) -> BrokerUri:
    """Parse a broker URI. Raise `ValueError` with a message that quotes no part of it."""
    if re.search("[\ud800-\udfff]", text):
        raise ValueError("is not UTF-8 text; use a UTF-8 locale")
    parts = _split(standard_uri(text))
    if parts is None:
        raise ValueError("is not a URI: its host or port is invalid (example: amqps://user@broker.example:5671/fleet)")
    if parts.scheme not in _PORTS:
        raise ValueError("must begin with amqps:// (or amqp://)")
    if not parts.hostname:
        raise ValueError("has no host name (example: amqps://broker.example:5671/fleet)")
    if invisible := first_invisible(parts.hostname):
        raise ValueError(f"its host name contains {character_name(invisible)}; remove it")
    is_evident_address = parts.port in _PORTS.values() or is_loopback(parts.hostname)
    return BrokerUri(
        secure=parts.scheme == "amqps",
        user=unquote(parts.username or ""),
        password=unquote(parts.password or ""),
        host=parts.hostname,
        port=parts.port or _PORTS[parts.scheme],
        vhost=unquote(parts.path[1:]) or "/",
        has_options=bool(parts.query or parts.fragment),
        without_login=f"{parts.scheme}://{parts.netloc.rpartition('@')[2]}{parts.path}",
        is_ambiguous="@" in parts.path + parts.query + parts.fragment and not is_evident_address,
    )


def standard_uri(text: str) -> str:
    """Percent-encode the login, so that any URI parser finds the same parts as `parse_uri`."""
    text = re.sub(r"[\t\r\n]", "", strip_invisible(text))  # as `urlsplit` does
    scheme, slashes, rest = text.partition("://")
    login, at, address = rest.rpartition("@")
    if not at:
        return text
    if re.search(r"[/?#]", login) and not re.search(r"[/:]", address) and _split(text) is not None:
        return text
    return f"{scheme}{slashes}{':'.join(map(_encoded, login.split(':', 1)))}@{address}"


def _split(text: str) -> SplitResult | None:
    try:
        parts = urlsplit(text)
        _ = parts.port
    except ValueError:  # its message may quote the password
        return None
    return parts


def _encoded(text: str) -> str:
    """Encode a user name or password. If its escapes do not form UTF-8, as in `100%ab`, they are literal text."""
    with contextlib.suppress(UnicodeDecodeError):
        text = unquote(text, errors="strict")
    return quote(text, safe="")
