"""`fleettrio invite`: issue the line with which one host can join the fleet."""

import os
import re
import secrets
from collections.abc import Iterable

import click
import msgspec

from fleettrio._util.wallclock import WallClock
from fleettrio.cli.common.connect import connect
from fleettrio.cli.common.grants import TRUST_ADVICE, describe_member, describe_own, own_hosts, own_option, parse_grants
from fleettrio.cli.common.names import check_name
from fleettrio.cli.common.operator import require_operator
from fleettrio.cli.common.options import json_option
from fleettrio.cli.common.output import note, print_json
from fleettrio.cli.fleet.host_logins import reconcile_logins
from fleettrio.cli.fleet.login_files import read_certificates, read_password_file
from fleettrio.client.outdated import check_daemon
from fleettrio.config.addresses import is_loopback
from fleettrio.config.broker import BrokerSettings
from fleettrio.config.settings import Config, load_config
from fleettrio.config.uris import AMBIGUITY, ENCODING_FIX, BrokerUri, parse_uri
from fleettrio.core.model.topology import Permissions
from fleettrio.deploy.broker.admin import find_broker
from fleettrio.deploy.broker.definitions import password_hash
from fleettrio.deploy.broker.settings import VHOST, Settings, advertised_name, files_of
from fleettrio.errors import BrokerUnavailable, ConfigError
from fleettrio.identity.invitations import issue
from fleettrio.identity.keys import read_host_key
from fleettrio.identity.owner import owned_fleet, replacing_generation
from fleettrio.ids import HostId, WallMs
from fleettrio.schema import Empty, Status
from fleettrio.wire.fleet import DEFAULT_GRANTS, Fleet
from fleettrio.wire.invitation import INVITATION_LIFE_MS, Invitation


class InviteResult(msgspec.Struct):
    """The output of `invite --json`."""

    host: str
    line: str
    expires_at: int


@click.command(
    epilog="\b\nExamples:\n  fleettrio invite laptop --own\n  fleettrio invite ci --grants send,reply\n"
    "  fleettrio invite laptop --user laptop\n  fleettrio invite laptop --replace"
)
@click.argument("host_id", metavar="HOST")
@click.option("--grants", metavar="LIST", help="Comma-separated permissions (default: ask,broadcast,reply,send).")
@own_option
@click.option("--replace", is_flag=True, help="Give the id and grants of HOST to a reinstalled or new machine.")
@click.option("--user", metavar="NAME", help="The new host's existing login on an external broker.")
@click.option(
    "--password-file", metavar="FILE", help="Put that login's password in the line. Otherwise `join` asks for it."
)
@click.option("--broker", "uri", metavar="URI", help="The broker's address for the new host, if it is not this host's.")
@json_option
def invite(
    host_id: str,
    grants: str | None,
    own: bool,
    replace: bool,
    user: str | None,
    password_file: str | None,
    uri: str | None,
    as_json: bool,
) -> None:
    """Invite a host to the fleet.

    Run this on the fleet owner's host, and pass the printed line to `fleettrio join` on the new one. The line is a
    secret. It works once, expires after 15 minutes, and replaces any earlier invitation for HOST. It carries this
    host's broker settings, and up to 16 KiB of its CA certificates.

    Invite only people you trust: a member can give tasks to every agent, and get work that is sent to a shared role.

    With --own, both hosts get their additional grants when HOST joins. `fleettrio host grant --help` explains each
    grant.

    With --replace, the machine that joins gets a new key, and all earlier keys of HOST are revoked at that moment.
    """
    config = load_config(os.environ)
    require_operator(config.paths)
    check_name(host_id, "host id")
    granted = None if grants is None else parse_grants(grants)
    fleet, section = _fleet_to_join(config, HostId(host_id)), config.broker_section
    now = WallClock().wall()
    new_gen = replacing_generation(fleet, HostId(host_id), now) if replace else 0
    if uri:
        _check_uri(uri, allow_plaintext=section.allow_plaintext)
    managed = find_broker(config.paths)
    addresses = _addresses([uri] if uri else [managed.public_uri] if managed else section.uris)
    user, password = _login(user, password_file, addresses[0] if uri else None)
    if managed and (user or password):
        raise click.UsageError("the managed broker creates the host's login; omit the user and password")
    if uri and (settings := files_of(config.paths).read_settings()):
        _check_managed_address(settings, addresses[0])
    if not managed and not user:
        raise click.UsageError(
            f"with an external broker, create a login for {host_id} (`fleettrio broker permissions {host_id}`) "
            "and name it with --user"
        )
    invitation = Invitation(
        fleet_id=fleet.fleet_id,
        host=HostId(host_id),
        owner=fleet.owner_key,
        secret=secrets.token_bytes(32),
        expires_at=WallMs(now + INVITATION_LIFE_MS),
        uris=tuple(address.without_login for address in addresses),
        ca=read_certificates(section.ca_file, "broker.ca_file") if section.ca_file else (),
        user=user,
        password=password,
        allow_plaintext=section.allow_plaintext,
        quorum=section.queue_type == "quorum",
        new_gen=new_gen,
    )
    line = invitation.line()
    me = _require_daemon()
    issue(config.paths, invitation, granted, own=own)  # first, so that the daemon removes the login in any case
    if managed:
        reconcile_logins(config)  # withdraws the login of an earlier line
        login, secret = invitation.temporary_login
        managed.set_login(login, password_hash(secret), _temporary_permissions(host_id))
    if as_json:
        print_json(InviteResult(host_id, line, invitation.expires_at))
    else:
        click.echo(line)
    _describe_grants(invitation, fleet, granted, me, own=own)
    _advise(invitation, fleet)


