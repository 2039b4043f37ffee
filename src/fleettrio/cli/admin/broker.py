"""`fleettrio broker`: what must be on the broker, whether it is, and what each host's login may do there.

Everything goes through the broker's AMQP port: no management interface is needed. What is needed, and which rights, is
data in `core.model.topology` and `core.model.topology`.

What the fleet needs on its broker: exchanges, queues, bindings and limits as facts, and for reading.

What is on the broker: made by an administrator's login, and compared with the plan by anybody's.

Everything goes through the broker's AMQP port. What a login may not see is said to be so, and is not taken for wrong.
"""

from __future__ import annotations

import json
import os
import shlex
import sys
from collections.abc import Awaitable, Callable, Sequence
from typing import TYPE_CHECKING
from urllib.parse import quote, unquote, urlsplit

import click
import msgspec

from fleettrio.cli.common.connect import try_connect
from fleettrio.cli.common.group import Group
from fleettrio.cli.common.output import print_json, print_table, say
from fleettrio.config.broker import BrokerSection
from fleettrio.config.settings import Config, load_config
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
    inbox_queue,
    permissions_of,
    rabbitmqctl_lines,
    roster_queue,
    shared_queues,
)
from fleettrio.errors import FAILED, BrokerUnavailable, ConfigError, SessionLost, first_of
from fleettrio.identity.keys import read_host_key
from fleettrio.ids import Gid, HostId
from fleettrio.wire.gids import NAME_RULE, is_name

if TYPE_CHECKING:
    from fleettrio.config.broker import BrokerSettings

__all__ = (
    "CheckView",
    "ExchangeView",
    "LookView",
    "PlanView",
    "PolicyView",
    "QueueView",
    "broker",
    "compare",
    "make_shared",
    "own_inboxes",
    "plan_of",
    "policy_lines",
    "print_looks",
    "print_plan",
)

_LOWERED = ("x-max-length", "x-max-length-bytes", "x-message-ttl")
_POLICIES = (("fleettrio-queues", r"^(agent|control)\."), ("fleettrio-dead-letters", r"^fleet\.dlq"))


class LookView(msgspec.Struct):
    what: str
    name: str
    state: str
    """`ok`, `missing`, `differs`, `cannot tell`."""
    detail: str
    fix: str


class CheckView(msgspec.Struct):
    host: str
    looks: list[LookView]
    note: str


def own_inboxes(host: HostId) -> list[Queue] | None:
    """The inboxes of this host's agents, as its daemon knows them; None when none runs."""
    from fleettrio.schema import Empty, Fleet

    client = try_connect()
    if client is None:
        return None
    with client:
        fleet: Fleet = client.call("list", Empty())
    return [inbox_queue(host, InboxQueue(Gid(agent.gid)))[0] for agent in fleet.agents if agent.host == host]


def make_shared(settings: BrokerSettings, exchanges: Sequence[Exchange]) -> None:
    """Make what the fleet shares. Raises `BrokerUnavailable`."""
    from fleettrio.broker.amqp import open_adapter, open_setup

    async def declare() -> None:
        queues, bindings = shared_queues()
        async with open_adapter(), open_setup(settings) as setup:
            await setup.declare(exchanges, queues, bindings)

    _run(declare)


def compare(settings: BrokerSettings, host: HostId, inboxes: list[Queue]) -> list[LookView]:
    """What is there against the plan: what is shared, and what is `host`'s. Raises `BrokerUnavailable`."""
    from fleettrio.broker.amqp import open_adapter, open_setup

    shared, _ = shared_queues()
    control, _ = control_queue(host)
    things: list[Exchange | Queue] = [*EXCHANGES, *shared, control, *inboxes]
    found: list[LookView] = []

    async def look() -> None:
        async with open_adapter(), open_setup(settings) as setup:
            for thing in things:
                seen = await setup.look(thing)
                what = "exchange" if isinstance(thing, Exchange) else "queue"
                found.append(LookView(what, thing.name, str(seen.fit), seen.detail, _fix(thing, str(seen.fit))))

    _run(look)
    return found


