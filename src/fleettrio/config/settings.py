"""Load `fleettrio.toml` and its environment overrides into frozen structs.

All validation errors are reported together, each with its key. An unknown key is an error that suggests the closest
valid one. The file is optional: by default the host id derives from the host name and there is no broker.
"""

from __future__ import annotations

import os
import re
import socket
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Literal
from urllib.parse import urlsplit

import msgspec

from fleettrio._util.answers import DEFAULT_BODY_BYTES, MAX_BODY_BYTES, MIN_BODY_BYTES
from fleettrio._util.usertext import UnreadableText, decode_text, parse_toml
from fleettrio.config.broker import BrokerSection, CoordinatorSection, broker_problems, coordinator_problems
from fleettrio.config.decoding import decode_section, suggest
from fleettrio.config.env import apply_overrides
from fleettrio.config.metrics import MetricsSection, metrics_problems
from fleettrio.config.paths import Paths, resolve_paths
from fleettrio.config.profiles import PROFILES, Profile, read_profiles
from fleettrio.config.regions import RegionsSection, read_regions
from fleettrio.config.tilde import expand_command, path_problems
from fleettrio.config.uris import standard_uri
from fleettrio.errors import ConfigError
from fleettrio.ids import HostId
from fleettrio.limits import MAX_BUDGET
from fleettrio.wire.gids import NAME_RULE, RESERVED_NAMES, is_name

if TYPE_CHECKING:
    from fleettrio.config.broker import BrokerSettings

__all__ = (
    "RETENTION_DAYS",
    "SECTIONS",
    "Config",
    "FilesSection",
    "HostSection",
    "LimitsSection",
    "LogSection",
    "NotifySection",
    "Paths",
    "TimersSection",
    "default_host_id",
    "load_config",
    "notify_problems",
    "resolve_paths",
    "written_settings",
)

NotificationType = Literal["blocked", "loop", "failed", "reply", "host"]
"""The notification types that `core.notify.operator` emits."""
_LOOPBACK = ("127.0.0.1", "::1", "localhost")


_KIB, _MIB = 1024, 1024 * 1024
RETENTION_DAYS = 14


class NotifySection(msgspec.Struct, frozen=True):
    """`[notify]`: operator notifications. They are off unless `command`, `bell` or `url` is set."""

    on: tuple[NotificationType, ...] = ("blocked", "loop", "failed", "reply", "host")
    """The events to notify about.

    `blocked`: an agent is at a dialog or unavailable. `loop`: a message loop was detected. `failed`: a message failed.
    `reply`: a message arrived for the operator. `host`: a host went offline. A run that has stalled, could not start
    or has finished counts as `blocked`, `failed` or `reply`.
    """
    command: tuple[str, ...] = ()
    """A program and its arguments, run without a shell for each notification.

    `{text}`, `{what}` and `{host}` are substituted in the arguments, and a leading `~` is expanded.
    """
    bell: bool = False
    """Ring the bell of the terminal in which the operator last ran a command."""
    url: str = ""
    """An `https://` URL to which each notification is posted as JSON. `http://` is allowed only for this machine.

    For ntfy, use `https://ntfy.sh/TOPIC?tpl=1&m={{.text}}`, which shows the text instead of the JSON.
    """
    bodies: bool = False
    """Include the message body. Beyond 2,000 characters, its middle is left out."""
    interval_s: Annotated[float, msgspec.Meta(ge=1, le=86_400)] = 600.0
    """The least time between two notifications of one event for one agent, conversation or host."""

    @property
    def is_on(self) -> bool:
        return bool(self.on and (self.command or self.bell or self.url))


def notify_problems(notify: NotifySection) -> list[str]:
    """Return the section's validation errors. They never quote the URL, which may contain a secret."""
    problems = []
    if notify.command and not notify.command[0].strip():
        problems.append("notify.command: the first item must name a program")
    if any("\0" in word for word in notify.command):
        problems.append("notify.command: contains a NUL byte")
    if not notify.url:
        return problems
    try:
        parts = urlsplit(notify.url)
        host, _ = parts.hostname, parts.port
    except ValueError:
        return [*problems, "notify.url: is not a URL"]
    if parts.scheme != "https" and not (parts.scheme == "http" and host in _LOOPBACK):
        problems.append("notify.url: must begin with https:// (http:// only to this machine)")
    elif not host:
        problems.append("notify.url: has no host name (example: https://hooks.example/fleet)")
    return problems


