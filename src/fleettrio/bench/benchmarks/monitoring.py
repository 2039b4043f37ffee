"""Scrape time and the dashboard's first view on a large host, the cost of metrics, `peek` and the overview.

The host has 1,000 agents and 100,000 messages of 1 KiB, of which 30,000 stay queued. It is connected to a broker and
gets no further traffic. A scrape is `GET /metrics` on a new connection, until the whole response is read. One view is
loaded while the daemon still builds its search index; the goal applies to the views after that.
"""

import time
from collections.abc import Iterator

from fleettrio.bench.benchmarks.first_view import time_first_views
from fleettrio.bench.benchmarks.history import wait_for_index
from fleettrio.bench.benchmarks.many_agents import are_open
from fleettrio.bench.benchmarks.metrics_cost import measure_metrics_cost
from fleettrio.bench.benchmarks.overview_time import measure_overview
from fleettrio.bench.benchmarks.peek_time import measure_peek
from fleettrio.bench.context import Context
from fleettrio.bench.processes import MeasurementFailed
from fleettrio.bench.results import Row, at_most, failed_row, row
from fleettrio.bench.samples import Samples
from fleettrio.bench.scraper import Scraper
from fleettrio.client.connection import Client
from fleettrio.schema import Attach, Confirm, Pull, Reply, Send, SendMany
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import Host
from fleettrio.testing.waiting import wait_until

_SCRAPES = 30
_PEERS = 10
"""The number of agents that each agent writes to."""
_REPLY_SHARE, _READ_SHARE = 0.1, 0.7
_PAGE = 200
_BODY_BYTES = 1_024
_TIMEOUT_S = 120.0


def measure(context: Context) -> Iterator[Row]:
    yield from measure_large_host(context)
    yield from measure_metrics_cost(context)
    yield measure_peek(context)
    yield measure_overview(context)


def measure_large_host(context: Context, agents: int = 1_000, messages: int = 100_000) -> Iterator[Row]:
    """Fill a host through its socket, then time scrapes and page loads. `messages` is a multiple of `agents`."""
    size = f"{agents} agents, {messages} messages"
    with Scraper() as scraper, Fleet(context.broker(), "alpha", fleet_id="bench", more="", env=scraper.env) as fleet:
        host = fleet["alpha"]
        _fill(context, host, agents, messages // agents)
        yield from _scrape_rows(context, scraper, size, messages)
        yield from _view_rows(context, host, size)


def _scrape_rows(context: Context, scraper: Scraper, size: str, messages: int) -> Iterator[Row]:
    context.progress.step("scraping")
    scrapes = tuple(_time_scrape(scraper) for _ in range(_SCRAPES))
    if (stored := scraper.total("fleettrio_received_messages_total")) != messages:
        raise MeasurementFailed(f"the host stored {stored:.0f} of {messages} messages")
    notes = [f"{scraper.total('fleettrio_inbox_messages'):.0f} messages are queued"]
    for suffix, which, values in (
        ("", "median", scrapes),
        (".first", "first", scrapes[:1]),
        (".worst", f"slowest of {_SCRAPES}", (max(scrapes),)),
    ):
        title = f"HTTP scrape, {size}: {which}"
        yield row(f"monitoring.scrape{suffix}", title, "ms", Samples(values), goal=at_most(100), notes=notes)


def _view_rows(context: Context, host: Host, size: str) -> Iterator[Row]:
    context.progress.step("loading the dashboard")
    title, goal = f"dashboard's first view, {size}", at_most(1_000)
    try:
        while_indexing = time_first_views(host, 1)
        wait_for_index(host)
        views = time_first_views(host, context.rounds)
    except MeasurementFailed as error:
        yield failed_row("monitoring.view", f"{title}: median", "ms", str(error), goal=goal)
        yield failed_row("monitoring.view.first", f"{title}: first", "ms", str(error), goal=goal)
    else:
        yield row("monitoring.view", f"{title}: median", "ms", Samples(views), goal=goal)
        yield row("monitoring.view.first", f"{title}: first", "ms", Samples(views[:1]), goal=goal)
        yield row("monitoring.view.busy", f"{title}: straight after the fill", "ms", Samples(while_indexing))


def _time_scrape(scraper: Scraper) -> float:
    began = time.perf_counter()
    scraper.scrape()
    return 1e3 * (time.perf_counter() - began)


def _fill(context: Context, host: Host, agents: int, per_agent: int) -> None:
    """Attach the agents, and have each start conversations, then read most of its messages and reply to some."""
    context.progress.step("attaching agents")
    with host.client() as client:
        tokens = [client.call("attach", Attach(name=f"a{number}", takes="pull")).token for number in range(agents)]
    wait_until("the inboxes are open", lambda: are_open(host, agents), _TIMEOUT_S)
    replies = int(per_agent * _REPLY_SHARE)
    offsets = [1 + index % min(_PEERS, agents - 1) for index in range(per_agent - replies)]
    for step in ("sending", "reading and replying"):
        for number, token in enumerate(tokens):
            if number % 100 == 0:
                context.progress.step(step, number, agents)
            with host.client(token) as client:
                if step == "sending":
                    _send(client, [f"a{(number + offset) % agents}" for offset in offsets])
                else:
                    _read(client, int(per_agent * _READ_SHARE), replies)


def _body(label: object) -> bytes:
    """Return a distinct body for each label, because a repeated body counts as a loop."""
    return f"{label}: {'please review this change. ' * _BODY_BYTES}"[:_BODY_BYTES].encode()


def _send(client: Client, recipients: list[str]) -> None:
    sends = [Send(to=[name], body=_body(index)) for index, name in enumerate(recipients)]
    for first in range(0, len(sends), _PAGE):
        client.call("send_many", SendMany(sends[first : first + _PAGE]))


def _read(client: Client, count: int, replies: int) -> None:
    read: list[str] = []
    while len(read) < count:
        # Wait, because rate limits may delay some of the messages.
        pulled = client.call("pull", Pull(limit=min(_PAGE, count - len(read)), wait_s=50.0))
        if not pulled.messages:
            raise MeasurementFailed(f"an agent received only {len(read)} of {count} messages")
        client.call("confirm", Confirm(pulled.cursor))
        read += [message.msg_id for message in pulled.messages]
    for msg_id in read[:replies]:
        client.call("reply", Reply(re=msg_id, body=_body(msg_id)))
