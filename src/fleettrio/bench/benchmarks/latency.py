"""Latency of single messages: request and reply against the peers, an agent's requests, and each delivery path.

In a round trip, a request of 1 KiB reaches a stream or pull agent on another host, which calls `reply` at once with 1
KiB. That needs four sequential commits, so the row for plain SQLite is a lower bound. Terminal delivery would need one
more, and an automatic reply would also wait for the daemon to poll the agent's output.

Delivery paths are timed from the send until an idle fake agent reads the message, in a single round. `process` and
`hook` start processes, which dominates their time. `tmux` pastes, checks the screen and presses Enter, with Claude
Code's settings; `make real` prints the time for each real client. A p99 is the slowest of its 100 or 60 samples.

The ACP adapter's delay excludes its wait for trailing text after each turn, which delays the reply and the next queued
message. Its memory excludes the agent and the agent's MCP server.
"""

import contextlib
import functools
import itertools
import os
import pathlib
import sqlite3
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

from fleettrio.bench.benchmarks.hop import implementations
from fleettrio.bench.benchmarks.many_agents import rss_mib
from fleettrio.bench.context import Context
from fleettrio.bench.delivery_paths import PATHS, Agent, DeliveryPath, run_agent
from fleettrio.bench.host_pair import BODY, HostPair
from fleettrio.bench.peers import BASELINE, PEERS, Peer, PeerMissing, Peers
from fleettrio.bench.processes import MeasurementFailed
from fleettrio.bench.results import Row, at_most, failed_row, ratio_at_least, row, single_round
from fleettrio.bench.samples import Samples, alternate, interleaved, quantile
from fleettrio.client import blocking
from fleettrio.client.connection import Client
from fleettrio.errors import FleetTrioError
from fleettrio.schema import Attach, Confirm, Send, Show, Wait
from fleettrio.testing.agents.room import TmuxRoom
from fleettrio.testing.hosts import Host

CALLS = 100
_WARMUP = 10
_READS = 60
_ROWS = {
    BASELINE.name: "latency.baseline{}",
    "aio-pika": "G8{}",
    "raw socket": "G8{}.raw",
    "pika": "G8{}.pika",
    "aio-pika/uvloop": "G8{}.uvloop",
}
"""Peer name → row id, with a place for the percentile."""
_GOALS = {"stream": ratio_at_least(1 / 2.5), "pull": ratio_at_least(1 / 2.2)}
"""By the answering agent's delivery path: how much longer than the baseline's the median round trip may be."""
_TRIP = "request and reply round trip"
MEDIAN_ID, MEDIAN_TITLE = "latency.baseline", f"{_TRIP}, stream agent: median"
_DISK = "SQLite commits"
_COMMITS = 4
"""Number of sequential commits in a round trip. Each depends on the previous one, so they cannot be grouped."""


def measure(context: Context) -> Iterator[Row]:
    with contextlib.ExitStack() as stack:
        room = stack.enter_context(TmuxRoom())
        pairs = {
            implementation: stack.enter_context(HostPair(context, implementation, agents=0, env=room.env))
            for implementation in implementations()
        }
        yield from measure_round_trips(context, pairs, [PEERS[name] for name in _ROWS])
        yield measure_agent_requests(context, pairs[implementations()[0]])
        yield from _measure_paths(context, pairs[implementations()[0]], room)
        context.progress.step("the ACP adapter")
        yield from measure_adapter(pairs[implementations()[0]].beta, context.folder)


# --- round trips


def measure_round_trips(
    context: Context, pairs: Mapping[str, HostPair], with_peers: Sequence[Peer], rounds: int | None = None
) -> Iterator[Row]:
    """Time a 1 KiB request and its 1 KiB reply on each running pair of hosts, in alternation with the peers."""
    peers = Peers(context)
    with contextlib.ExitStack() as stack:
        cases: dict[str, Callable[[int], list[float]]] = {}
        for (implementation, pair), path in itertools.product(pairs.items(), _GOALS):
            answering = stack.enter_context(run_agent(pair.beta, PATHS[path], context.folder, answers=True))
            pair.wait_known(answering.address)
            client = stack.enter_context(pair.alpha.client())
            cases[f"{implementation}, {path}"] = functools.partial(round_trips, client, answering)
        for peer in with_peers:
            cases[peer.name] = functools.partial(peers.trips, peer)
        if PEERS["aio-pika"] in with_peers:
            cases[_DISK] = functools.partial(_commits, context.folder / "commits.db")
        trips, failures = _time_cases(context, cases, rounds or context.rounds)
    for pair in pairs.values():
        yield from _round_trip_rows(trips, failures, pair, "stream", with_peers)
        yield from _round_trip_rows(trips, failures, pair, "pull", [peer for peer in with_peers if peer is BASELINE])
    if _DISK in trips:
        theirs = None if "aio-pika" in failures else _ms(trips["aio-pika"], 0.5)
        title = f"{_COMMITS} sequential 1 KiB commits in plain SQLite: median"
        yield row("room.commits", title, "ms", _ms(trips[_DISK], 0.5), theirs, peer_name="aio-pika")