def _fix(thing: Exchange | Queue, state: str) -> str:
    is_shared = isinstance(thing, Exchange) or thing.shared
    match state:
        case "missing" if is_shared:
            return "an administrator makes it: fleettrio broker plan --apply --user NAME"
        case "missing":
            return "its daemon makes it when it connects: fleettrio up"
        case "differs" if isinstance(thing, Exchange):
            return "it cannot be changed: use another virtual host, or delete it while every daemon is stopped"
        case "differs":
            return f"drain it, stop what uses it, then: rabbitmqctl delete_queue {thing.name}; it is made anew"
        case "cannot tell":
            return "fleettrio broker check --user NAME, with an administrator's login"
        case _:
            return ""


def print_looks(looks: list[LookView], note: str) -> None:
    """What is not as planned, with what mends it; then how many. `note` comes last."""
    for look in looks:
        say(f"{look.state:<11}  {look.what} {look.name}" + (f": {look.detail}" if look.detail else ""), indent=" " * 13)
        if look.fix and look.state != "cannot tell":
            say(f"{'':<11}  → {look.fix}", indent=" " * 15)
    hidden = sum(look.state == "cannot tell" for look in looks)
    wrong = sum(look.state in ("missing", "differs") for look in looks)
    say(f"{wrong} of {len(looks)} are not as planned" if wrong else "nothing found that is not as planned")
    if hidden:
        say(f"{hidden} could not be compared with this login: fleettrio broker check --user NAME", indent="  ")
    if note:
        say(note, indent="  ")


def _run(function: Callable[[], Awaitable[None]]) -> None:
    """Run it to its end. Raises `BrokerUnavailable` when the broker cannot be reached or asked."""
    import trio

    lost: BaseException | None = None
    try:
        trio.run(function)
    except* SessionLost as group:
        lost = first_of(group)
    if lost is not None:  # raised up there, early releases of Python 3.11 would put it into a group again
        raise BrokerUnavailable(str(lost), hint=getattr(lost, "hint", "")) from lost


class ExchangeView(msgspec.Struct):
    name: str
    type: str
    durable: bool


class QueueView(msgspec.Struct):
    """A queue with its bindings; `<gid>`, `<group>` and `<nonce>` stand for what differs."""

    name: str
    shared: bool
    """One for the fleet, made once; else a host makes its own."""
    durable: bool
    exclusive: bool
    arguments: dict[str, str | int]
    bindings: list[list[str]]
    """Exchange and routing key."""


class PlanView(msgspec.Struct):
    host: str
    exchanges: list[ExchangeView]
    queues: list[QueueView]


class PolicyView(msgspec.Struct):
    lines: list[str]


def plan_of(host: HostId, coord_id: str = "") -> PlanView:
    """For the fleet's virtual host; with `coord_id`, for the coordinator's."""
    shared, shared_bindings = shared_queues()
    if coord_id:
        mailbox = LeadQueue(Gid(""), coord_id=coord_id)
        exchanges, own = COORDINATOR_EXCHANGES, [inbox_queue(host, mailbox), control_queue(host)]
    else:
        every_inbox = InboxQueue(Gid("<gid>"), groups=("<group>",), broadcast=True)
        exchanges = EXCHANGES
        own = [inbox_queue(host, every_inbox), control_queue(host), roster_queue(host, "<nonce>")]
    queues = [*(queue for queue, _ in own), *shared]
    bindings = [*(binding for _, bound in own for binding in bound), *shared_bindings]
    return PlanView(
        host,
        [ExchangeView(exchange.name, exchange.type, exchange.durable) for exchange in exchanges],
        [_queue_view(queue, bindings) for queue in queues],
    )


def _queue_view(queue: Queue, bindings: list[Binding]) -> QueueView:
    bound = [[binding.exchange, binding.routing_key] for binding in bindings if binding.queue == queue.name]
    return QueueView(queue.name, queue.shared, queue.durable, queue.exclusive, dict(queue.arguments), bound)


def print_plan(view: PlanView) -> None:
    print_table(
        ("EXCHANGE", "TYPE", "DURABLE"), ((e.name, e.type, "yes" if e.durable else "no") for e in view.exchanges)
    )
    for queue in view.queues:
        marks = ["the fleet's" if queue.shared else f"made by {view.host}", "durable" if queue.durable else "transient"]
        marks += ["exclusive"] * queue.exclusive
        say(f"\n{queue.name}  ({', '.join(marks)})", indent="  ")
        for exchange, key in queue.bindings:
            say(f"  bound to {exchange}: {key or '(every key)'}", indent="    ")
        for name, value in queue.arguments.items():
            say(f"  {name} = {value}", indent="    ")


