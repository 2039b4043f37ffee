"""`fleettrio join`: join a fleet with an invitation. Nothing is installed until the owner has accepted this host."""

import contextlib
import importlib
import os
import secrets
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

import click
import msgspec

from fleettrio._util.files import locked
from fleettrio._util.observe import failpoint
from fleettrio._util.usertext import decode_lenient
from fleettrio._util.wallclock import WallClock
from fleettrio.cli.admin.daemon import restart_daemon
from fleettrio.cli.admin.lifecycle import stop_daemon
from fleettrio.cli.common.connect import connect
from fleettrio.cli.common.grants import TRUST_ADVICE, describe_member
from fleettrio.cli.common.operator import require_operator
from fleettrio.cli.common.options import json_option
from fleettrio.cli.common.output import echo, note, print_json, warn
from fleettrio.cli.fleet.login_files import LoginFiles, read_password_file
from fleettrio.config.broker import LINK_CONNECT_LIMIT_S, BrokerSettings
from fleettrio.config.editing import edit_toml, subtable
from fleettrio.config.settings import Config, load_config
from fleettrio.config.store_support import require_store_support
from fleettrio.core.inbound.trust import rights_over
from fleettrio.core.notify.rights import describe_rights
from fleettrio.deploy.broker.definitions import password_hash
from fleettrio.identity.host import load_fleet
from fleettrio.identity.joining import JoinProgress, begin_join, install_identity, read_progress, save_progress
from fleettrio.identity.keys import HostKeyFile, public_key, read_host_key
from fleettrio.identity.private_files import make_private_folder
from fleettrio.schema import Empty, Status
from fleettrio.wire.enrolment import JoinRequest, JoinResponse
from fleettrio.wire.invitation import MAX_PASTE, Invitation, JoinRefused, read_invitation
from fleettrio.wire.signing import SKEW_FIX, skew_problem

_ROSTER_WAIT_S = 12.0
_REFUSAL_HINTS = {
    "owner-failed": "run the same command again",
    "host-id-taken": "join with the new line, or ask for an invitation with another host id",
    "revoked": "ask for an invitation with another host id",
}


class JoinResult(msgspec.Struct, omit_defaults=True):
    """The output of `join --json`."""

    joined: bool
    fleet: str = ""
    host: str = ""
    reason: str = ""
    detail: str = ""


@click.command(epilog="\b\nExamples:\n  fleettrio join ft-invite-1:…\n  fleettrio join < invitation.txt")
@click.argument("line", metavar="[LINE]", nargs=-1)
@click.option("--password-file", metavar="FILE", help="Read the password for an external broker from FILE.")
@click.option("--through-link", is_flag=True, hidden=True, help="Reach the broker through the link of `connect`.")
@json_option
def join(line: tuple[str, ...], password_file: str | None, through_link: bool, as_json: bool) -> int:
    """Join a fleet with an invitation.

    LINE is the line that `fleettrio invite` printed on the owner's host. Without it, the line is read from standard
    input. This host takes the invited host id, keeps its agents and messages, and starts its daemon. If the command is
    interrupted, run it again.

    Join only people you trust: every member can give tasks to your agents, and the owner can grant more.
    """
    config = load_config(os.environ)
    require_operator(config.paths)
    require_store_support(config.paths.store)
    try:
        with contextlib.redirect_stdout(sys.stderr if as_json else sys.stdout):
            invitation = read_invitation(" ".join(line)) if line not in ((), ("-",)) else _read_from_stdin()
            socket = config.link_socket if through_link else ""
            _join(config, invitation, password_file, socket)
            echo(f"joined fleet {invitation.fleet_id} as {invitation.host}")
            _report_rights(config, invitation)
            if invitation.new_gen:
                _report_replacement(config)
            code = restart_daemon(wait_ready=True)
            if code == 0:
                save_progress(config.paths, JoinProgress(invitation.id))
                _wait_for_agents()
    except JoinRefused as refusal:
        if as_json:
            print_json(JoinResult(False, reason=refusal.reason, detail=str(refusal)))
        raise
    if as_json:
        print_json(JoinResult(True, invitation.fleet_id, invitation.host))
    return code


def _report_rights(config: Config, invitation: Invitation) -> None:
    note(describe_member("each member"))
    fleet = load_fleet(config.paths)
    if rights := fleet and rights_over(fleet, invitation.host, steering=config.host.remote_steering):
        note(f"further rights over this host's agents: {describe_rights(rights)}")
    note("the owner can grant more; [host] remote_steering = false refuses peek, interrupt and approve")
    note(TRUST_ADVICE)


def _report_replacement(config: Config) -> None:
    echo("its earlier keys are revoked")
    if config.coordinator.uris:
        echo("next: on the coordinator's owner, run `fleettrio host add --replace` with the line from `fleettrio init`")


def _wait_for_agents() -> None:
    """Wait briefly until the other hosts' agents are known, so that the next command can address them.

    Warn if a difference between the clocks prevents that.
    """
    deadline = time.monotonic() + _ROSTER_WAIT_S
    with connect() as client:
        while time.monotonic() < deadline:
            status: Status = client.call("status", Empty())
            if problem := next(
                filter(None, (skew_problem(each.host, each.offset_ms) for each in status.fleet.hosts)), ""
            ):
                warn(f"{problem}; {SKEW_FIX}")
                return
            online = [host for host in status.fleet.hosts if host.status == "up" and not host.is_self]
            if online and all(host.agents for host in online):
                return
            time.sleep(0.1)


