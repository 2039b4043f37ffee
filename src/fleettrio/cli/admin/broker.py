"""`fleettrio broker`: print, create and verify the broker topology, and generate per-host permissions.

These commands use only the AMQP port, so they do not need the management plugin. The topology and permissions are
defined in `core.model.topology`. A resource that the login may not inspect is reported as such, not as a problem.
"""

import json
import os
import shlex
import sys
from collections.abc import Awaitable, Callable, Sequence
from urllib.parse import quote, urlsplit

import click
import msgspec

from fleettrio.cli.admin.broker_rebuild import rebuild
from fleettrio.cli.admin.managed_broker import run
from fleettrio.cli.common.broker_software import fleet_broker_software
from fleettrio.cli.common.connect import try_connect
from fleettrio.cli.common.group import Group
from fleettrio.cli.common.names import check_name
from fleettrio.cli.common.options import json_option
from fleettrio.cli.common.output import echo, print_json, print_table
from fleettrio.config.broker import BrokerSection, BrokerSettings, QueueType
from fleettrio.config.settings import Config, load_config
from fleettrio.config.uris import AMBIGUITY, parse_uri, standard_uri
from fleettrio.core.model.broker_software import LAVINMQ, BrokerSoftware
from fleettrio.core.model.topology import (
    COORDINATOR_EXCHANGES,
    EXCHANGES,
    Binding,
    Exchange,
    InboxQueue,
    LeadQueue,
    Queue,
    control_queue,
    coordinator_permissions_of,
    fleet_file_queues,
    for_lavinmq,
    inbox_queue,
    permission_commands,
    permissions_of,
    roster_queue,
    shared_queues,
)
from fleettrio.daemon.regions.routing.topology import (
    LINK_PERMISSIONS,
    RELAY_EXCHANGE,
    dead_letter_queue,
    relay_permissions_of,
)
from fleettrio.errors import (
    FAILED,
    NODE_DOWN_FIX,
    BrokerUnavailable,
    ConfigError,
    FleetTrioError,
    SessionLost,
    first_of,
)
from fleettrio.identity.keys import read_host_key
from fleettrio.ids import FleetId, Gid, HostId

_LIMIT_ARGUMENTS = ("x-max-length", "x-max-length-bytes", "x-message-ttl")
_ADMIN_HINT = "log in as an administrator with --user NAME"
_PROBLEMS = ("missing", "differs", "unavailable")
_POLICIES = (("fleettrio-queues", r"^(agent|control)\."), ("fleettrio-dead-letters", r"^fleet\.dlq"))


class _Shared(msgspec.Struct):
    """The resources that an administrator creates."""

    exchanges: Sequence[Exchange]
    queues: Sequence[Queue]
    bindings: Sequence[Binding]


class ExchangeView(msgspec.Struct):
    """An exchange in the plan."""

    name: str
    type: str
    durable: bool


class QueueView(msgspec.Struct):
    """A queue in the plan, with its bindings. `<gid>`, `<group>` and `<nonce>` are placeholders."""

    name: str
    shared: bool
    """True if the queue is created once for the whole fleet; otherwise each host creates its own."""
    durable: bool
    exclusive: bool
    arguments: dict[str, str | int]
    bindings: list[list[str]]
    """Pairs of exchange and routing key."""


class PlanView(msgspec.Struct):
    """The output of `broker plan --json`."""

    host: str
    exchanges: list[ExchangeView]
    queues: list[QueueView]


class PolicyView(msgspec.Struct):
    """The output of `broker plan --policy --json`."""

    lines: list[str]


class PermissionsView(msgspec.Struct):
    """The output of `broker permissions --json`."""

    host: str
    user: str
    vhost: str
    configure: str
    write: str
    read: str
    topic_write: str
    lines: list[str]


class ResourceView(msgspec.Struct):
    """The result of comparing one exchange or queue with the plan."""

    what: str
    name: str
    state: str
    """`ok`, `missing`, `differs`, `unavailable` or `cannot tell`."""
    detail: str
    fix: str


class CheckView(msgspec.Struct):
    """The output of `broker check --json`."""

    host: str
    looks: list[ResourceView]
    note: str