def policy_lines(vhost: str) -> list[str]:
    """One line for each kind of queue, with the limits that hold now: of a policy and an argument the smaller wins."""
    shared, _ = shared_queues()
    control, _ = control_queue(HostId("host"))
    lines = []
    for (name, pattern), queue in zip(_POLICIES, (control, shared[0]), strict=True):
        limits = {key.removeprefix("x-"): queue.arguments[key] for key in _LOWERED}
        words = ["set_policy", "-p", vhost, "--apply-to", "queues", name, pattern, json.dumps(limits)]
        lines.append(shlex.join(["rabbitmqctl", *words]))
    return lines


class RightsView(msgspec.Struct):
    host: str
    user: str
    vhost: str
    configure: str
    write: str
    read: str
    topic_write: str
    lines: list[str]


_HOST = click.option("--host", "host_id", metavar="HOST", help="Another host's queues than this one's.")
_USER = click.option("--user", metavar="NAME", help="Log in as this user, an administrator's for instance.")
_PASSWORD = click.option("--password-file", metavar="FILE", help="Where that user's password is; else it is asked for.")
_JSON = click.option("--json", "as_json", is_flag=True, help="Print the facts as JSON.")


@click.group(cls=Group, epilog="\b\nExample:\n  fleettrio broker check")
def broker() -> None:
    """What must be on the broker, whether it is, and who may do what there."""


@broker.command(
    epilog="\b\nExamples:\n  fleettrio broker plan\n  fleettrio broker plan --policy\n"
    "  fleettrio broker plan --apply --user admin\n"
    "  fleettrio broker plan --coordinator --apply --user admin"
)
@_HOST
@click.option("--policy", is_flag=True, help="The lines that lower limits by policy: put smaller numbers in.")
@click.option("--coordinator", is_flag=True, help="What leads need in the coordinator's virtual host instead.")
@click.option("--apply", "is_applied", is_flag=True, help="Make what the fleet shares, once, as an administrator.")
@_USER
@_PASSWORD
@_JSON
def plan(
    host_id: str | None,
    policy: bool,
    coordinator: bool,
    is_applied: bool,
    user: str | None,
    password_file: str | None,
    as_json: bool,
) -> int:
    """The exchanges, queues and bindings that the fleet needs, with every argument.

    Without --apply nothing is made, and no broker is asked.
    """
    if policy and (is_applied or coordinator):
        raise click.UsageError("--policy goes with neither --apply nor --coordinator")
    config = load_config(os.environ)
    coord_id = config.coordinator.coord_id if coordinator else ""
    if coordinator and not coord_id:
        raise ConfigError(["this host has no [coordinator] in its configuration"])
    if policy:
        lines = policy_lines(_vhost_of(config.broker_section, ""))
        return _print_lines(PolicyView(lines), lines, as_json=as_json)
    if is_applied:
        broker = config.coordinator_broker() if coordinator else config.broker()
        make_shared(_settings(config, user, password_file, broker), COORDINATOR_EXCHANGES if coordinator else EXCHANGES)
    elif user or password_file:
        raise click.UsageError("--user and --password-file go with --apply")
    view = plan_of(_host(config, host_id), coord_id)
    if as_json:
        print_json(view)
    elif is_applied:
        say("what the fleet shares is there; each host makes its own queues when it connects")
    else:
        print_plan(view)
    return 0


@broker.command(epilog="\b\nExamples:\n  fleettrio broker check\n  fleettrio broker check --user admin")
@_USER
@_PASSWORD
@_JSON
def check(user: str | None, password_file: str | None, as_json: bool) -> int:
    """Compare what is on the broker with the plan; nothing is changed. Exit code 3 when something is wrong.

    A host's own login can compare its own queues; what the fleet shares is compared by a login that may configure it.
    Bindings cannot be seen through the broker's AMQP port.
    """
    config = load_config(os.environ)
    host = _host(config, None)
    inboxes = own_inboxes(host)
    looks = compare(_settings(config, user, password_file, config.broker()), host, inboxes or [])
    note = "" if inboxes is not None else "no daemon runs here, so its agents' inboxes were not looked at"
    if as_json:
        print_json(CheckView(host, looks, note))
    else:
        print_looks(looks, note)
    return FAILED if any(look.state in ("missing", "differs") for look in looks) else 0


