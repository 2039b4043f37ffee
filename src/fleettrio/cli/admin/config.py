"""`fleettrio config`: show, validate and locate the configuration."""

import os
from typing import Any
from urllib.parse import urlsplit

import click
import msgspec

from fleettrio.cli.common.group import Group
from fleettrio.cli.common.options import json_option
from fleettrio.config.paths import resolve_paths
from fleettrio.config.profiles import Profile
from fleettrio.config.settings import Config, load_config
from fleettrio.config.uris import parse_uri
from fleettrio.errors import ConfigError
from fleettrio.identity.keys import read_host_key

_PLAIN_SECTIONS = ("bridge", "limits", "loops", "store", "files", "timers", "clients", "relaunch", "log", "metrics")
"""The sections that have nothing to hide."""
_SECTIONS = ("host", "broker", "coordinator", *_PLAIN_SECTIONS, "notify")


class ConfigView(msgspec.Struct):
    """The effective configuration for `config show --json`, without URI credentials or URL paths."""

    file: str
    file_exists: bool
    standalone: bool
    host: dict[str, Any]
    broker: dict[str, Any]
    coordinator: dict[str, Any]
    regions: dict[str, Any]
    bridge: dict[str, Any]
    limits: dict[str, Any]
    loops: dict[str, Any]
    files: dict[str, Any]
    relaunch: dict[str, Any]
    store: dict[str, Any]
    timers: dict[str, Any]
    clients: dict[str, Any]
    notify: dict[str, Any]
    log: dict[str, Any]
    metrics: dict[str, Any]
    profiles: list[dict[str, Any]] = []
    """Spawn profiles, with the values of their environment variables omitted."""


class PathsView(msgspec.Struct):
    """The output of `config path --json`."""

    config: str
    state: str
    run: str
    socket: str
    token_socket: str
    store: str
    keys: str
    fleet_file: str
    log: str


@click.group(cls=Group, epilog="\b\nExample:\n  fleettrio config check")
def config() -> None:
    """Show and validate the configuration."""


@config.command(epilog="\b\nExample:\n  fleettrio config show --json")
@json_option
def show(as_json: bool) -> None:
    """Show the effective configuration.

    Combines the defaults, the configuration file and environment variables. Secrets are omitted.
    """
    view = _view(load_config(os.environ))
    if as_json:
        click.echo(msgspec.json.encode(view))
        return
    note = "" if view.file_exists else "  (not found; showing defaults and environment overrides)"
    click.echo(f"# {view.file}{note}")
    for section in _SECTIONS:
        if section == "coordinator" and not view.coordinator["uris"]:
            continue
        _print_section(f"[{section}]", getattr(view, section))
    if view.regions["name"]:
        links = view.regions.pop("link")
        _print_section("[regions]", view.regions)
        for link in links:
            _print_section("[[regions.link]]", link if link["uris"] else {k: link[k] for k in ("region", "relay")})
    for profile in view.profiles:
        click.echo("\n[[profile]]")
        for key, value in profile.items():
            click.echo(f"{key} = {_toml(value)}" if key != "variables" else f"# env: {' '.join(value)}")
    if view.standalone:
        click.echo("\n# Standalone (no broker): only local agents are reachable.")


@config.command(epilog="\b\nExample:\n  fleettrio config check && fleettrio up")
def check() -> None:
    """Validate the configuration.

    Lists every problem and exits with 3 if there are any.
    """
    from fleettrio.daemon.config_checks import file_problems, relay_trust_problems, setting_warnings
    from fleettrio.identity.host import load_fleet

    checked = load_config(os.environ)
    for warning in setting_warnings(checked):
        click.echo(f"warning: {warning}", err=True)
    unusable = file_problems(checked)
    problems = [*broker_config_problems(checked), *unusable]
    if checked.regions.name and not unusable:
        problems += relay_trust_problems(checked.regions, _host_id(checked), load_fleet(checked.paths))
    if problems:
        raise ConfigError(problems, hint=f"the settings are in {checked.paths.config_file}")
    file = checked.paths.config_file
    click.echo(f"ok: {file}" if file.exists() else f"ok: {file} not found; using the defaults")


@config.command(epilog="\b\nExample:\n  cd $(fleettrio config path state)")
@click.argument("which", metavar="[WHICH]", required=False, type=click.Choice(PathsView.__struct_fields__))
@json_option
def path(which: str | None, as_json: bool) -> None:
    """Show where fleettrio keeps its files.

    To print a single path, give WHICH: config, state, run, socket, token_socket, store, keys, fleet_file or log.
    """
    paths = resolve_paths(os.environ)
    view = PathsView(
        config=str(paths.config_file),
        state=str(paths.state_dir),
        run=str(paths.run_dir),
        socket=str(paths.socket),
        token_socket=str(paths.token_socket),
        store=str(paths.store),
        keys=str(paths.keys_dir),
        fleet_file=str(paths.fleet_file),
        log=str(paths.log_file),
    )
    if which is not None:
        click.echo(getattr(view, which))
    elif as_json:
        click.echo(msgspec.json.encode(view))
    else:
        for name in PathsView.__struct_fields__:
            click.echo(f"{name:14}{getattr(view, name)}")


def broker_config_problems(config_: Config) -> list[str]:
    """List the connection settings that the daemon would reject, for every configured broker."""
    # Imported lazily because it loads Trio, which the other commands in this module do not need.
    from fleettrio.daemon.config_checks import connection_problems

    return [line for name, section in config_.broker_sections.items() for line in connection_problems(section, name)]


def _host_id(config_: Config) -> str:
    key = read_host_key(config_.paths)
    return config_.host_id if key is None else key.host


def _print_section(heading: str, values: dict[str, Any]) -> None:
    click.echo(f"\n{heading}")
    for key, value in values.items():
        click.echo(f"{key} = {_toml(value)}")


def _view(config_: Config) -> ConfigView:
    broker, coordinator = (msgspec.to_builtins(section) for section in (config_.broker_section, config_.coordinator))
    regions = msgspec.to_builtins(config_.regions)
    for link in regions["link"]:
        del link["queue_type"]
    for section in (broker, coordinator, *regions["link"]):
        section["uris"] = [parse_uri(uri).shown for uri in section["uris"]]
    host = msgspec.to_builtins(config_.host)
    host["id"] = _host_id(config_)
    notify = msgspec.to_builtins(config_.notify)
    notify["url"] = _without_path(notify["url"])
    return ConfigView(
        file=str(config_.paths.config_file),
        file_exists=config_.paths.config_file.exists(),
        standalone=config_.is_standalone,
        host=host,
        broker=broker,
        coordinator=coordinator,
        regions=regions,
        notify=notify,
        **{section: msgspec.to_builtins(getattr(config_, section)) for section in _PLAIN_SECTIONS},
        profiles=[_without_values(profile) for profile in config_.profiles],
    )


def _without_values(profile: Profile) -> dict[str, Any]:
    """Return the profile with only the names of its environment variables, since values may be secret."""
    view: dict[str, Any] = msgspec.to_builtins(profile)
    view["variables"] = sorted(view.pop("env"))
    return view


def _without_path(url: str) -> str:
    """Redact the path of a notification URL, which often contains its secret."""
    parts = urlsplit(url)
    if "@" in parts.path + parts.query + parts.fragment:  # the host could be the start of a login
        return f"{parts.scheme}://…"
    return f"{parts.scheme}://{parts.netloc.rpartition('@')[2]}/…" if url else ""


def _toml(value: object) -> str:
    """Format a value as TOML. For the types used here, that is the same as JSON."""
    return msgspec.json.encode(value).decode()