_HOST = click.option("--host", "host_id", metavar="HOST", help="Show the queues of HOST instead of this host's.")
_USER = click.option("--user", metavar="NAME", help="Log in as this broker user, such as an administrator.")
_PASSWORD = click.option(
    "--password-file", metavar="FILE", help="Read that user's password from FILE instead of prompting."
)
_LAVINMQ = click.option(
    "--lavinmq", is_flag=True, help="Print lavinmqctl commands (default: if the running daemon's broker is LavinMQ)."
)


@click.group(cls=Group, epilog="\b\nExample:\n  fleettrio broker check")
def broker() -> None:
    """Set up, run and check the broker."""


broker.add_command(run)
broker.add_command(rebuild)


@broker.command(
    epilog="\b\nExamples:\n  fleettrio broker plan\n  fleettrio broker plan --policy\n"
    "  fleettrio broker plan --apply --user admin\n"
    "  fleettrio broker plan --coordinator --apply --user admin"
)
@_HOST
@click.option("--policy", is_flag=True, help="Print policy commands that you can edit to lower queue limits.")
@_LAVINMQ
@click.option("--coordinator", is_flag=True, help="Use the coordinator's virtual host instead of the fleet's.")
@click.option("--relay", is_flag=True, help="Include the exchange and dead-letter queue of this region's relay.")
@click.option("--apply", is_flag=True, help="Create the shared exchanges and queues. Run once, as an administrator.")
@_USER
@_PASSWORD
@json_option
def plan(
    host_id: str | None,
    policy: bool,
    lavinmq: bool,
    coordinator: bool,
    relay: bool,
    apply: bool,
    user: str | None,
    password_file: str | None,
    as_json: bool,
) -> int:
    """Show the exchanges, queues and bindings the fleet needs.

    Durable queues have the type that queue_type selects. Without --apply, this command does not contact the broker.
    """
    if policy and (apply or coordinator or relay):
        raise click.UsageError("--policy cannot be combined with --apply, --coordinator or --relay")
    if lavinmq and not policy:
        raise click.UsageError("--lavinmq requires --policy")
    if relay and coordinator:
        raise click.UsageError("--relay cannot be combined with --coordinator")
    config = load_config(os.environ)
    coord_id = config.coordinator.coord_id if coordinator else ""
    if coordinator and not coord_id:
        raise ConfigError(["the configuration has no [coordinator] section"])
    if policy:
        software = LAVINMQ if lavinmq else fleet_broker_software()
        lines = _policy_commands(software.control_program, _vhost_of(config.broker_section, ""))
        return _print_lines(PolicyView(lines), lines, as_json=as_json)
    shared = _shared_resources(coordinator=coordinator, relay=relay)
    if apply:
        broker = config.coordinator_broker() if coordinator else config.broker()
        _declare_shared(_settings(config, user, password_file, broker), shared)
    elif user or password_file:
        raise click.UsageError("--user and --password-file require --apply")
    section = config.coordinator if coordinator else config.broker_section
    view = _build_plan(_host(config, host_id), coord_id, shared, section.queue_type)
    if as_json:
        print_json(view)
    elif apply:
        echo("shared exchanges and queues are ready; each host creates its own queues when it connects")
    else:
        _print_plan(view)
    return 0


@broker.command(epilog="\b\nExamples:\n  fleettrio broker check\n  fleettrio broker check --user admin")
@_USER
@_PASSWORD
@json_option
def check(user: str | None, password_file: str | None, as_json: bool) -> int:
    """Compare the broker's exchanges and queues with the plan.

    Nothing is changed. A host's login can check its own queues; checking shared resources needs a login that may
    configure them. Bindings cannot be checked over AMQP.

    Exits with 3 if a resource is missing, differs or is on a cluster node that is down.
    """
    config = load_config(os.environ)
    host = _host(config, None)
    inboxes = _local_inboxes(host)
    results = _check_resources(_settings(config, user, password_file, config.broker()), host, inboxes or [])
    note = "" if inboxes is not None else "agent inboxes were not checked because the daemon is not running"
    if as_json:
        print_json(CheckView(host, results, note))
    else:
        _print_results(results, note)
    return FAILED if any(result.state in _PROBLEMS for result in results) else 0