class HostSection(msgspec.Struct, frozen=True):
    """`[host]`: this host's identity and protection. It is not reloaded: a host keeps its id as long as its key."""

    id: str = ""
    """The host's name in the fleet. If empty, it is derived from the machine's host name."""
    encryption: Literal["auto", "required"] = "required"
    """Messages are encrypted with either value. `auto` adds a client's error text to the unencrypted announcement that
    an agent is unavailable, so that other hosts can show it.
    """
    same_project: bool = False
    """Make `send --same-project` the default for senders that are in a git repository."""
    remote_steering: bool = True
    """If false, no other host may peek at, interrupt or approve for this host's agents, whatever its grants. A sender
    can still interrupt its own task.
    """


class BridgeSection(msgspec.Struct, frozen=True):
    """`[bridge]`: hosts that are reached through `fleettrio-bridge`, which also writes this section."""

    root: str = ""
    """The folder shared with `fleettrio-bridge`, relative to the configuration folder.

    If empty, it is `amq` in the state folder.
    """
    hosts: tuple[str, ...] = ()
    """The fleet hosts that are reached only through the bridge. `[broker]` may serve the others."""


class LimitsSection(msgspec.Struct, frozen=True):
    """`[limits]`: limits on message size, queue size and crashes."""

    body_bytes: Annotated[int, msgspec.Meta(ge=MIN_BODY_BYTES, le=MAX_BODY_BYTES)] = DEFAULT_BODY_BYTES
    """The maximum size of a sent or received message body, in bytes."""
    inbox_messages: Annotated[int, msgspec.Meta(ge=1, le=100_000)] = 1_000
    """The maximum number of messages queued on this host for one agent. Further messages stay on the broker."""
    deaths: Annotated[int, msgspec.Meta(ge=0, le=100)] = 3
    """The number of unexplained daemon crashes within a minute after which the daemon starts in safe mode, without a
    broker. 0 disables safe mode.
    """
    inbox_bytes: Annotated[int, msgspec.Meta(ge=64 * _KIB, le=1024 * _MIB)] = 64 * _MIB
    """The maximum total size of the messages queued on this host for one agent, in bytes."""
    deliveries: Annotated[int, msgspec.Meta(ge=0, le=1_000)] = 5
    """How often a pull client may disconnect with a message as its oldest unacknowledged one. The message then leaves
    the queue as `unconfirmed(deliveries)`. 0 disables this limit.
    """


class LoopsSection(msgspec.Struct, frozen=True):
    """`[loops]`: when this host holds or delays messages from one agent to another.

    The rates do not apply to calls, to replies, or to recipients that pull or run a command.
    """

    budget: Annotated[int, msgspec.Meta(ge=1, le=MAX_BUDGET)] = 50
    """The number of exchanges without operator input at which a conversation between two agents is held.

    A completed call does not count. `send --budget` and `resume --budget` override this for one conversation.
    """
    repeats: Annotated[int, msgspec.Meta(ge=2, le=1_000)] = 3
    """The number of identical bodies between two agents within five minutes at which the last is held."""
    pair_burst: Annotated[int, msgspec.Meta(ge=1, le=100_000)] = 10
    """How many messages between two agents are delivered without delay."""
    pair_interval_s: Annotated[float, msgspec.Meta(ge=0, le=3_600)] = 2.0
    """The interval between their further messages, in seconds. 0 disables this limit."""
    recipient_burst: Annotated[int, msgspec.Meta(ge=1, le=100_000)] = 40
    """How many messages from all agents are delivered to one agent without delay."""
    recipient_interval_s: Annotated[float, msgspec.Meta(ge=0, le=3_600)] = 0.5
    """The interval between further messages to that agent, in seconds. 0 disables this limit."""


class StoreSection(msgspec.Struct, frozen=True):
    """`[store]`: this host's SQLite database."""

    retention_days: Annotated[int, msgspec.Meta(ge=1, le=3650)] = RETENTION_DAYS
    """How many days finished messages and their text, idempotency keys and the journal are kept.

    Queued messages are not affected.
    """
    keep_sent: bool = True
    """Whether to keep the text of sent messages, for `history`, `show --body` and `send --retry`."""