def _fleet_to_join(config: Config, host: HostId) -> Fleet:
    if config.is_standalone:
        raise ConfigError(["this host has no broker to invite hosts to"], hint="fleettrio up --with-broker --help")
    fleet, own = owned_fleet(config.paths)[1], read_host_key(config.paths)
    if own is not None and own.host == host:
        hint = "choose another id for the new host; to move the owner, use `fleettrio backup` and `fleettrio restore`"
        raise ConfigError([f"{host!r} is this host"], hint=hint)
    if fleet.is_revoked(host):
        raise ConfigError([f"host {host!r} was revoked, and its id cannot be used again"], hint="choose another id")
    return fleet


def _check_uri(uri: str, *, allow_plaintext: bool) -> None:
    from fleettrio.daemon.broker.login import uri_problems  # loads Trio

    if problems := uri_problems(BrokerSettings(uris=(uri,), allow_plaintext=allow_plaintext)):
        raise ConfigError([problem.replace("broker.uris[0]", "--broker") for problem in problems])


def _addresses(uris: Iterable[str]) -> list[BrokerUri]:
    addresses = [parse_uri(uri) for uri in uris]
    if any(address.is_ambiguous for address in addresses):
        raise ConfigError([f"the broker's URI is ambiguous: {AMBIGUITY}"], hint=ENCODING_FIX)
    return addresses


def _login(user: str | None, password_file: str | None, given: BrokerUri | None) -> tuple[str, str]:
    """Return the new host's user and password. The options override those in the address `given` with --broker."""
    uri_user, uri_password = (given.user, given.password) if given else ("", "")
    return user or uri_user, read_password_file(password_file) if password_file else uri_password


def _check_managed_address(settings: Settings, address: BrokerUri) -> None:
    """Refuse an address at which no host could use the managed broker. Its port may be a forwarded one."""
    try:
        name = advertised_name(address.host)
    except ValueError as error:
        raise ConfigError([f"--broker: {address.host} {error}"]) from None
    if not address.secure or address.vhost != VHOST:
        problem = f"--broker: the managed broker needs amqps:// and the virtual host {VHOST}"
        raise ConfigError([problem], hint=f"use --broker {settings.uri(name)}")
    if name not in settings.certificate_names:
        problem = f"--broker: the broker's certificate lists {', '.join(settings.certificate_names)}, but not {name}"
        options = " ".join(f"--advertise {each}" for each in (*settings.advertise, name))
        raise ConfigError([problem], hint=f"run `fleettrio up --with-broker {options}`, then invite the host again")


def _require_daemon() -> str:
    """Check that the daemon can admit the new host as invited, and return this host's id."""
    with connect() as client:
        check_daemon(client.welcome.version)
        status: Status = client.call("status", Empty())
    if status.broker != "connected":
        message = "this host's daemon answers the new host, but it is not connected to the broker"
        raise BrokerUnavailable(message, hint="fleettrio up --wait-ready")
    return status.host


def _temporary_permissions(host: str) -> Permissions:
    """Return the permissions to send a request and receive its response."""
    own = rf"^roster\.{re.escape(host)}\.join-"
    return Permissions(configure=own, write=rf"{own}|^fleet\.control$", read=rf"{own}|^fleet\.control$")


def _describe_grants(
    invitation: Invitation, fleet: Fleet, granted: frozenset[str] | None, me: str, *, own: bool
) -> None:
    host = invitation.host
    if granted is None:
        granted = fleet.grants(host) or DEFAULT_GRANTS
    note(describe_member(f"as a member, {host}", granted))
    if own:
        note(f"when {host} joins, it and {me} get the grants own, pause and stop")
        for text in describe_own({*own_hosts(fleet), me, host}):
            note(f"  {text}")
        if host in fleet.hosts and not invitation.new_gen:
            note(f"note: `fleettrio host grant {host} --own` does the same at once, without joining again")
    note(TRUST_ADVICE)


def _advise(invitation: Invitation, fleet: Fleet) -> None:
    note(f"next: run `fleettrio join LINE` on {invitation.host} within 15 minutes")
    note("Keep the line secret, and this host online until then.")
    if invitation.new_gen:
        note(f"note: the current key of {invitation.host} stays valid until the line is used")
        if invitation.user:
            note(f"note: if the old machine may still run, first change the broker password of {invitation.user}")
            note("and close its connections; otherwise it can hold the host's queues")
    elif invitation.host in fleet.hosts:
        note(f"note: {invitation.host} is already in the fleet; only the machine that has its key can use the line")
        note(f"If that machine was lost or reinstalled, run `fleettrio invite {invitation.host} --replace`.")
    if all(is_loopback(parse_uri(uri).host) for uri in invitation.uris):
        fix = "pass --broker URI" if invitation.user else "run `fleettrio up --with-broker --advertise NAME`"
        note(f"note: the line has a loopback address; for another machine, {fix} and invite it again")
        if not invitation.user:
            note("If you can reach that machine with ssh, `fleettrio connect DEST` needs no invitation or open port.")
    if invitation.password:
        note(f"note: the line contains the password of {invitation.user}, which stays valid after the line is used")