@broker.command(
    epilog="\b\nExamples:\n  fleettrio broker permissions beta\n  fleettrio broker permissions hub --reporter\n"
    "  fleettrio broker permissions beta --coordinator lead-b --vhost leads\n"
    "  fleettrio broker permissions gamma --coordinator lead-c --reporter\n"
    "  fleettrio broker permissions eu-relay --relay"
)
@click.argument("host_id", metavar="HOST")
@click.option("--reporter", is_flag=True, help="Also allow reading dead letters, for a host that reports them.")
@click.option(
    "--coordinator", metavar="COORDID", help="Print this contact's permissions in the coordinator's virtual host."
)
@click.option("--relay", is_flag=True, help="Print the permissions of a relay on its own region's broker.")
@click.option("--link", is_flag=True, help="Print the permissions of a relay on a neighbouring region's broker.")
@_LAVINMQ
@click.option("--user", metavar="NAME", help="Broker user name (default: the host id).")
@click.option("--vhost", default="", help="Virtual host (default: taken from this host's broker URI).")
@json_option
def permissions(
    host_id: str,
    reporter: bool,
    coordinator: str | None,
    relay: bool,
    link: bool,
    lavinmq: bool,
    user: str | None,
    vhost: str,
    as_json: bool,
) -> int:
    """Print the broker commands that authorise a host.

    The commands grant only the permissions that HOST needs. Create the user first with `rabbitmqctl add_user NAME`,
    which prompts for a password, or `lavinmqctl add_user NAME PASSWORD`. --coordinator and --link are for another
    broker than the daemon's, so on LavinMQ they always need --lavinmq.
    """
    check_name(host_id, "host id")
    check_name(coordinator, "contact id", "--coordinator")
    if relay + link + bool(coordinator) > 1:
        raise click.UsageError("use only one of --coordinator, --relay and --link")
    if link and reporter:
        raise click.UsageError("--link cannot be combined with --reporter")
    config, login = load_config(os.environ), user or host_id
    rights = permissions_of(host_id, is_reporter=reporter)
    if coordinator:
        rights = coordinator_permissions_of(host_id, coordinator, is_reporter=reporter)
    elif relay:
        rights = relay_permissions_of(host_id)
    elif link:
        rights = LINK_PERMISSIONS
    virtual_host = _vhost_of(config.coordinator if coordinator else config.broker_section, vhost)
    if lavinmq:
        software = LAVINMQ
    elif coordinator or link:
        software = BrokerSoftware()
    else:
        software = fleet_broker_software()
    if software.is_lavinmq:
        rights = for_lavinmq(rights)
    lines = permission_commands(software.control_program, virtual_host, login, rights)
    view = PermissionsView(
        host_id, login, virtual_host, rights.configure, rights.write, rights.read, rights.topic_write, lines
    )
    return _print_lines(view, lines, as_json=as_json)


def _shared_resources(*, coordinator: bool, relay: bool) -> _Shared:
    queues, bindings = shared_queues()
    if relay:
        dead, binding = dead_letter_queue()
        dead = msgspec.structs.replace(dead, shared=True)
        return _Shared((*EXCHANGES, RELAY_EXCHANGE), (*queues, dead), (*bindings, binding))
    return _Shared(COORDINATOR_EXCHANGES if coordinator else EXCHANGES, queues, bindings)


def _build_plan(host: HostId, coord_id: str, shared: _Shared, queue_type: QueueType) -> PlanView:
    """Build the plan for the fleet's virtual host, or for the coordinator's if `coord_id` is given."""
    if coord_id:
        mailbox = LeadQueue(Gid(""), coord_id=coord_id)
        own = [inbox_queue(host, mailbox), control_queue(host)]
    else:
        every_inbox = InboxQueue(Gid("<gid>"), groups=("<group>",), broadcast=True)
        own = [inbox_queue(host, every_inbox), control_queue(host), roster_queue(host, "<nonce>")]
        fleet_files, their_bindings = fleet_file_queues(host, "<nonce>")
        own += [(queue, tuple(one for one in their_bindings if one.queue == queue.name)) for queue in fleet_files]
    queues = [*(queue for queue, _ in own), *shared.queues]
    bindings = [*(binding for _, bound in own for binding in bound), *shared.bindings]
    return PlanView(
        host,
        [ExchangeView(exchange.name, exchange.type, exchange.durable) for exchange in shared.exchanges],
        [_queue_view(queue.of_type(queue_type), bindings) for queue in queues],
    )