class FilesSection(msgspec.Struct, frozen=True):
    """`[files]`: limits on attachments."""

    message_bytes: Annotated[int, msgspec.Meta(ge=0, le=16 * 1024 * _MIB)] = 256 * _MIB
    """The maximum total size of the files of one sent or received message, in bytes."""
    store_bytes: Annotated[int, msgspec.Meta(ge=0, le=1024 * 1024 * _MIB)] = 2048 * _MIB
    """The maximum total size of the files that this host keeps, in bytes. One other host may use half of it."""


class ClientsSection(msgspec.Struct, frozen=True):
    """`[clients]`: the coding agents, such as Claude Code."""

    builtin_profiles: bool = True
    """Whether each installed client is a spawn profile for the operator, unless a `[[profile]]` has its name."""
    tools_wait_s: Annotated[float, msgspec.Meta(ge=0, le=60)] = 10.0
    """How long delivery to a newly started client waits for it to list the MCP tools, in seconds."""
    approval_wait_s: Annotated[float, msgspec.Meta(ge=0, le=43_200)] = 0.0
    """How long a permission request of Codex, `claude -p` or a Claude Code subagent waits for `approve` or `deny`, in
    seconds.

    Their terminal shows no dialog during that time, so with 0, only the agents that were spawned in tmux wait, for 23
    hours.
    """
    acp_ordered: tuple[str, ...] = ()
    """The names of further ACP programs that send all their text before they end a turn, so that their first answer
    does not wait 3 seconds for more. A change applies when the program next starts."""


class RelaunchSection(msgspec.Struct, frozen=True):
    """`[relaunch]`: starting agents again after a reboot."""

    at_start: bool = False
    """Run `fleettrio relaunch` whenever the daemon starts, such as from its service at boot."""
    window_s: Annotated[float, msgspec.Meta(ge=0, le=3600)] = 60.0
    """An agent that exits up to this many seconds before the daemon is relaunched, as a shutdown may have ended it."""


class TimersSection(msgspec.Struct, frozen=True):
    """`[timers]`: the timing of the broker session."""

    beat_s: Annotated[float, msgspec.Meta(ge=0.2, le=5)] = 5.0
    """The interval between presence heartbeats, in seconds.

    At most 5, because peers consider a host unresponsive after 15 s.
    """
    grace_s: Annotated[float, msgspec.Meta(ge=0, le=60)] = 5.0
    """How long a shutdown waits for the broker to confirm outstanding messages, in seconds."""
    restore_s: Annotated[float, msgspec.Meta(ge=1, le=86_400)] = 30.0
    """The interval, in seconds, at which the host restores its bindings at the broker and counts what waits there.

    Each round makes about three requests for each agent.
    """


class LogSection(msgspec.Struct, frozen=True):
    """`[log]`: the daemon's log."""

    level: Literal["debug", "info", "warning", "error"] = "info"
    """The lowest severity that is logged."""
    format: Literal["auto", "json", "console"] = "auto"
    """The output format. `auto` selects `console` on a terminal and `json` otherwise."""
    file: str = ""
    """The path of the log file, relative to the configuration folder.

    If empty, the log goes to standard error, which `fleettrio up` redirects to `daemon.log` in the state folder.
    Either file is rotated at 10 MiB, and two older files are kept.
    """


SECTIONS: Mapping[str, type[msgspec.Struct]] = {
    "host": HostSection,
    "broker": BrokerSection,
    "coordinator": CoordinatorSection,
    "bridge": BridgeSection,
    "regions": RegionsSection,
    "limits": LimitsSection,
    "loops": LoopsSection,
    "store": StoreSection,
    "files": FilesSection,
    "timers": TimersSection,
    "clients": ClientsSection,
    "relaunch": RelaunchSection,
    "notify": NotifySection,
    "log": LogSection,
    "metrics": MetricsSection,
}
_RESERVED_SECTIONS = frozenset({"dashboard"})
"""Reserved section names. They are reported as unsupported rather than as misspellings."""


