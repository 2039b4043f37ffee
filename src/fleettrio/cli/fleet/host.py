"""`fleettrio host`: manage the trusted hosts and their grants.

These commands edit the fleet file and then ask a running daemon to reload it, which also distributes it. Only `forget`
and `rotate` require a daemon.
"""

import datetime as dt
import os
import sys
from typing import BinaryIO

import click
import msgspec

from fleettrio._util.wallclock import WallClock
from fleettrio.cli.common.connect import connect, reload_daemon
from fleettrio.cli.common.grants import describe_own, own_hosts, own_option, parse_grants
from fleettrio.cli.common.group import Group
from fleettrio.cli.common.names import check_name
from fleettrio.cli.common.operator import require_operator
from fleettrio.cli.common.options import json_option
from fleettrio.cli.common.output import NEXT_INDENT, advise, echo, warn
from fleettrio.cli.fleet.host_logins import (
    reconcile_logins,
    remove_login,
    remove_unlisted_login,
    revoke_login,
    update_login,
)
from fleettrio.cli.fleet.host_rotate import rotate
from fleettrio.cli.fleet.host_updates import Updates, distribute
from fleettrio.cli.ssh.links import close_link
from fleettrio.config.settings import Config, load_config
from fleettrio.errors import ConfigError, FleetTrioError
from fleettrio.identity import host as identity
from fleettrio.identity import keys, owner
from fleettrio.identity.private_files import FLEET_FILE_LIMIT
from fleettrio.ids import HostId
from fleettrio.schema import Done, ForgetHost
from fleettrio.wire.fingerprint import fingerprint, words
from fleettrio.wire.fleet import DEFAULT_GRANTS, Fleet
from fleettrio.wire.hostline import read_host_line


class HostRow(msgspec.Struct):
    """A host listed in the fleet file."""

    host: str
    is_self: bool
    revoked: bool
    generations: list[int]
    grants: list[str]
    coord_id: str
    words: str
    fingerprint: str
    not_after: int
    rev: int | None
    """The revision of the fleet file that the host has, or null if that is unknown."""
    updates: str
    """How it gets a new revision: `automatic`, `manual` or `unknown`."""
    needs_import: bool
    conflict: bool
    """Whether its fleet file conflicts with this host's, until the owner has merged them."""
    encryption: str
    """As in `status`; empty if the daemon is not running."""


class HostTable(msgspec.Struct):
    """The output of `host list --json`."""

    fleet: str
    rev: int
    is_owner: bool
    owner_words: str
    owner_fingerprint: str
    not_after: int
    problem: str
    hosts: list[HostRow]


@click.group(cls=Group, epilog="\b\nExample:\n  fleettrio host list")
def host() -> None:
    """Manage trusted hosts and their grants."""


host.add_command(rotate)


@host.command("list", epilog="\b\nExample:\n  fleettrio host list --json")
@json_option
def list_hosts(as_json: bool) -> None:
    """List trusted hosts with their grants and revisions.

    Also names the hosts that need a manual import of the fleet file. The daemon must be running to know the revisions
    of other hosts.
    """
    config = load_config(os.environ)
    me = _require_key(config)
    updates = Updates(config, me.fleet)
    table = _table(me, updates, is_owner=keys.read_owner_key(config.paths) is not None)
    if as_json:
        click.echo(msgspec.json.encode(table))
        return
    if me.is_solo:
        click.echo(f"host {me.host} is not in a fleet and can reach only local agents")
        advise(
            "next: create one with `fleettrio init --new-fleet NAME`, or join with `fleettrio host import FILE`",
            indent=NEXT_INDENT,
        )
        return
    click.echo(f"fleet {table.fleet}, revision {table.rev}" + (" (owned by this host)" if table.is_owner else ""))
    click.echo(f"owner: {table.owner_words}")
    for row in table.hosts:
        marks = [mark for mark, applies in (("this host", row.is_self), ("REVOKED", row.revoked)) if applies]
        click.echo(f"\n{row.host}" + (f"  ({', '.join(marks)})" if marks else ""))
        click.echo(f"  {row.words}")
        click.echo(f"  grants: {' '.join(row.grants)}")
        if not row.revoked:
            advice = " (needs a manual import)" if row.needs_import else ""
            advice += " (conflicting; see `fleettrio doctor`)" if row.conflict else ""
            click.echo(f"  revision: {'unknown' if row.rev is None else row.rev}{advice}")
        if row.coord_id:
            click.echo(f"  contact id: {row.coord_id}")
    if any(row.needs_import for row in table.hosts):
        click.echo()
        updates.print_advice()
    if me.fleet.is_expired(WallClock().wall()):
        click.echo(
            f"\nwarning: this fleet file expired on {_format_date(table.not_after)}; sign a new one on the owner's host"
        )
    if table.problem:
        click.echo(f"\nproblem: {table.problem}")


