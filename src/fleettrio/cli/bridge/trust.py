"""`trust`: add, list and remove peers and their public keys."""

import os
import sys

import click
import msgspec

from fleettrio._util.files import list_names, locked, sync_folder
from fleettrio._util.usertext import decode_lenient
from fleettrio.bridge.amq.names import is_name
from fleettrio.bridge.amq.root import FLEET_HANDLE, Root
from fleettrio.bridge.keys import PublicKey, parse_public_line, read_host_id, read_trusted, write_trusted
from fleettrio.bridge.membership import daemon_host, is_daemon_root, route_hosts
from fleettrio.bridge.settings import Bridge, Peer, open_bridge
from fleettrio.cli.bridge.common import RESTART, examples, name_list, one_name, root_option
from fleettrio.cli.common.group import Group
from fleettrio.cli.common.options import json_option
from fleettrio.cli.common.output import echo, note, print_json
from fleettrio.config.editing import edit_toml, extend, subtable
from fleettrio.config.settings import load_config
from fleettrio.errors import ConfigError
from fleettrio.identity.host import load_fleet
from fleettrio.identity.private_files import READ_LIMIT


class PeerView(msgspec.Struct):
    """A host that has a key or a `[peers]` table. `problem` says why its envelopes would be refused."""

    host: str
    line: str
    wire: int
    bot_may_send: tuple[str, ...]
    problem: str


class _Peers(msgspec.Struct):
    peers: list[PeerView]


class _Changed(msgspec.Struct):
    host: str
    trusted: bool
    restart_daemon: bool


def view_peers(bridge: Bridge) -> list[PeerView]:
    peers, views = bridge.settings.peers, []
    for host in sorted({*peers, *filter(is_name, list_names(bridge.root.trusted))}):
        try:
            key = read_trusted(bridge.root, host)
            missing = "trusted key" if key is None else "" if host in peers else "section in bridge.toml"
            problem = missing and f"{host} has no {missing}; run `fleettrio-bridge trust add`"
        except ConfigError as error:
            key, problem = None, str(error)
        peer = peers.get(host, Peer())
        views.append(PeerView(host, key.line if key else "", peer.wire, peer.bot_may_send, problem))
    return views


@click.group(cls=Group, epilog=examples("trust add < far.pub", "trust list"))
def trust() -> None:
    """Manage the hosts that this one exchanges messages with."""


@trust.command(
    epilog=examples(
        "trust add 'host=far generation=1 public=0a8b…'", "trust add --wire 1 --bot-may-send claude < mac.pub"
    )
)
@click.argument("line", nargs=-1)
@click.option("--replace", is_flag=True, help="Replace the host's key after a rotation.")
@click.option("--wire", type=click.IntRange(1, 2), help="Wire to send. Default: 2. AMQ before 0.75 needs 1.")
@click.option(
    "--bot-may-send", metavar="A,B", multiple=True, callback=name_list, help="Add handles that `send` may write to."
)
@click.option(
    "--courier/--no-courier", default=None, help="Whether the rendezvous gets its messages. Default: it does."
)
@click.option(
    "--fleet/--no-fleet", default=None, help="Whether the daemon reaches the host by bridge. Default: it does."
)
@root_option
@json_option
def add(
    line: tuple[str, ...],
    replace: bool,
    wire: int | None,
    bot_may_send: tuple[str, ...],
    courier: bool | None,
    fleet: bool | None,
    root: Root,
    as_json: bool,
) -> None:
    """Trust a host's public line, given as LINE or on standard input.

    Get the line over a channel that you trust. Repeat the command to change the host's options.
    """
    if FLEET_HANDLE in bot_may_send:
        raise click.BadParameter(f"{FLEET_HANDLE} is reserved for the daemon", param_hint="--bot-may-send")
    if not line and sys.stdin.isatty():
        raise click.UsageError("missing LINE; `fleettrio-bridge identity public` prints it on the other host")
    bridge = open_bridge(root)
    key = parse_public_line(_read_input() if line in ((), ("-",)) else " ".join(line))
    if key.host == bridge.host:
        raise ConfigError([f"{key.host} is this host"], hint="pass the line that the other host printed")
    with locked(root.bridge):
        _check_replacement(root, key, replace)
        with edit_toml(root.settings_file) as document:
            peer = subtable(document, "peers", key.host)
            peer["wire"] = wire or peer.get("wire", Peer().wire)
            extend(peer, "bot_may_send", bot_may_send)
            peer.update({name: on for name, on in (("courier", courier), ("fleet", fleet)) if on is not None})
        write_trusted(root, key)
        restart = _update_daemon(bridge, key.host, is_routed=peer.get("fleet", True))
    _report(_Changed(key.host, True, restart), f"trusted {key.host}, generation {key.generation}", as_json)