class Config(msgspec.Struct, frozen=True):
    """The whole configuration, validated."""

    paths: Paths
    host: HostSection = HostSection()
    broker_section: BrokerSection = BrokerSection()
    coordinator: CoordinatorSection = CoordinatorSection()
    limits: LimitsSection = LimitsSection()
    timers: TimersSection = TimersSection()
    notify: NotifySection = NotifySection()
    log: LogSection = LogSection()
    profiles: tuple[Profile, ...] = ()
    """The spawn profiles (`[[profile]]`)."""
    clients: ClientsSection = ClientsSection()
    bridge: BridgeSection = BridgeSection()
    regions: RegionsSection = RegionsSection()
    store: StoreSection = StoreSection()
    metrics: MetricsSection = MetricsSection()
    loops: LoopsSection = LoopsSection()
    files: FilesSection = FilesSection()
    relaunch: RelaunchSection = RelaunchSection()

    @property
    def bridge_root(self) -> Path:
        """The folder that the daemon shares with `fleettrio-bridge`."""
        return Path(_resolve(self.paths, self.bridge.root) or self.paths.default_bridge_root)

    @property
    def host_id(self) -> HostId:
        """The configured id, or one derived from the host name. Once a key exists, the id stored with it applies."""
        return HostId(self.host.id) if self.host.id else default_host_id()

    @property
    def is_standalone(self) -> bool:
        return not self.broker_section.uris

    @property
    def link_socket(self) -> str:
        """Where an ssh link offers the broker to this host."""
        return self.broker_section.socket or str(self.paths.broker_socket)

    @property
    def broker_sections(self) -> dict[str, BrokerSection]:
        """Every section that can hold a broker login, by its key."""
        return _by_key(self.broker_section, self.coordinator, self.regions)

    def broker(self) -> BrokerSettings | None:
        """Return the broker's connection settings, or None if the daemon is standalone."""
        return self.broker_section.settings()

    def coordinator_broker(self) -> BrokerSettings | None:
        """Return the coordinator's connection settings, or None if there is no coordinator."""
        return self.coordinator.settings()


def _by_key(broker: BrokerSection, coordinator: BrokerSection, regions: RegionsSection) -> dict[str, BrokerSection]:
    links = {f"regions.link[{index}]": link for index, link in enumerate(regions.link)}
    return {"broker": broker, "coordinator": coordinator, **links}


def default_host_id(name: str | None = None) -> HostId:
    """Derive a valid host id from `name`, by default the machine's host name."""
    first = (socket.gethostname() if name is None else name).split(".")[0].lower()
    host_id = re.sub(r"[^a-z0-9]+", "-", first).strip("-")[:32].rstrip("-")
    if not host_id or host_id in RESERVED_NAMES:
        host_id = f"host-{host_id}".rstrip("-")
    return HostId(host_id)


