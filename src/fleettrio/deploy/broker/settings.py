"""The managed broker's folder and its remembered settings."""

import ipaddress
import re
from pathlib import Path

import msgspec

from fleettrio.config.addresses import is_loopback
from fleettrio.config.paths import Paths
from fleettrio.errors import ConfigError
from fleettrio.identity.private_files import read_private, write_private

DEFAULT_PORT = 5671
VHOST = "fleet"

_LABEL = re.compile(r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?")


class Settings(msgspec.Struct, frozen=True, kw_only=True):
    """The choices of `fleettrio up --with-broker`."""

    user: str
    """The login of this host."""
    port: int = DEFAULT_PORT
    advertise: tuple[str, ...] = ()
    """The names by which other hosts reach the broker. Invitations use the first."""
    server_folder: str = ""
    erlang_folder: str = ""
    """With `server_folder`, the installation that was found at set-up. A service's PATH may not lead to it."""

    @property
    def is_exposed(self) -> bool:
        """Whether the TLS port listens on every interface."""
        return not all(is_loopback(name) or name.endswith(".localhost") for name in self.advertise)

    @property
    def loopback_addresses(self) -> tuple[str, ...]:
        """The addresses on which the TLS port listens unless it is exposed."""
        named = (name for name in self.advertise if is_loopback(name) and name != "localhost")
        return tuple(dict.fromkeys(("127.0.0.1", *named)))

    @property
    def certificate_names(self) -> tuple[str, ...]:
        return tuple(dict.fromkeys((*self.advertise, "localhost", "127.0.0.1")))

    def uri(self, name: str) -> str:
        """Return the URI, without a login, that reaches the broker by a host name or address."""
        return f"amqps://{f'[{name}]' if ':' in name else name}:{self.port}/{VHOST}"


class BrokerFiles(msgspec.Struct, frozen=True):
    """The files of the managed broker. RabbitMQ's own configuration, data and logs are in the same folder."""

    folder: Path

    @property
    def settings_file(self) -> Path:
        """This file exists only if the set-up has finished."""
        return self.folder / "settings.json"

    @property
    def ca_file(self) -> Path:
        return self.folder / "ca.pem"

    @property
    def ca_key_file(self) -> Path:
        return self.folder / "ca.key"

    @property
    def server_file(self) -> Path:
        """The server's certificate and key. They share a file so that a renewal replaces both at once."""
        return self.folder / "server.pem"

    @property
    def password_file(self) -> Path:
        return self.folder / "password"

    @property
    def logins_file(self) -> Path:
        return self.folder / "logins.json"

    @property
    def queues_file(self) -> Path:
        """The hosts' queues and bindings, without messages. They change too often to be worth a backup."""
        return self.folder / "queues.json"

    @property
    def data_folder(self) -> Path:
        """RabbitMQ's database and queued messages."""
        return self.folder / "data"

    @property
    def portable_files(self) -> tuple[Path, ...]:
        """The files from which the broker can be rebuilt anywhere, without its messages. Some may not exist."""
        own = self.folder / "advanced.config"
        return (self.ca_file, self.ca_key_file, self.password_file, self.logins_file, own, self.settings_file)

    @property
    def log_file(self) -> Path:
        """The output of a supervisor that runs in the background."""
        return self.folder / "supervisor.log"

    def read_settings(self) -> Settings | None:
        """Return the settings, or None if this home has no managed broker. May raise `ConfigError`."""
        data = read_private(self.settings_file)
        try:
            return None if data is None else msgspec.json.decode(data, type=Settings)
        except msgspec.DecodeError as error:
            raise ConfigError(
                [f"{self.settings_file} is damaged: {error}"],
                hint="delete it, then run `fleettrio up --with-broker` with the same options as before",
            ) from None

    def require_settings(self) -> Settings:
        """Return the settings. Raise `ConfigError` if this home has no managed broker."""
        if (settings := self.read_settings()) is None:
            hint = "run this on the host that has the broker, or set one up with `fleettrio up --with-broker`"
            raise ConfigError(["this host has no managed broker"], hint=hint)
        return settings

    def write_settings(self, settings: Settings) -> None:
        write_private(self.settings_file, msgspec.json.encode(settings), replace=True)


def files_of(paths: Paths) -> BrokerFiles:
    return BrokerFiles(paths.state_dir / "broker")


def advertised_name(text: str) -> str:
    """Return the canonical form of a DNS name or an IP address. Raise `ValueError` if `text` is neither."""
    try:
        address = ipaddress.ip_address(text[1:-1] if text.startswith("[") and text.endswith("]") else text)
    except ValueError:
        name = text.lower().removesuffix(".")
        labels = name.split(".")
        if len(name) > 253 or not all(map(_LABEL.fullmatch, labels)) or labels[-1].isdigit():
            raise ValueError("is not a DNS name or an IP address") from None
        return name
    if address.is_unspecified or address.is_multicast or "%" in text:
        raise ValueError("is not an address that other hosts can connect to")
    return str(getattr(address, "ipv4_mapped", None) or address)
