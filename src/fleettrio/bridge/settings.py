"""Load and validate `bridge.toml`. The path of the rendezvous URL is a secret, so errors never quote the URL."""

import os
import re
from collections.abc import Collection, Iterator
from pathlib import Path
from typing import Annotated
from urllib.parse import urlsplit

import msgspec

from fleettrio._util.usertext import UnreadableText, parse_toml
from fleettrio.bridge.amq.names import NAME_RULE, is_name
from fleettrio.bridge.amq.root import FLEET_HANDLE, Root
from fleettrio.bridge.keys import read_host_id, read_private_text
from fleettrio.config.addresses import is_loopback
from fleettrio.config.decoding import decode_section, suggest
from fleettrio.config.tilde import path_problems
from fleettrio.errors import ConfigError


class Peer(msgspec.Struct, frozen=True):
    """A `[peers.HOST]` table."""

    wire: Annotated[int, msgspec.Meta(ge=1, le=2)] = 2
    """The wire to send. Both are always accepted."""
    bot_may_send: tuple[str, ...] = ()
    """The handles on this host to which `send` and `bot-send` may write."""
    courier: bool = True
    """Whether `push` and `run` send messages for this host. If false, only `export` does."""
    fleet: bool = True
    """Whether `init` and `trust add` list this host under `[bridge]` in `fleettrio.toml`."""


class Settings(msgspec.Struct, frozen=True):
    """The contents of `bridge.toml`."""

    rendezvous: str = ""
    """The URL of the rendezvous: `https`, or `http` on loopback, without a login, query or fragment."""
    ca_file: str = ""
    """A PEM file of the authorities to trust for the rendezvous, relative to the `bridge` folder."""
    poll_s: Annotated[float, msgspec.Meta(ge=0.01, le=3600)] = 1.0
    """Seconds between polls of an idle `run`."""
    receive: tuple[str, ...] = (FLEET_HANDLE,)
    """The local handles that may receive messages."""
    bot_handle: str = "bot"
    """The handle from which `send` and `bot-send` write."""
    peers: dict[str, Peer] = {}

    @property
    def rendezvous_origin(self) -> str:
        """The URL without its secret path, for display."""
        return urlsplit(self.rendezvous)._replace(path="").geturl()


class Bridge(msgspec.Struct, frozen=True):
    """An initialised root, with a snapshot of its settings. `sources` are the hosts that may send to it."""

    root: Root
    host: str
    settings: Settings
    sources: frozenset[str]

    def peer(self, host: str) -> Peer:
        """Return the settings of `host`, or raise `ConfigError`."""
        if host not in (peers := self.settings.peers):
            raise ConfigError(
                [f"{host} is not a peer{suggest(host, peers) if peers else ''}"],
                hint="add it with `fleettrio-bridge trust add LINE`",
            )
        return peers[host]


def open_bridge(root: Root, allow_source_hosts: Collection[str] = ()) -> Bridge:
    """Read a root, or raise `ConfigError`. If given, `allow_source_hosts` replaces the peers as the allow-list."""
    host, settings = read_host_id(root), load_settings(root)
    return Bridge(root, host, settings, frozenset(allow_source_hosts or settings.peers))


def load_settings(root: Root) -> Settings:
    """Read `bridge.toml`, which may be missing or a symlink. Raise `ConfigError` with one line for each invalid key."""
    hint = f"edit {root.settings_file}"
    try:
        table = parse_toml(read_private_text(Path(os.path.realpath(root.settings_file))) or "")
    except UnreadableText as error:
        raise ConfigError([f"bridge.toml: {error}"], hint=hint) from None
    problems: list[str] = []
    tables = table.pop("peers", {})
    if not isinstance(tables, dict) or not all(isinstance(peer, dict) for peer in tables.values()):
        problems.append("peers: must have one section for each host, such as [peers.far]")
        tables = {}
    for host, peer in tables.items():
        for key in sorted(peer.keys() & Settings.__struct_fields__):
            problems.append(f"peers.{host}.{key}: must be above the first [peers] section")
            del peer[key]
    settings = msgspec.structs.replace(
        decode_section(Settings, "", table, problems),
        peers={host: decode_section(Peer, f"peers.{host}", peer, problems) for host, peer in tables.items()},
    )
    problems.extend(_problems(settings))
    if problems:
        raise ConfigError(problems, hint=hint)
    return msgspec.structs.replace(
        settings,
        rendezvous=settings.rendezvous.rstrip("/"),
        ca_file=settings.ca_file and str(root.bridge / os.path.expanduser(settings.ca_file)),
        receive=tuple(dict.fromkeys(settings.receive)),
    )


def _problems(settings: Settings) -> Iterator[str]:
    if settings.rendezvous and (problem := url_problem(settings.rendezvous)):
        yield f"rendezvous: {problem}"
    yield from path_problems({"ca_file": settings.ca_file})
    bot_handles = {f"peers.{host}.bot_may_send": peer.bot_may_send for host, peer in settings.peers.items()}
    bot_handles["bot_handle"] = (settings.bot_handle,)
    for key, names in {"receive": settings.receive, "peers": tuple(settings.peers), **bot_handles}.items():
        yield from (f"{key}: {name!r} is not a valid name ({NAME_RULE})" for name in names if not is_name(name))
        if key in bot_handles and FLEET_HANDLE in names:
            yield f"{key}: the handle {FLEET_HANDLE} is reserved for the daemon"


def url_problem(url: str) -> str:
    """Return why `url` cannot be used as a rendezvous, or an empty string."""
    if not re.fullmatch(r"[!-\[\]-~]+", url):
        return "must be an ASCII URL without spaces or backslashes"
    try:
        parts = urlsplit(url)
        if parts.scheme not in ("https", "http") or not parts.hostname or parts.port == 0:
            return "must be a URL such as https://relay.example/SECRET"
    except ValueError:
        return "has an invalid host or port"
    # A password with a slash puts the rest of the login, and the real host, in the path.
    if re.search(r"[^/]@|@(localhost|[^/]*[.:])", parts.path) or "@" in parts.netloc or "?" in url or "#" in url:
        return "must not have a login, a query or a fragment"
    if parts.scheme == "http" and not is_loopback(parts.hostname):
        return "must use https, except on loopback"
    return ""