def load_config(env: Mapping[str, str] | None = None, paths: Paths | None = None) -> Config:
    """Load `fleettrio.toml`, if it exists, and apply the overrides in `env` (by default `os.environ`).

    `paths` defaults to those that `env` selects. Raise `ConfigError` with one line for each invalid key.
    """
    env = os.environ if env is None else env
    paths = paths or resolve_paths(env)
    problems: list[str] = []
    tables, entries = _read_tables(paths.config_file, problems)
    apply_overrides(tables, env, SECTIONS, problems)
    host = decode_section(HostSection, "host", tables.get("host", {}), problems)
    broker = decode_section(BrokerSection, "broker", tables.get("broker", {}), problems)
    coordinator = decode_section(CoordinatorSection, "coordinator", tables.get("coordinator", {}), problems)
    bridge = decode_section(BridgeSection, "bridge", tables.get("bridge", {}), problems)
    limits = decode_section(LimitsSection, "limits", tables.get("limits", {}), problems)
    loops = decode_section(LoopsSection, "loops", tables.get("loops", {}), problems)
    store = decode_section(StoreSection, "store", tables.get("store", {}), problems)
    attachments = decode_section(FilesSection, "files", tables.get("files", {}), problems)
    timers = decode_section(TimersSection, "timers", tables.get("timers", {}), problems)
    relaunch = decode_section(RelaunchSection, "relaunch", tables.get("relaunch", {}), problems)
    clients = decode_section(ClientsSection, "clients", tables.get("clients", {}), problems)
    notify = decode_section(NotifySection, "notify", tables.get("notify", {}), problems)
    log = decode_section(LogSection, "log", tables.get("log", {}), problems)
    metrics = decode_section(MetricsSection, "metrics", tables.get("metrics", {}), problems)
    if host.id and not is_name(host.id):
        problems.append(f"host.id: {host.id!r} is not a valid host id ({NAME_RULE})")
    problems.extend(f"bridge.hosts: {h!r} is not a valid host id ({NAME_RULE})" for h in bridge.hosts if not is_name(h))
    problems.extend(broker_problems(broker, "broker", given="broker" in tables))
    problems.extend(coordinator_problems(coordinator, given="coordinator" in tables))
    problems.extend(notify_problems(notify))
    problems.extend(metrics_problems(metrics))
    regions = read_regions(tables.get("regions"), broker, problems)
    profiles = read_profiles(entries, paths.harness_dir, problems)
    files = {
        f"{name}.{key}": getattr(section, key)
        for name, section in _by_key(broker, coordinator, regions).items()
        for key in ("password_file", "ca_file", "socket")
    }
    problems.extend(path_problems({**files, "bridge.root": bridge.root, "log.file": log.file}))
    if problems:
        raise ConfigError(
            problems, hint=f"edit {paths.config_file} or the variable named, then run `fleettrio config check`"
        )
    broker, coordinator = _resolve_login(paths, broker), _resolve_login(paths, coordinator)
    log = msgspec.structs.replace(log, file=_resolve(paths, log.file))
    return Config(
        paths=paths,
        host=host,
        broker_section=broker,
        coordinator=coordinator,
        bridge=bridge,
        regions=msgspec.structs.replace(regions, link=tuple(_resolve_login(paths, link) for link in regions.link)),
        limits=limits,
        loops=loops,
        store=store,
        files=attachments,
        timers=timers,
        clients=clients,
        relaunch=relaunch,
        notify=msgspec.structs.replace(notify, command=expand_command(notify.command)),
        log=log,
        metrics=metrics,
        profiles=profiles,
    )


def written_settings(file: Path) -> dict[str, Any] | None:
    """Return the parsed contents of the file without validating them, or None if it cannot be read."""
    problems: list[str] = []
    document = _read_document(file, problems)
    return None if problems else document


def _read_document(file: Path, problems: list[str]) -> dict[str, Any]:
    try:
        return parse_toml(decode_text(file.read_bytes()))
    except FileNotFoundError:
        pass
    except OSError as error:
        problems.append(f"{file}: cannot be read ({error.strerror})")
    except UnreadableText as error:
        problems.append(f"{file}: {error}")
    return {}


def _read_tables(file: Path, problems: list[str]) -> tuple[dict[str, dict[str, Any]], list[Any]]:
    """Return the file's known sections and its `[[profile]]` entries. Report anything else in `problems`."""
    document = _read_document(file, problems)
    tables: dict[str, dict[str, Any]] = {}
    profiles: list[Any] = []
    for name, table in document.items():
        if name in _RESERVED_SECTIONS:
            problems.append(f"{name}: this version does not support this section; remove it")
        elif name == PROFILES:
            profiles = table if isinstance(table, list) else [table]
        elif name not in SECTIONS:
            problems.append(f"{name}: no such section{suggest(name, (*SECTIONS, PROFILES))}")
        elif not isinstance(table, dict):
            problems.append(f"{name}: must be a section, [{name}]")
        else:
            tables[name] = dict(table)
    return tables, profiles


def _resolve_login[Section: BrokerSection](paths: Paths, section: Section) -> Section:
    return msgspec.structs.replace(
        section,
        uris=tuple(map(standard_uri, section.uris)),
        password_file=_resolve(paths, section.password_file),
        ca_file=_resolve(paths, section.ca_file),
        socket=_resolve(paths, section.socket),
    )


def _resolve(paths: Paths, file: str) -> str:
    """Resolve a configured path: expand `~`, and treat a relative path as relative to the configuration folder."""
    if not file:
        return ""
    return str(paths.config_dir / Path(file).expanduser())