@trust.command("list", epilog=examples("trust list"))
@root_option
@json_option
def list_peers(root: Root, as_json: bool) -> None:
    """List the trusted hosts with their public lines."""
    views = view_peers(open_bridge(root))
    if as_json:
        print_json(_Peers(views))
        return
    for view in views:
        print(view.line or f"host={view.host}")
        echo("  " + (view.problem or f"wire {view.wire}; bot may send to: {', '.join(view.bot_may_send) or '-'}"))
    if not views:
        note("no trusted hosts; add one with `fleettrio-bridge trust add LINE`")


@trust.command(epilog=examples("trust remove far"))
@click.argument("host", callback=one_name)
@root_option
@json_option
def remove(host: str, root: Root, as_json: bool) -> None:
    """Revoke a host's key and delete its settings.

    It takes effect at once, even for a running courier. Unsent messages stay in the spool.
    """
    read_host_id(root)
    with locked(root.bridge):
        # The key goes first, so that an invalid settings file cannot delay a revocation.
        if had_key := os.path.lexists(root.trusted / host):
            (root.trusted / host).unlink()
            sync_folder(root.trusted)
        bridge = open_bridge(root)
        restart = _update_daemon(bridge, host, is_routed=False)
        if host in bridge.settings.peers:
            with edit_toml(root.settings_file) as document:
                del document["peers"][host]
                if not document["peers"]:
                    del document["peers"]
        elif not (had_key or restart):
            raise ConfigError([f"{host} is not a trusted host"], hint="fleettrio-bridge trust list")
    _report(_Changed(host, False, restart), f"removed {host}", as_json)


def _read_input() -> str:
    return decode_lenient(sys.stdin.buffer.read(READ_LIMIT))


def _check_replacement(root: Root, key: PublicKey, replace: bool) -> None:
    try:
        current = read_trusted(root, key.host)
    except ConfigError:
        if replace:
            return
        raise
    if current is None or current == key:
        return
    if not replace:
        raise ConfigError(
            [f"{key.host} already has another trusted key (generation {current.generation})"],
            hint="if the host has rotated its key, add --replace",
        )
    if (key.generation + current.generation).isdecimal() and int(key.generation) < int(current.generation):
        raise ConfigError(
            [f"generation {key.generation} of {key.host} is older than the trusted generation {current.generation}"],
            hint=f"if the host was set up again, first run `fleettrio-bridge trust remove {key.host}`",
        )


def _update_daemon(bridge: Bridge, host: str, *, is_routed: bool) -> bool:
    """Update the daemon's list of bridged hosts if this is its root. Return whether it needs a restart."""
    config = load_config()
    if not is_daemon_root(config, bridge.root) or daemon_host(config) != bridge.host:
        return False
    if not is_routed:
        return route_hosts(config, remove=[host])
    if FLEET_HANDLE not in bridge.settings.receive:
        note("this root does not accept fleet messages yet; run `fleettrio-bridge init` again")
    fleet = load_fleet(config.paths)
    if fleet is None or host not in fleet.hosts:
        note(f"{host} is not in the fleet file, so it can exchange only plain AMQ messages until it joins the fleet")
    elif not config.is_standalone:
        note(f"the daemon will reach {host} only by bridge; to keep using the broker, repeat this with --no-fleet")
    return route_hosts(config, add=[host])


def _report(result: _Changed, text: str, as_json: bool) -> None:
    if as_json:
        print_json(result)
        return
    echo(text)
    if result.restart_daemon:
        note(RESTART)