def _queue_view(queue: Queue, bindings: list[Binding]) -> QueueView:
    bound = [[binding.exchange, binding.routing_key] for binding in bindings if binding.queue == queue.name]
    return QueueView(queue.name, queue.shared, queue.durable, queue.exclusive, dict(queue.arguments), bound)


def _print_plan(view: PlanView) -> None:
    print_table(
        ("EXCHANGE", "TYPE", "DURABLE"), ((e.name, e.type, "yes" if e.durable else "no") for e in view.exchanges)
    )
    for queue in view.queues:
        labels = ["shared" if queue.shared else f"created by {view.host}", "durable" if queue.durable else "transient"]
        if queue.exclusive:
            labels.append("exclusive")
        echo(f"\n{queue.name}  ({', '.join(labels)})", indent="  ")
        for exchange, key in queue.bindings:
            echo(f"  bound to {exchange}: {key or '(any key)'}", indent="    ")
        for name, value in queue.arguments.items():
            echo(f"  {name} = {value}", indent="    ")


def _policy_commands(program: str, vhost: str) -> list[str]:
    """Return a `set_policy` command with the current limits for each kind of queue.

    If both a policy and a queue argument set a limit, the broker applies the smaller one.
    """
    shared, _ = shared_queues()
    control, _ = control_queue(HostId("host"))
    lines = []
    for (name, pattern), queue in zip(_POLICIES, (control, shared[0]), strict=True):
        limits = {key.removeprefix("x-"): queue.arguments[key] for key in _LIMIT_ARGUMENTS}
        arguments = ["set_policy", "-p", vhost, "--apply-to", "queues", name, pattern, json.dumps(limits)]
        lines.append(shlex.join([program, *arguments]))
    return lines


def _local_inboxes(host: HostId) -> list[Queue] | None:
    """Ask the daemon for the inbox queues of this host's agents and attachments. Return None if it is not running."""
    from fleettrio.core.model.envelopes import gateway_of
    from fleettrio.schema import Empty, Fleet

    client = try_connect()
    if client is None:
        return None
    with client:
        fleet: Fleet = client.call("list", Empty())
    gids = [
        *(Gid(agent.gid) for agent in fleet.agents if agent.host == host),
        gateway_of(FleetId(fleet.fleet_id), host),
    ]
    return [inbox_queue(host, InboxQueue(gid))[0] for gid in gids]


def _declare_shared(settings: BrokerSettings, shared: _Shared) -> None:
    """Declare the exchanges and queues that all hosts share. Raise `FleetTrioError` if one cannot be used."""
    from fleettrio.daemon.broker.amqp import open_adapter, open_topology_channel

    problems: list[FleetTrioError] = []

    async def declare() -> None:
        async with open_adapter(), open_topology_channel(settings) as setup:
            if hidden := await setup.declare(shared.exchanges, shared.queues, shared.bindings):
                raise FleetTrioError(f"this user may not check or create {', '.join(hidden)}", hint=_ADMIN_HINT)
            for queue in shared.queues:  # declaring leaves an existing queue as it is, even if it is not replicated
                seen = await setup.inspect(queue)
                if seen.state == "unavailable" or (seen.state == "differs" and settings.queue_type == "quorum"):
                    fix = _fix(queue, seen.state, setup.software)
                    problems.append(FleetTrioError(f"queue {queue.name}: {seen.detail}", hint=fix))

    _run(declare)
    if problems:
        raise problems[0]


def _check_resources(settings: BrokerSettings, host: HostId, inboxes: list[Queue]) -> list[ResourceView]:
    """Compare the shared resources and the queues of `host` with the plan. May raise `BrokerUnavailable`."""
    from fleettrio.daemon.broker.amqp import open_adapter, open_topology_channel

    shared, _ = shared_queues()
    control, _ = control_queue(host)
    resources: list[Exchange | Queue] = [*EXCHANGES, *shared, control, *inboxes]
    found: list[ResourceView] = []

    async def inspect() -> None:
        async with open_adapter(), open_topology_channel(settings) as setup:
            for resource in resources:
                seen = await setup.inspect(resource)
                kind = "exchange" if isinstance(resource, Exchange) else "queue"
                fix = _fix(resource, seen.state, setup.software)
                found.append(ResourceView(kind, resource.name, str(seen.state), seen.detail, fix))

    _run(inspect)
    return found