def _read_from_stdin() -> Invitation:
    """Read all input, or at a terminal until the invitation is complete or an empty line follows it."""
    if not sys.stdin.isatty():
        return read_invitation(decode_lenient(sys.stdin.buffer.read(MAX_PASTE)))
    with contextlib.suppress(ImportError):
        importlib.import_module("readline")  # without it, macOS limits a typed line to 1,024 characters
    click.echo("Paste the invitation, then press Enter:", err=True)
    pasted = ""
    while len(pasted) < MAX_PASTE and (more := input()).strip():
        pasted += more
        with contextlib.suppress(JoinRefused):
            return read_invitation(pasted)
    return read_invitation(pasted)


def _join(config: Config, invitation: Invitation, password_file: str | None, socket: str) -> None:
    paths = config.paths
    earlier = read_progress(paths)
    if earlier == JoinProgress(invitation.id):
        raise JoinRefused("used", "this host has already joined with this invitation", "fleettrio status")
    progress = begin_join(paths, invitation, earlier)
    key = progress.key
    assert key is not None
    _check_settings(config, invitation)
    if not progress.fleet_file:
        if WallClock().wall() > invitation.expires_at:
            hint = f"run `{invitation.command}` on the owner's host, or correct this machine's clock"
            raise JoinRefused("expired", "the invitation has expired: it is valid for 15 minutes", hint)
        if invitation.user:
            progress = msgspec.structs.replace(progress, password=_external_password(invitation, password_file))
        elif password_file:
            raise click.UsageError("--password-file applies only to an invitation for an external broker")
        response = _enrol(config, invitation, key, progress, earlier, socket)
        progress = msgspec.structs.replace(progress, fleet_file=response.fleet_file, former_gids=response.former_gids)
        save_progress(paths, progress)
    failpoint("J2-accepted")
    stop_daemon()
    with locked(paths.state_dir):  # `up` takes this lock, so no daemon starts with half of the files
        install_identity(paths, invitation, key, progress.fleet_file)
        failpoint("J3-identity")
        _write_settings(config, invitation, progress.password, socket)


def _check_settings(config: Config, invitation: Invitation) -> None:
    """Refuse to overwrite another broker's settings, or to change a host id that something else depends on."""
    paths, key = config.paths, read_host_key(config.paths)
    if not config.is_standalone and config.broker_section.uris != invitation.uris and load_fleet(paths) is None:
        hint = f"remove [broker] from {paths.config_file}, then run the same command again"
        raise JoinRefused("other-broker", "this host is configured for another broker", hint)
    is_known_elsewhere = key is not None and bool(config.bridge.hosts or load_fleet(paths.of_coordinator))
    fixed = config.host.id or (key.host if key and is_known_elsewhere else "")
    if fixed and fixed != invitation.host:
        message = f"the invitation is for {invitation.host}, but this host's settings depend on the id {fixed}"
        raise JoinRefused("other-host", message, f"run `fleettrio invite {fixed}` on the owner's host")


def _external_password(invitation: Invitation, password_file: str | None) -> str:
    if password_file:
        return read_password_file(password_file)
    if invitation.password:
        return invitation.password
    if not sys.stdin.isatty():
        raise click.UsageError(f"the broker user {invitation.user!r} needs a password; use --password-file")
    return str(click.prompt(f"Broker password for {invitation.user}", hide_input=True, err=True))


def _enrol(
    config: Config,
    invitation: Invitation,
    key: HostKeyFile,
    progress: JoinProgress,
    earlier: JoinProgress | None,
    socket: str,
) -> JoinResponse:
    """Ask the owner to add this host, and return its acceptance. A refusal leaves the home as it was."""
    import trio  # with the AMQP libraries, too slow to import for `--help`

    from fleettrio.daemon.fleet.join_request import request_join

    request = JoinRequest(
        invitation=invitation.id,
        digest=invitation.digest,
        key=public_key(key).key,
        gen=key.gen,
        password_hash="" if invitation.user else password_hash(progress.password),
        nonce=secrets.token_hex(8),
    )
    user, password = (invitation.user, progress.password) if invitation.user else invitation.temporary_login
    try:
        with tempfile.TemporaryDirectory() as folder:
            login = _write_login(Path(folder), invitation, user, password, socket)
            settings = BrokerSettings(**login, connect_limit_s=LINK_CONNECT_LIMIT_S)
            response = trio.run(
                request_join,
                settings,
                invitation,
                request,
                key.seed_bytes,
                lambda: save_progress(config.paths, progress),
            )
        failpoint("J1-requested")
        if response.reason:
            hint = _REFUSAL_HINTS.get(response.reason, "ask for a new invitation")
            raise JoinRefused(response.reason, response.detail, hint)
    except JoinRefused as refusal:
        if refusal.reason not in ("no-answer", "owner-failed"):
            save_progress(config.paths, earlier)
        raise
    return response


def _write_login(folder: Path, invitation: Invitation, user: str, password: str, socket: str) -> dict[str, Any]:
    """Write the password and the CA certificates to `folder`, and return the `[broker]` settings that use them."""
    files = LoginFiles(folder, password, invitation.ca)
    files.write()
    settings: dict[str, Any] = {"uris": invitation.uris, "user": user, **files.settings()}
    if socket:
        settings["socket"] = socket
    if invitation.allow_plaintext:
        settings["allow_plaintext"] = True
    if invitation.quorum:
        settings["queue_type"] = "quorum"
    return settings


def _write_settings(config: Config, invitation: Invitation, password: str, socket: str) -> None:
    settings = _write_login(config.paths.keys_dir, invitation, invitation.user or invitation.host, password, socket)
    make_private_folder(config.paths.config_dir)
    with edit_toml(config.paths.config_file) as document:
        section = subtable(document, "broker")
        section.pop("ca_file", None)
        section.pop("socket", None)
        section.update({**settings, "uris": list(invitation.uris)})