def measure_round_trip(context: Context, pair: HostPair, *, with_baseline: bool) -> Row:
    """Time only the median round trip to a stream agent."""
    ours, peer = "round trip", BASELINE.name if with_baseline else ""
    with (
        run_agent(pair.beta, PATHS["stream"], context.folder, answers=True) as answering,
        pair.alpha.client() as client,
    ):
        pair.wait_known(answering.address)
        cases: dict[str, Callable[[int], list[float]]] = {ours: functools.partial(round_trips, client, answering)}
        if with_baseline:
            cases[peer] = functools.partial(Peers(context).trips, BASELINE)
        trips, failures = _time_cases(context, cases, context.rounds)
    return _trip_row(MEDIAN_ID, MEDIAN_TITLE, 0.5, trips, failures, ours, peer, **pair.labels)


def _time_cases(
    context: Context, cases: Mapping[str, Callable[[int], list[float]]], rounds: int
) -> tuple[dict[str, list[list[float]]], dict[str, str]]:
    """Return each case's times per round, and the errors of the cases that failed while warming up."""
    trips, failures = dict[str, list[list[float]]](), dict[str, str]()
    for name, run in cases.items():
        context.progress.step(f"{name}: warming up")
        try:
            run(_WARMUP)
            trips[name] = []
        except (MeasurementFailed, PeerMissing) as error:
            failures[name] = str(error)
    for number, name, found in alternate({name: functools.partial(cases[name], CALLS) for name in trips}, rounds):
        trips[name].append(found)
        context.progress.step(f"{name}: {1e3 * quantile(found, 0.5):.2f} ms", number + 1, rounds)
    return trips, failures


def _round_trip_rows(
    trips: dict[str, list[list[float]]], failures: dict[str, str], pair: HostPair, path: str, peers: Sequence[Peer]
) -> Iterator[Row]:
    ours, labels, variant = f"{pair.implementation}, {path}", pair.labels, "" if path == "stream" else f".{path}"
    for suffix, label, share in (("", "median", 0.5), (".p99", "p99", 0.99)):
        for peer in peers:
            row_id, title = _ROWS[peer.name].format(variant + suffix), f"{_TRIP}, {path} agent: {label}"
            goal = _GOALS[path] if peer is BASELINE and pair.implementation == "compiled" and not suffix else None
            yield _trip_row(row_id, title, share, trips, failures, ours, peer.name, goal=goal, **labels)


def _trip_row(
    row_id: str,
    title: str,
    share: float,
    trips: dict[str, list[list[float]]],
    failures: dict[str, str],
    ours: str,
    peer: str,
    **labels: Any,
) -> Row:
    """Compare the quantile `share` of the cases `ours` and `peer`, which may have failed or not have run."""
    if ours in failures:
        return failed_row(row_id, title, "ms", failures[ours], peer_name=peer, **labels)
    theirs = _ms(trips[peer], share) if peer in trips else None
    notes = [failures[peer]] if peer in failures else []
    return row(row_id, title, "ms", _ms(trips[ours], share), theirs, peer_name=peer, notes=notes, **labels)


def _ms(rounds: list[list[float]], share: float) -> Samples:
    return Samples(tuple(1e3 * quantile(found, share) for found in rounds))


def round_trips(client: Client, agent: Agent, count: int) -> list[float]:
    """Time `count` round trips in seconds, checking that each request is injected and answered exactly once."""
    body, seconds, sent = os.urandom(BODY), list[float](), list[str]()
    for _ in range(count):
        began = time.perf_counter()
        (message,) = client.call("send", Send(to=[agent.address], body=body, wants_reply=True)).messages
        result = client.call("wait", Wait(ids=[message.msg_id]))
        seconds.append(time.perf_counter() - began)
        if not result.done or [answer.re for answer in result.answers] != [message.msg_id]:
            raise MeasurementFailed(f"a request got no reply within a minute: {message.sentence}")
        if len(result.answers[0].body) != BODY:
            raise MeasurementFailed(f"a reply has {len(result.answers[0].body)} bytes instead of {BODY}")
        client.call("confirm", Confirm(result.cursor))
        sent.append(message.msg_id)
    for msg_id in sent:
        (shown,) = client.call("show", Show(id=msg_id)).messages
        if shown.state not in ("injected", "answered"):
            raise MeasurementFailed(f"an answered request is in the unexpected state {shown.state}")
    return seconds


def _commits(file: pathlib.Path, count: int) -> list[float]:
    """Time the commits of `count` round trips in plain SQLite, with the store's fsync setting."""
    seconds = list[float]()
    with contextlib.closing(sqlite3.connect(file, isolation_level=None)) as connection:
        for statement in ("PRAGMA journal_mode = WAL", "PRAGMA synchronous = FULL", _CREATE_TABLE):
            connection.execute(statement)
        for _ in range(count):
            began = time.perf_counter()
            for _ in range(_COMMITS):
                connection.execute("INSERT INTO body(body) VALUES (?)", (os.urandom(BODY),))
            seconds.append(time.perf_counter() - began)
    return seconds