def _fix(resource: Exchange | Queue, state: str, software: BrokerSoftware) -> str:
    is_shared = isinstance(resource, Exchange) or resource.shared
    match state:
        case "missing" if is_shared:
            return "create it as an administrator: fleettrio broker plan --apply --user NAME"
        case "missing":
            return "the daemon creates it when it connects: fleettrio up"
        case "differs" if isinstance(resource, Exchange):
            return "exchanges cannot be modified: use another virtual host, or stop all daemons and delete it"
        case "differs":
            return (
                "check the queue_type setting, or drain the queue, stop its consumers and run "
                f"`{software.control_program} delete_queue {resource.name} -p VHOST` to have it recreated"
            )
        case "unavailable":
            return NODE_DOWN_FIX
        case "cannot tell":
            return "check as an administrator: fleettrio broker check --user NAME"
        case _:
            return ""


def _print_results(results: list[ResourceView], note: str) -> None:
    """Print each resource's state and fix, followed by a summary and `note`."""
    for result in results:
        echo(
            f"{result.state:<11}  {result.what} {result.name}" + (f": {result.detail}" if result.detail else ""),
            indent=" " * 13,
        )
        if result.fix and result.state != "cannot tell":
            echo(f"{'':<11}  → {result.fix}", indent=" " * 15)
    hidden = sum(result.state == "cannot tell" for result in results)
    wrong = sum(result.state in _PROBLEMS for result in results)
    echo(
        f"{wrong} of {len(results)} resources do not match the plan" if wrong else "no differences from the plan found"
    )
    if hidden:
        echo(f"{hidden} could not be checked with this login: fleettrio broker check --user NAME", indent="  ")
    if note:
        echo(note, indent="  ")


def _run(function: Callable[[], Awaitable[None]]) -> None:
    """Run `function` under Trio, and raise its error without a group. A failed connection is `BrokerUnavailable`."""
    import trio

    from fleettrio.daemon.broker.port import ConsumerLocked

    try:
        trio.run(function)
    except* (FleetTrioError, ConsumerLocked) as group:
        match error := first_of(group):
            case ConsumerLocked():
                raise FleetTrioError(str(error), hint=_ADMIN_HINT) from error
            case SessionLost():
                raise BrokerUnavailable(str(error), hint=error.hint) from error
        raise error from error.__cause__


def _host(config: Config, requested: str | None) -> HostId:
    check_name(requested, "host id")
    key = read_host_key(config.paths)
    return HostId(requested or (key.host if key else config.host_id))


def _print_lines(view: msgspec.Struct, lines: list[str], *, as_json: bool) -> int:
    """Print shell commands without wrapping, so that they can be pasted."""
    if as_json:
        print_json(view)
    else:
        print("\n".join(lines))
    return 0


def _vhost_of(section: BrokerSection, requested: str) -> str:
    if requested:
        return requested
    if not section.uris:
        raise click.UsageError("--vhost is required because this broker is not configured")
    uri = parse_uri(section.uris[0])
    if uri.is_ambiguous:  # the virtual host may be part of a password
        raise click.UsageError(f"--vhost is required because in the broker's URI, {AMBIGUITY}")
    return uri.vhost


def _settings(
    config: Config, user: str | None, password_file: str | None, settings: BrokerSettings | None
) -> BrokerSettings:
    """Return the connection settings, logging in as `user` if given. Raise `ConfigError` if there is no broker."""
    if settings is None:
        hint = f"edit [broker] in {config.paths.config_file}"
        raise ConfigError(["no broker is configured"], hint=hint)
    if user is None:
        if password_file:
            raise click.UsageError("--password-file requires --user")
        return settings
    if password_file:
        return msgspec.structs.replace(settings, user=user, password_file=os.path.abspath(password_file))
    if not sys.stdin.isatty():
        raise click.UsageError("cannot prompt for a password without a terminal; use --password-file")
    password = click.prompt(f"Password for {user}", hide_input=True, err=True)
    uris = tuple(_with_login(uri, user, password) for uri in settings.uris)
    return msgspec.structs.replace(settings, uris=uris, user="", password_file="")


def _with_login(uri: str, user: str, password: str) -> str:
    parts = urlsplit(standard_uri(uri))
    login = f"{quote(user, safe='')}:{quote(password, safe='')}"
    return parts._replace(netloc=f"{login}@{parts.netloc.rpartition('@')[2]}").geturl()