@broker.command(
    epilog="\b\nExamples:\n  fleettrio broker permissions beta\n  fleettrio broker permissions hub --reporter\n"
    "  fleettrio broker permissions beta --coordinator lead-b --vhost leads\n"
    "  fleettrio broker permissions gamma --coordinator lead-c --reporter"
)
@click.argument("host_id", metavar="HOST")
@click.option("--reporter", is_flag=True, help="It reports dead letters, so it reads them too.")
@click.option("--coordinator", metavar="COORDID", help="In the coordinator's virtual host, for the lead of that name.")
@click.option("--user", metavar="NAME", help="Its login; default: the host's id.")
@click.option("--vhost", default="", help="The virtual host; default: that of this host's broker URI.")
@_JSON
def permissions(
    host_id: str, reporter: bool, coordinator: str | None, user: str | None, vhost: str, as_json: bool
) -> int:
    """The `rabbitmqctl` lines that give HOST's login its rights, and no others.

    The user is made first, by `rabbitmqctl add_user NAME`, which asks for the password.
    """
    if not is_name(host_id):
        raise click.UsageError(f"{host_id!r} is not a host id ({NAME_RULE})")
    if coordinator is not None and not is_name(coordinator):
        raise click.UsageError(f"--coordinator takes a coordId ({NAME_RULE})")
    config, login = load_config(os.environ), user or host_id
    rights = permissions_of(host_id, is_reporter=reporter)
    if coordinator:
        rights = coordinator_permissions_of(host_id, coordinator, is_reporter=reporter)
    place = _vhost_of(config.coordinator if coordinator else config.broker_section, vhost)
    lines = rabbitmqctl_lines(place, login, rights)
    view = RightsView(host_id, login, place, rights.configure, rights.write, rights.read, rights.topic_write, lines)
    return _print_lines(view, lines, as_json=as_json)


# --- the plan


def _host(config: Config, asked: str | None) -> HostId:
    if asked is not None and not is_name(asked):
        raise click.UsageError(f"{asked!r} is not a host id ({NAME_RULE})")
    key = read_host_key(config.paths)
    return HostId(asked or (key.host if key else config.host_id))


def _print_lines(view: msgspec.Struct, lines: list[str], *, as_json: bool) -> int:
    """Lines for a shell, whole: a wrapped one could not be pasted."""
    if as_json:
        print_json(view)
    else:
        print("\n".join(lines))
    return 0


# --- the broker


def _vhost_of(section: BrokerSection, asked: str) -> str:
    if asked:
        return asked
    if not section.uris:
        raise click.UsageError("this host has no such broker in its configuration: give --vhost")
    return unquote(urlsplit(section.uris[0]).path[1:]) or "/"


def _settings(
    config: Config, user: str | None, password_file: str | None, settings: BrokerSettings | None
) -> BrokerSettings:
    """How this host reaches that broker, as `user` when there is one. Raises `ConfigError` without a broker."""
    if settings is None:
        hint = f"edit [broker] in {config.paths.config_file}"
        raise ConfigError(["this host has no broker in its configuration"], hint=hint)
    if user is None:
        if password_file:
            raise click.UsageError("--password-file goes with --user")
        return settings
    if password_file:
        return msgspec.structs.replace(settings, user=user, password_file=os.path.abspath(password_file))
    if not sys.stdin.isatty():
        raise click.UsageError("nobody is here to ask for the password: give --password-file")
    password = click.prompt(f"password of {user}", hide_input=True, err=True)
    uris = tuple(_with_login(uri, user, password) for uri in settings.uris)
    return msgspec.structs.replace(settings, uris=uris, user="", password_file="")


def _with_login(uri: str, user: str, password: str) -> str:
    parts = urlsplit(uri)
    login = f"{quote(user, safe='')}:{quote(password, safe='')}"
    return parts._replace(netloc=f"{login}@{parts.netloc.rpartition('@')[2]}").geturl()
