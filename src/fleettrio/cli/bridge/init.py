"""`init` and `identity`: create a bridge root and manage its signing key."""

import os

import click
import msgspec

from fleettrio._util.files import locked, make_folder
from fleettrio.bridge.amq.root import FLEET_HANDLE, Root
from fleettrio.bridge.apply import make_mailbox
from fleettrio.bridge.bot import write_wrapper
from fleettrio.bridge.keys import PublicKey, create_identity, read_host_id, read_identity
from fleettrio.bridge.membership import daemon_host, is_daemon_root, route_hosts, set_daemon_root
from fleettrio.bridge.settings import load_settings, url_problem
from fleettrio.cli.bridge.common import RESTART, examples, name_list, one_name, root_option
from fleettrio.cli.common.group import Group
from fleettrio.cli.common.options import json_option
from fleettrio.cli.common.output import note, print_json
from fleettrio.config.editing import edit_toml, extend
from fleettrio.config.settings import Config, load_config
from fleettrio.errors import ConfigError
from fleettrio.identity.private_files import write_private


class _Result(msgspec.Struct):
    root: str
    host: str
    generation: str
    public: str
    line: str


def _print_key(root: Root, key: PublicKey, as_json: bool, next_step: str = "") -> None:
    if as_json:
        print_json(_Result(str(root.path), key.host, key.generation, key.public, key.line))
        return
    print(key.line, flush=True)  # never wrapped
    if next_step:
        note(f"on each peer, pass this line to `fleettrio-bridge {next_step}`")


@click.command(
    epilog=examples(
        "init",
        "init --rendezvous https://relay.example/SECRET",
        "init --root /workspace/amq --host far --agents bot,claude",
    )
)
@click.option("--host", metavar="NAME", callback=one_name, help="Name of this host. Default: the daemon's host id.")
@click.option("--agents", metavar="A,B", multiple=True, callback=name_list, help="Add AMQ handles that may receive.")
@click.option("--rendezvous", metavar="URL", help="URL of the rendezvous. An empty value removes it.")
@click.option("--ca-file", metavar="FILE", help="Certificate authorities to trust for the rendezvous, as PEM.")
@root_option
@json_option
def init(
    host: str, agents: tuple[str, ...], rendezvous: str | None, ca_file: str | None, root: Root, as_json: bool
) -> None:
    """Create or update the bridge root, and print this host's public line.

    Running it again keeps the key and changes only the settings that you pass. With --host, no daemon is needed.
    """
    if rendezvous and (problem := url_problem(rendezvous)):
        raise click.BadParameter(problem, param_hint="--rendezvous")
    if ca_file and not os.path.isfile(ca_file):
        raise click.BadParameter(f"{ca_file} is not a file", param_hint="--ca-file")
    config = load_config()
    host = _choose_host(config, root, host)
    serves_daemon = host == daemon_host(config)
    if serves_daemon and not is_daemon_root(config, root) and Root(config.bridge_root).host_id_file.exists():
        note(f"the daemon keeps using {config.bridge_root}; to move it, set [bridge] root in fleettrio.toml")
        serves_daemon = False
    with locked(root.bridge):
        settings = load_settings(root)
        write_private(root.host_id_file, f"{host}\n".encode(), replace=False)
        key = create_identity(root).public_key
        with edit_toml(root.settings_file) as document:
            changes = {"rendezvous": rendezvous, "ca_file": ca_file and os.path.abspath(ca_file)}
            document.update({name: value for name, value in changes.items() if value is not None})
            extend(document, "receive", (FLEET_HANDLE, *agents) if serves_daemon else agents)
            document.setdefault("receive", [settings.bot_handle])
        for handle in load_settings(root).receive:
            make_mailbox(root, handle)
        for folder in (root.drop, root.trusted):
            make_folder(folder)
        write_wrapper(root)
        if serves_daemon:
            _configure_daemon(config, root, [name for name, peer in settings.peers.items() if peer.fleet])
    if not as_json:
        note(f"bridge root: {root.path}")
    _print_key(root, key, as_json, "trust add")


def _choose_host(config: Config, root: Root, requested: str) -> str:
    existing = read_host_id(root) if os.path.lexists(root.host_id_file) else ""
    daemon = daemon_host(config)
    host = requested or existing or daemon
    if not host:
        raise ConfigError(
            ["this host has no name yet"],
            hint="run `fleettrio init` first, or pass --host NAME to use the bridge without a daemon",
        )
    for owner in (existing, daemon if is_daemon_root(config, root) else ""):
        if owner and owner != host:
            raise ConfigError([f"{root.path} is the root of host {owner}, not {host}"], hint="choose another --root")
    return host


def _configure_daemon(config: Config, root: Root, hosts: list[str]) -> None:
    is_new_root = not is_daemon_root(config, root)
    if is_new_root:
        set_daemon_root(config, root)
    if route_hosts(config, add=hosts) or is_new_root:
        note(RESTART)


@click.group(cls=Group, epilog=examples("identity public", "identity init --replace"))
def identity() -> None:
    """Show or rotate this host's key."""


@identity.command("init", epilog=examples("identity init --replace"))
@click.option("--replace", is_flag=True, help="Discard the current key and generate the next generation.")
@click.option("--generation", type=click.IntRange(1, 10**9), help="Generation of the new key. Default: the next one.")
@root_option
@json_option
def init_identity(replace: bool, generation: int | None, root: Root, as_json: bool) -> None:
    """Generate a signing key if there is none, and print its public line.

    After --replace, peers refuse this host's envelopes until they trust the new line.
    """
    if not replace and root.identity_file.exists():
        note("kept the existing key; use --replace to rotate it")
    key = create_identity(root, generation=str(generation or ""), replace=replace).public_key
    _print_key(root, key, as_json, "trust add --replace" if replace else "trust add")


@identity.command(epilog=examples("identity public > near.pub", "identity public --amq > near.trusted"))
@click.option("--amq", is_flag=True, help="Print the two lines of the file that an AMQ host keeps in bridge/trusted.")
@root_option
@json_option
def public(amq: bool, root: Root, as_json: bool) -> None:
    """Print the public line that peers pass to `trust add`."""
    key = read_identity(root).public_key
    if amq and not as_json:
        print(key.record, end="")
    else:
        _print_key(root, key, as_json)