@host.command(
    epilog="\b\nExamples:\n  fleettrio host add ft-host-1:… --grants send,ask,reply,broadcast,report\n"
    "  fleettrio host add ft-host-1:… --coord-id lead-b"
)
@click.argument("line", metavar="LINE", nargs=-1, required=True)
@click.option(
    "--grants",
    help="Comma-separated permissions for the host, as listed by `fleettrio host grant --help` "
    f"(default: {','.join(sorted(DEFAULT_GRANTS))}).",
)
@own_option
@click.option("--coord-id", metavar="ID", help="Id of the host's contact, when adding it to a coordinator's fleet.")
@click.option("--replace", is_flag=True, help="List the key that the host got from `invite --replace` elsewhere.")
@click.option("--yes", is_flag=True, help="Skip the prompt; you have already compared the fingerprint phrases.")
def add(line: tuple[str, ...], grants: str | None, own: bool, coord_id: str | None, replace: bool, yes: bool) -> None:
    """Add a host to the fleet.

    Run this on the fleet owner's host. LINE is the public key line that `fleettrio init` printed on the new host. Signs
    a new revision of the fleet file.
    """
    config = load_config(os.environ)
    require_operator(config.paths)
    check_name(coord_id or None, "contact id", "--coord-id")
    added = read_host_line(" ".join(line))
    click.echo(f"host {added.host}, key generation {added.gen}:")
    _show_key(added.key)
    _confirm(f"Does this phrase match the one shown on {added.host}?", yes=yes)
    _, before = owner.owned_fleet(config.paths)
    default = before.grants(added.host) if replace and added.host in before.hosts else DEFAULT_GRANTS
    wanted = default if grants is None else parse_grants(grants)
    fleet = owner.add_host(config.paths, added, wanted, WallClock().wall(), coord_id, own=own, replace=replace)
    click.echo(f"added host {added.host} to fleet {fleet.fleet_id}, revision {fleet.rev}")
    if own or "own" in wanted:
        _explain_own(fleet, has_all=own)
    distribute(config, fleet, first_import=fleet.hosts.keys() - before.hosts.keys())
    if added.host in before.hosts and "report" in wanted ^ before.grants(added.host):
        update_login(config, fleet, added.host)


@host.command(
    epilog="\b\nExamples:\n  fleettrio host grant laptop --own\n  fleettrio host grant laptop stop spawn:reviewer\n"
    "  fleettrio host grant laptop broadcast --remove"
)
@click.argument("host_id", metavar="HOST")
@click.argument("grants", metavar="[GRANT]...", nargs=-1)
@own_option
@click.option("--remove", is_flag=True, help="Take the grants away instead. With --own, this host keeps its grants.")
def grant(host_id: str, grants: tuple[str, ...], own: bool, remove: bool) -> None:
    """Add or remove a host's grants.

    Run this on the fleet owner's host. HOST keeps its other grants. Each grant but `own` and `manage` applies on
    every host of the fleet, and allows HOST to:

    \b
      send, ask, reply, broadcast  exchange messages (the default)
      peek           see an agent's task, output and open dialog
      interrupt      interrupt any agent's turn
      approve        approve or deny an agent's permission request
      own            do those three, only on hosts that also have `own`
      manage:OTHER   do those three on the host OTHER, start and stop any
                     agent there, read its agents' work and history, and read
                     and answer its operator's messages
      pause          pause and resume delivery
      stop           stop any agent
      spawn:PROFILE  spawn agents from that profile, and stop them
      report         report dead letters, and act as a relay
    """
    config = load_config(os.environ)
    require_operator(config.paths)
    named = parse_grants(",".join(grants))
    if not (named or own):
        raise click.UsageError("name at least one grant, or give --own")
    _, before = owner.owned_fleet(config.paths)
    fleet = owner.change_grants(config.paths, HostId(host_id), named, WallClock().wall(), remove=remove, own=own)
    for each in fleet.hosts:
        if each == host_id or fleet.grants(each) != before.grants(each):
            click.echo(f"grants of {each} in revision {fleet.rev}: {' '.join(sorted(fleet.grants(each))) or 'none'}")
    if not remove and (own or "own" in named):
        _explain_own(fleet, has_all=own)
    distribute(config, fleet)
    if "report" in named:
        update_login(config, fleet, HostId(host_id))


