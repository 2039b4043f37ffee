"""The data that an event stream follows. Each topic polls the daemon and returns named values."""

import contextlib
import dataclasses
import itertools
from collections.abc import Callable, Mapping

import msgspec

from fleettrio.client.connection import CallFailed, Client
from fleettrio.dashboard.agents import read_history, read_peek
from fleettrio.dashboard.conversations import filters_of, read_overview, search
from fleettrio.dashboard.runs import read_run, read_runs
from fleettrio.errors import FAILED
from fleettrio.schema import Empty, Inbox, Status, Trace
from fleettrio.schema.activity import ShowActivity
from fleettrio.schema.attention import ShowAttention
from fleettrio.schema.dead_letters import ListLetters
from fleettrio.schema.regions import Regions, ShowRegions

Values = dict[str, object]

MAX_DEAD_LETTERS = 200
MAX_RELAYS = 32


@dataclasses.dataclass(frozen=True, slots=True)
class Topic:
    """A query that is repeated every `interval_s` seconds. A failure becomes the value `<name>_error`."""

    name: str
    read: Callable[[Client], Values]
    interval_s: float
    timeout_s: float = 10.0
    preview: Callable[[Client], Values] | None = None
    """A quicker, partial query whose result is sent first."""
    is_deferred: bool = False
    """Whether it starts only after the first topic's first result, which it would otherwise delay."""


def topics_of(query: Mapping[str, str]) -> list[Topic]:
    """Return the topics that a page needs. Those that cost broker traffic are followed only while they are shown."""
    view, trace_id, agent, words = (query.get(name, "") for name in ("view", "trace", "agent", "words"))
    attention = Topic("attention", _read_attention, 1.0)
    if view == "hidden":
        return [dataclasses.replace(attention, interval_s=5.0)]
    reads, lists_letters = itertools.count(), view == "dead-letters"
    read_letters = _list_dead_letters if lists_letters else _DeadLetterCount()
    topics = [
        Topic("fleet", lambda client: _read_fleet(client, filters_of(query), is_first=next(reads) == 0), 1.0),
        attention,
        Topic("dead_letters", read_letters, 5.0, 30.0, is_deferred=not lists_letters),
    ]
    if view in ("fleet", "conversations"):
        topics.append(Topic("places", _read_places, 2.0))
        topics.append(Topic("activity", _read_activity, 2.0, 30.0, is_deferred=True))
        if words and not trace_id:
            topics.append(Topic("search", lambda client: search(client, words, filters_of(query)), 3.0, 60.0))
    if agent:
        topics.append(Topic("peek", lambda client: read_peek(client, agent), 1.0, 15.0))
        topics.append(Topic("agent_history", lambda client: read_history(client, agent), 2.0))
    if view == "runs":
        topics.append(Topic("runs", read_runs, 3.0, 60.0))
    if view == "run":
        topics.append(Topic("run", lambda client: read_run(client, query.get("run", "")), 3.0, 60.0))
    if view == "regions":
        topics.append(Topic("regions", _read_regions, 10.0, 60.0))  # relays store a record of every call
    if trace_id:
        everywhere, here = _trace_reader(trace_id, local=False), _trace_reader(trace_id, local=True)
        topics.append(Topic("conversation", everywhere, 2.0, preview=here))
    return topics


def _read_fleet(client: Client, filters: Mapping[str, object], *, is_first: bool) -> Values:
    """Split the fleet's state into several values, so that a large part that has not changed is not sent again."""
    status: Status = client.call("status", Empty())
    return {
        "daemon": {key: getattr(status, key) for key in ("host", "fleet_id", "broker", "broker_detail")},
        "checks": status.checks,
        "hosts": status.fleet.hosts,
        "agents": status.fleet.agents,
        "unread": client.call("inbox", Inbox()),
        **read_overview(client, filters, is_first=is_first),
    }


def _read_attention(client: Client) -> Values:
    attention = client.call("attention", ShowAttention())
    return {"attention": attention.items, "unfinished_runs": attention.runs}


def _read_places(client: Client) -> Values:
    return {"places": client.call("places", Empty())}


def _read_activity(client: Client) -> Values:
    return msgspec.structs.asdict(client.call("activity", ShowActivity()))


def _list_dead_letters(client: Client) -> Values:
    return {"dead_letters": client.call("dlq_list", ListLetters(MAX_DEAD_LETTERS))}


class _DeadLetterCount:
    """Counts the dead letters, unless this host may not read them: its operator could do nothing about the number.

    A broker may allow counting but not reading, so the first dead letter is fetched once to find out.
    """

    def __init__(self) -> None:
        self._is_readable: bool | None = None

    def __call__(self, client: Client) -> Values:
        if self._is_readable is None:
            self._is_readable = _may_read_dead_letters(client)
        if self._is_readable and (totals := client.call("dlq_list", ListLetters(0))).counted:
            return {"dead_letters": totals}
        verb, reason = ("count", "not-counted") if self._is_readable else ("read", "not-allowed")
        text, hint = f"the broker does not let this host {verb} dead letters", "see `fleettrio dlq list`"
        raise CallFailed(text, hint=hint, reason=reason, exit_code=FAILED)


def _may_read_dead_letters(client: Client) -> bool:
    try:
        client.call("dlq_list", ListLetters(1))
    except CallFailed as error:
        if error.reason != "not-allowed":
            raise
        return False
    return True


def _trace_reader(trace_id: str, *, local: bool) -> Callable[[Client], Values]:
    return lambda client: {"conversation": client.call("trace", Trace(trace_id, local))}


def _read_regions(client: Client) -> Values:
    """Ask this region's relay, and then each reachable one, because a relay reports only its own links."""
    home: Regions = client.call("regions", ShowRegions())
    relays = [home]
    for region in home.regions[:MAX_RELAYS]:
        if region.path and region.relay not in ("", home.relay):
            with contextlib.suppress(CallFailed):
                relays.append(client.call("regions", ShowRegions(region.relay)))
    return {"regions": relays}