_CREATE_TABLE = "CREATE TABLE IF NOT EXISTS body(id INTEGER PRIMARY KEY, body BLOB NOT NULL)"


# --- an agent's requests


def measure_agent_requests(context: Context, pair: HostPair, calls: int = 3 * CALLS) -> Row:
    """Compare the rate of identical sequential requests from an agent with the operator's, which no guard checks."""
    title, goal = "sequential requests with an agent's token", ratio_at_least(0.9)
    with contextlib.ExitStack() as stack:
        answering = stack.enter_context(run_agent(pair.beta, PATHS["stream"], context.folder, answers=True))
        with pair.alpha.client() as operator:
            tokens = {"agent": operator.call("attach", Attach(name="caller", takes="pull")).token}
        tokens["operator"] = pair.alpha.operator_token
        pair.wait_known(answering.address, "caller@alpha")
        home = pair.alpha.env["FLEETTRIO_HOME"]
        clients = {
            name: stack.enter_context(blocking.connect(home=home, token=token)) for name, token in tokens.items()
        }
        cases = {name: functools.partial(_request_rate, each, answering, calls) for name, each in clients.items()}
        context.progress.step("requests from an agent and from the operator")
        try:
            for client in clients.values():
                _request_rate(client, answering, _WARMUP)
            rates = interleaved(cases, context.rounds)
        except FleetTrioError as error:
            return failed_row("latency.agent", title, "msg/s", str(error), goal=goal, **pair.labels)
    peer = rates["operator"]
    return row("latency.agent", title, "msg/s", rates["agent"], peer, peer_name="operator", goal=goal, **pair.labels)


def _request_rate(client: blocking.Client, agent: Agent, count: int) -> float:
    body, began = os.urandom(BODY), time.perf_counter()
    for _ in range(count):
        client.request(agent.address, body, timeout_s=60)
    return count / (time.perf_counter() - began)


# --- delivery paths


def _measure_paths(context: Context, pair: HostPair, room: TmuxRoom) -> Iterator[Row]:
    for path in PATHS.values():
        context.progress.step(f"delivery by {path.name}")
        with run_agent(pair.beta, path, context.folder, room=room) as agent:
            pair.wait_known(agent.address)
            for origin, host in (("local", pair.beta), ("remote", pair.alpha)):
                with host.client() as client:
                    yield from _path_rows(context, path, origin, client, agent, pair)


def _path_rows(
    context: Context, path: DeliveryPath, origin: str, client: Client, agent: Agent, pair: HostPair
) -> Iterator[Row]:
    goal, labels = at_most(path.goal_ms), pair.labels
    title, prefix = (f"send to read by {path.name}, {origin}", "here." if origin == "local" else "")
    seconds = list[float]()
    try:
        for number in range(_READS):
            seconds.append(time_delivery(client, agent))
            context.progress.step(f"delivery by {path.name}, {origin}", number + 1, _READS)
    except MeasurementFailed as error:
        yield failed_row(f"G14.{prefix}{path.name}", title, "ms", str(error), goal=goal, **labels)
        return
    ms = [1e3 * one for one in seconds]
    row_id, median, p99 = f"G14.{prefix}{path.name}", Samples((quantile(ms, 0.5),)), Samples((quantile(ms, 0.99),))
    yield row(row_id, f"{title}: median", "ms", median, goal=goal, **labels)
    yield row(f"{row_id}.p99", f"{title}: p99", "ms", p99, **labels)


def measure_adapter(host: Host, folder: pathlib.Path, reads: int = _READS) -> Iterator[Row]:
    """Measure the ACP adapter's peak memory, and its delay against a stream agent that is sent to in alternation."""

    def compare() -> tuple[float, float]:
        with contextlib.ExitStack() as stack:
            client = stack.enter_context(host.client())
            agents = {name: stack.enter_context(run_agent(host, PATHS[name], folder)) for name in ("stream", "acp")}
            cases = {name: functools.partial(time_delivery, client, agent) for name, agent in agents.items()}
            interleaved(cases, 1)  # includes their start-up
            seconds = interleaved(cases, reads)
            added_s = seconds["acp"].median - seconds["stream"].median
            return 1e3 * added_s, rss_mib(agents["acp"].parent_pid(), peak=True)

    rows = (
        ("latency.acp.delay", "ACP adapter: time added to a delivery", "ms", at_most(20)),
        ("latency.acp.memory", "ACP adapter: peak memory", "MiB", at_most(40)),
    )
    return single_round(rows, compare)


def time_delivery(client: Client, agent: Agent) -> float:
    """Send a message to an idle agent and return the seconds until the agent reads it.

    Waits for the delivery to be confirmed, and first for the previous turn to end if the agent reports that. This keeps
    the agent's own processing time out of the measurement.
    """
    agent.wait_idle()
    before = agent.turns()
    began = time.time()
    (message,) = client.call("send", Send(to=[agent.address], body=b"please look at it\n" * 57)).messages
    elapsed = agent.wait_turn(len(before)) - began
    if not client.call("wait", Wait(ids=[message.msg_id], until="delivered")).done:
        raise MeasurementFailed(f"{agent.address} read a message that its host reports as undelivered")
    return elapsed
