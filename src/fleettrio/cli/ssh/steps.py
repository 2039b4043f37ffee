"""The steps of `fleettrio connect DEST`. Each looks at what is there first, so that a repeat resumes or repairs."""

import os
import time
from collections.abc import Callable

import msgspec

from fleettrio._util.versions import predates
from fleettrio.boundary.kernel import REMEDY
from fleettrio.cli.common.connect import TOKEN_VARIABLE, connect
from fleettrio.cli.common.downloads import reporting
from fleettrio.cli.common.output import ProgressLine, echo, note, warn
from fleettrio.cli.ssh.links import apply_link
from fleettrio.cli.ssh.sides import Here, There
from fleettrio.client.errors import CallFailed
from fleettrio.config.paths import Paths
from fleettrio.config.store_support import require_store_support
from fleettrio.deploy.broker.ports import held_port
from fleettrio.deploy.broker.settings import DEFAULT_PORT
from fleettrio.deploy.services.catalogue import platform_manager
from fleettrio.errors import StoreError
from fleettrio.identity.keys import make_operator_token
from fleettrio.integrations.harnesses import DEFAULT_HARNESSES
from fleettrio.schema import Empty, Ping, Status
from fleettrio.ssh.description import Description
from fleettrio.ssh.install import install
from fleettrio.ssh.links import Link, read_links
from fleettrio.ssh.plan import GrantChange, Plan, Request, control_of, grant_changes, make_plan
from fleettrio.ssh.probe import probe
from fleettrio.ssh.shell import MARKER_LIMIT_S, ConnectError, Login
from fleettrio.transports.text.sanitise import one_line

_WAIT_S = MARKER_LIMIT_S + 15
_POLL_S = 0.1


def connect_to(paths: Paths, request: Request) -> None:
    """Connect, and say what the two hosts can now do. The login stays open only if a link uses it."""
    try:
        require_store_support(paths.store)
    except StoreError as error:
        raise ConnectError("unsupported-platform", f"on this machine, {error}", error.hint) from None
    login = Login(paths, request.destination)
    try:
        with login.opened():
            os.environ[TOKEN_VARIABLE] = make_operator_token(paths)  # a new daemon may not recognise this caller
            _Steps(paths, request, login).run()
    finally:
        if not any(link.ssh == login.destination and not link.is_off for link in read_links(paths).values()):
            login.close()