@host.command(epilog="\b\nExample:\n  fleettrio host export > fleet.cbor")
def export() -> None:
    """Write the signed fleet file to standard output.

    The file contains no secrets and can be sent over an untrusted channel.
    """
    config = load_config(os.environ)
    if identity.load_fleet(config.paths) is None:
        raise ConfigError(["cannot export: this host is not in a fleet"], hint="fleettrio init --new-fleet NAME")
    if sys.stdout.isatty():
        raise click.UsageError("the fleet file is binary; redirect it: fleettrio host export > fleet.cbor")
    sys.stdout.buffer.write(config.paths.fleet_file.read_bytes())


@host.command(
    "import",
    epilog="\b\nExamples:\n  fleettrio host import fleet.cbor\n  fleettrio host import --coordinator leads.cbor",
)
@click.argument("file", type=click.File("rb"))
@click.option("--coordinator", is_flag=True, help="Import the coordinator's fleet file, which connects contacts.")
@click.option("--yes", is_flag=True, help="Skip the prompt; you have already compared the owner's fingerprint phrase.")
def import_file(file: BinaryIO, coordinator: bool, yes: bool) -> None:
    """Install a signed fleet file.

    The first import asks you to compare the owner's fingerprint phrase, then pins the owner's key.
    """
    config = load_config(os.environ)
    require_operator(config.paths)
    _require_key(config)
    data = file.read(FLEET_FILE_LIMIT + 1)
    if len(data) > FLEET_FILE_LIMIT:
        raise ConfigError([f"{file.name} is not a fleet file: it is larger than {FLEET_FILE_LIMIT} bytes"])

    def accept_owner(fleet: Fleet) -> bool:
        click.echo(f"fleet {fleet.fleet_id}, revision {fleet.rev}, {len(fleet.hosts)} hosts. Owner key:")
        _show_key(fleet.owner_key)
        _confirm("Does this match the owner phrase in `fleettrio host list` on the owner's host?", yes=yes)
        return True

    paths = config.paths.of_coordinator if coordinator else config.paths
    is_first = identity.load_fleet(paths) is None
    fleet = identity.import_fleet(paths, data, accept_owner)
    click.echo(f"fleet {fleet.fleet_id}, revision {fleet.rev}: {' '.join(sorted(fleet.hosts))}")
    if coordinator and is_first:
        echo(
            "next: if the daemon is running, restart it with `fleettrio restart`",
            indent=NEXT_INDENT,
        )
    problem = "" if coordinator else _require_key(config).problem
    if problem:
        click.echo(f"problem: {problem}")
    reload_daemon()
    if not coordinator:
        reconcile_logins(config)


@host.command(epilog="\b\nExample:\n  fleettrio host revoke old-laptop")
@click.argument("host_id", metavar="HOST")
@click.option("--yes", is_flag=True, help="Do not prompt for confirmation.")
def revoke(host_id: str, yes: bool) -> None:
    """Revoke a host's keys permanently.

    Run this on the fleet owner's host. Signs a new revision of the fleet file; hosts that have it reject everything
    from HOST. Also deletes its ssh link and its login on a managed broker. Its queues remain until
    `fleettrio host remove`.
    """
    config = load_config(os.environ)
    require_operator(config.paths)
    known = identity.load_fleet(config.paths)
    if known is not None and host_id not in known.hosts:
        choices = " ".join(sorted(known.hosts))
        raise ConfigError([f"host {host_id!r} is not in fleet {known.fleet_id} (hosts: {choices})"])
    _confirm(f"Revoke all keys of {host_id}? This cannot be undone.", yes=yes, advice="")
    fleet = owner.revoke_host(config.paths, HostId(host_id), WallClock().wall())
    click.echo(f"revoked host {host_id} in fleet {fleet.fleet_id}, revision {fleet.rev}")
    distribute(config, fleet)
    _disconnect(config, host_id)
    if host_id in config.bridge.hosts:
        _advise_on_spool(host_id)
        reconcile_logins(config)  # it may have used the broker before
    else:
        revoke_login(config, HostId(host_id))