class _Steps:
    def __init__(self, paths: Paths, request: Request, login: Login) -> None:
        self._paths, self._request, self._login = paths, request, login
        with ProgressLine() as line:
            line.show(f"examining {request.destination}")
            self._here, self._there = Here(), There(login, probe(login))

    def run(self) -> None:
        note(f"{self._request.destination}: {one_line(self._there.machine.summary, 200)}")
        me, peer = self._here.describe(), self._there.describe()
        machine = self._there.machine
        self._warn_about_machine()
        if peer.build or not machine.has_state:  # a host whose program is damaged cannot say who it is until the repair
            self._plan(me, peer)
        installs = not machine.is_users_own and peer.build != me.build and not predates(me.version, peer.version)
        if installs:
            peer = self._install()
        plan = self._plan(me, peer)
        if predates(me.version, peer.version):
            note(f"{plan.peer} has fleettrio {one_line(peer.version, 40)}, which is newer than this host's and is kept")
        me = self._start_daemons(plan, me, peer)
        self._link_and_join(plan, me, peer, reopen=installs or peer.daemon == "outdated")
        me, peer = self._here.describe(), self._there.describe()
        owner, described = (self._here, me) if plan.is_owner else (self._there, peer)
        changes = grant_changes(self._request.own, plan, me, peer)
        for change in changes:
            _change_grants(owner, change)
        _wait(f"waiting for {plan.peer}", lambda status: _ping(status, plan.peer))
        self._report(plan, owner.describe() if changes else described, peer)

    def _warn_about_machine(self) -> None:
        machine, where = self._there.machine, self._request.destination
        if machine.is_login_unread:
            warn(f"a start-up file of your shell on {where} hangs or exits, so its variables there may be missing")
        if machine.git_problem:
            warn(f"on {where}, {machine.git_problem}")

    def _install(self) -> Description:
        """Install this build on the other machine, and return that host's new description."""
        with reporting() as reporter:
            self._there = There(self._login, install(self._login, self._there.machine, reporter))
        if not (peer := self._there.describe()).build:
            message = f"fleettrio does not run on {self._request.destination}"
            raise ConnectError("step-failed", message, "run the command again")
        return peer

    def _start_daemons(self, plan: Plan, me: Description, peer: Description) -> Description:
        """Start the daemons that the link needs. Return this host's description, which founding a fleet changes."""
        if plan.founds:
            self._here.run("up", "--with-broker", "--host", plan.host, "--port", _free_port(), shows_progress=True)
            me = self._here.describe()
        else:
            self._here.run(_start_command(me), shows_progress=True)
        # A moved member learns its socket's new path when it starts, and the link needs that path.
        if not plan.is_owner or (not plan.joins and peer.daemon == "stopped"):
            self._there.run(_start_command(peer))
        return me

    def _plan(self, me: Description, peer: Description) -> Plan:
        return make_plan(self._request, me, peer, read_links(self._paths))

    def _link_and_join(self, plan: Plan, me: Description, peer: Description, *, reopen: bool) -> None:
        """Open the link and bring the member to the broker. A link to a host that has not joined is not kept."""
        machine, before = self._there.machine, read_links(self._paths).get(plan.peer)
        link = Link(
            ssh=self._request.destination,
            command=machine.command,
            is_users_own=machine.is_users_own,
            token_file=peer.token_file,
            node=peer.node,
            fleet=peer.fleet,
            agent=os.environ.get("SSH_AUTH_SOCK", ""),
        )
        member, described = (self._there, peer) if plan.is_owner else (self._here, me)
        try:
            apply_link(self._paths, plan.peer, link, reopen=reopen)
            _wait("opening the link", lambda status: _link_problem(status, plan.peer))
            if plan.joins:
                self._join(plan, me, peer)
        except BaseException:
            if plan.joins:
                apply_link(self._paths, plan.peer, before)
            raise
        apply_link(self._paths, plan.peer, msgspec.structs.replace(link, fleet=me.fleet or peer.fleet))
        if not plan.joins and not described.uses_socket:
            member.run("remote", "use-link")
            member.run("restart")
        elif not plan.joins and plan.is_owner and peer.daemon != "current":
            member.run(_start_command(peer))

    def _join(self, plan: Plan, me: Description, peer: Description) -> None:
        owner, member = (self._here, self._there) if plan.is_owner else (self._there, self._here)
        joiner, broker = (plan.peer, me.broker) if plan.is_owner else (plan.host, peer.broker)
        with ProgressLine() as line:
            line.show(f"adding {joiner} to the fleet")
            owner.run("up", "--wait-ready")
            options = ["--replace"] if plan.replaces else []
            invitation = owner.run("invite", "--broker", broker, *options, "--", joiner)
            member.run("join", "--through-link", given=invitation)

    def _report(self, plan: Plan, owner: Description, peer: Description) -> None:
        name = plan.peer
        control = control_of(owner, name, plan.host)
        surplus = one_line(f"{name} can still control this host's agents: it has {', '.join(sorted(control))}", 600)
        if control and self._request.own is False:
            hint = "remove those grants on the fleet owner's host; [host] remote_steering = false blocks some"
            raise ConnectError("not-one-way", f"connected, but {surplus}", hint)
        echo(f"connected to {name}; the link returns by itself after sleep")
        if control and "own" not in control:
            warn(f"{surplus}; to end that, run this command with --one-way")
        elif control:
            echo(f"this host and {name} can start, watch and approve each other's agents")
        else:
            rest = f"{name} can message your agents, and with --own also steer them"
            echo(f"you can start, watch and approve agents on {name}; {rest}")
        if plan.joins:
            echo(f"on {name}, address the agents of this host as NAME@{plan.host}")
        if plan.joins and (others := sorted(owner.members.keys() - {plan.host, name})):
            echo(f"note: the fleet also has {', '.join(others)}; `fleettrio doctor` lists their rights over this host")
        if plan.founds and "daemon" not in platform_manager(self._paths, os.environ).installed():
            echo("to have the link return after this machine reboots, run `fleettrio service install`")
        if peer.system == "Darwin":
            echo(f"note: agents that start through ssh cannot open the keychain on {name}, where logins may be kept")
        if peer.missing_boundary:
            echo(f"note: {name} cannot confine agents and checks: {one_line(peer.missing_boundary, 200)}; {REMEDY}")
        with connect() as client:
            profiles = next(each.profiles for each in client.call("list", Empty()).hosts if each.host == name)
        first = "in a git repository," if profiles else f"install Claude Code on {name}; then, in a git repository,"
        profile = one_line(profiles[0], 32) if profiles else DEFAULT_HARNESSES[0]
        echo(f"next: {first} hand over a plan with `fleettrio run FILE --on {name} --check CMD`,")
        echo(f"or start one agent with `fleettrio spawn {profile}@{name} --from-here`")


def _start_command(host: Description) -> str:
    return "restart" if host.daemon == "outdated" else "up"


def _change_grants(owner: Here | There, change: GrantChange) -> None:
    grants = sorted(change.grants)
    options = ["--remove"] if change.removes else []
    owner.run("host", "grant", *options, "--", change.host, *grants)
    if change.removes:
        note(one_line(f"{change.host} no longer has the grants {', '.join(grants)}", 600))


def _free_port() -> str:
    try:
        holder = held_port(DEFAULT_PORT)
    except OSError:
        holder = held_port()
    with holder:
        return str(holder.getsockname()[1])


def _wait(activity: str, problem_of: Callable[[Status], str]) -> None:
    """Poll this host's daemon until there is no problem."""
    deadline = time.monotonic() + _WAIT_S
    with connect() as client, ProgressLine() as line:
        while problem := problem_of(client.call("status", Empty())):
            if time.monotonic() > deadline:
                raise ConnectError(
                    "timeout", f"timed out {activity}: {problem}", "run `fleettrio doctor` on both hosts"
                )
            line.show(activity)
            time.sleep(_POLL_S)


def _link_problem(status: Status, host: str) -> str:
    """Return why the link is not up yet. Raise `ConnectError` if waiting would not help."""
    link = next((each for each in status.links if each.host == host), None)
    if link is None or link.state not in ("up", "retrying"):
        state, detail = (link.state, link.detail) if link else ("off", "")
        raise ConnectError(state, f"the link to {host} is {state}: {detail}", "fleettrio doctor")
    return "" if link.state == "up" else link.detail or "ssh has not connected"


def _ping(status: Status, host: str) -> str:
    """Ping `host` once it has this host's fleet file, so that the next command finds its grants in effect."""
    if problem := _link_problem(status, host):
        return problem
    if status.broker != "connected":
        return f"this host is not connected to the broker: {status.broker_detail}"
    mine = next(each for each in status.fleet.hosts if each.is_self)
    if not any((each.host, each.status, each.fleet_rev) == (host, "up", mine.fleet_rev) for each in status.fleet.hosts):
        return f"{host} is not online with revision {mine.fleet_rev} of the fleet file"
    try:
        with connect() as client:
            client.call("ping", Ping(host))
    except CallFailed as error:
        return str(error)
    return ""