@host.command("remove", epilog="\b\nExample:\n  fleettrio host remove old-laptop")
@click.argument("host_id", metavar="HOST")
@click.option("--yes", is_flag=True, help="Do not prompt for confirmation.")
@click.option(
    "--login-only", is_flag=True, help="Only delete a managed broker's login that the fleet file does not list."
)
def remove_host(host_id: str, yes: bool, login_only: bool) -> None:
    """Revoke a host and delete its login, queues and ssh link.

    Run this on the fleet owner's host. Messages that are still queued for HOST are deleted, and their senders see them
    as unconfirmed. With an external broker, prints the commands to run there. If it fails, run it again.
    """
    config = load_config(os.environ)
    require_operator(config.paths)
    _, before = owner.owned_fleet(config.paths)
    if login_only:
        _confirm(f"Delete the broker login {host_id}? This cannot be undone.", yes=yes, advice="")
        remove_unlisted_login(config, before, host_id)
        return
    if host_id in before.hosts:
        loss = "delete the messages queued for it? You can then no longer fetch its agents' work"
        _confirm(f"Remove {host_id} and {loss}. This cannot be undone.", yes=yes, advice="")
    fleet = owner.remove_host(config.paths, HostId(host_id), WallClock().wall())
    click.echo(f"removed host {host_id} from fleet {fleet.fleet_id}, revision {fleet.rev}")
    distribute(config, fleet)
    _disconnect(config, host_id)
    if host_id in config.bridge.hosts:
        _advise_on_spool(host_id)
        reconcile_logins(config)
    else:
        remove_login(config, HostId(host_id))


@host.command(epilog="\b\nExample:\n  fleettrio host forget old-laptop")
@click.argument("host_id", metavar="HOST")
def forget(host_id: str) -> None:
    """Remove a host and its agents from the local roster.

    This does not change whether HOST is trusted. It reappears when it is next online.
    """
    with connect() as client:
        done: Done = client.call("forget_host", ForgetHost(host_id))
    click.echo(done.detail)


def _require_key(config: Config) -> identity.Identity:
    found = identity.find_identity(config.paths, config)
    if found is None:
        raise ConfigError(["this host has no key yet"], hint="fleettrio init")
    return found


def _explain_own(fleet: Fleet, *, has_all: bool) -> None:
    """Say what the `own` grant now allows. `has_all` is set if `pause` and `stop` came with it."""
    hosts = own_hosts(fleet)
    lines = describe_own(hosts)
    if len(hosts) < 2:
        lines[0] = "note: `own` has no effect until a second host has it: `fleettrio host grant OTHER_HOST --own`"
    for line in lines if has_all else lines[:1]:
        echo(line, indent="  ")


def _disconnect(config: Config, host_id: str) -> None:
    """Delete the ssh link to a host that is no longer trusted. A failure must not leave it its broker login."""
    try:
        if close_link(config.paths, host_id, forget=True):
            echo("closed and deleted its ssh link")
    except FleetTrioError as error:
        warn(f"could not close the ssh link to {host_id}, if there is one: {error}")


def _advise_on_spool(host_id: str) -> None:
    echo(f"to hold back the messages already spooled for it: `fleettrio-bridge trust remove {host_id}`")


def _table(me: identity.Identity, updates: Updates, *, is_owner: bool) -> HostTable:
    fleet = me.fleet
    rows = [
        HostRow(
            host=entry.host,
            is_self=entry.host == me.host,
            revoked=not fleet.trusts(entry.host),
            generations=[key.gen for key in entry.keys],
            grants=sorted(entry.grants),
            coord_id=entry.coord_id,
            words=words(entry.keys[-1].key),
            fingerprint=fingerprint(entry.keys[-1].key),
            not_after=entry.not_after,
            rev=fleet.rev if entry.host == me.host else updates.revision(entry.host),
            updates=updates.method(entry.host),
            needs_import=updates.needs_import(entry.host),
            conflict=updates.has_conflict(entry.host),
            encryption=updates.encryption(entry.host),
        )
        for entry in sorted(fleet.hosts.values(), key=lambda entry: entry.host)
    ]
    return HostTable(
        fleet=fleet.fleet_id,
        rev=fleet.rev,
        is_owner=is_owner,
        owner_words=words(fleet.owner_key),
        owner_fingerprint=fingerprint(fleet.owner_key),
        not_after=fleet.not_after,
        problem=me.problem,
        hosts=rows,
    )


def _show_key(key: bytes) -> None:
    click.echo(f"  {words(key)}")
    click.echo(f"  {fingerprint(key)}")


def _confirm(question: str, *, yes: bool, advice: str = "verify the fingerprint phrase, then ") -> None:
    if yes:
        return
    if not sys.stdin.isatty():
        raise click.UsageError(f"cannot prompt without a terminal; {advice}pass --yes")
    click.confirm(question, abort=True)


def _format_date(at_ms: int) -> str:
    return dt.datetime.fromtimestamp(at_ms / 1000, dt.UTC).strftime("%d %B %Y")
