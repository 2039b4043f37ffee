"""The daemons' memory during a long exchange of requests and replies, with repeated link cuts.

An agent on each of two hosts takes turns to send 60 requests of 1 KiB, and the other replies. In each of 400 rounds, a
proxy cuts both hosts' links halfway. Once the hosts have settled, each daemon counts its live Python memory blocks.
Growth is the mean of the last 50 rounds minus that of rounds 201 to 250. Its goal is half of what one object leaked per
cut would add. The count varies by about 130 blocks between rounds, and includes SQLite's cache of statements.

Resident memory has no goal, because it rises while SQLite's page cache fills, and then moves in the allocator's steps.
But only it shows what C libraries allocate, or a list that gains references to existing objects.
"""

import statistics
from collections.abc import Iterator

import psutil

from fleettrio.bench.benchmarks.many_agents import rss_mib
from fleettrio.bench.context import Context
from fleettrio.bench.live_blocks import count_blocks, counting_patch
from fleettrio.bench.patches import NO_BACKOFF, patched
from fleettrio.bench.processes import MeasurementFailed
from fleettrio.bench.results import Row, at_most, row
from fleettrio.bench.samples import Samples
from fleettrio.client.connection import Client
from fleettrio.schema import Attach, Confirm, Pull, Reply, Send
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import Host
from fleettrio.testing.proxy import Proxy
from fleettrio.testing.settling import settle
from fleettrio.testing.waiting import wait_until

_BODY_BYTES = 1_024
_REQUESTS = 60
"""Requests per round. With their replies, that is 120 messages for each link cut."""
_CONFIG = "[loops]\nbudget = 100_000\n"
"""The loop guard would hold so long an exchange."""
_PARTS = 8
_WAIT_S = 50.0


def measure(context: Context, rounds: int = 400, blocks_per_round: float = 0.5) -> Iterator[Row]:
    """Sample both daemons after each round, and report their growth in the second half of the run.

    The bounded caches must be full after the first half. They take a little over 150 rounds.
    """
    broker, env = context.broker(), patched(context.folder, NO_BACKOFF + counting_patch(context.folder))
    with (
        Proxy(broker.port) as link,
        Fleet(broker, "alpha", "beta", fleet_id="bench", more=_CONFIG, env=env, port=link.port) as fleet,
    ):
        hosts = list(fleet.hosts.values())
        tokens = [_attach(host) for host in hosts]
        wait_until("both hosts know both agents", lambda: all(a.agent(f"agent@{b.name}") for a in hosts for b in hosts))
        memory: list[list[float]] = [[] for _ in hosts]
        blocks: list[list[float]] = [[] for _ in hosts]
        handles: list[float] = []
        for number in range(rounds):
            context.progress.step("exchanging messages", number, rounds)
            asks, answers = number % 2, 1 - number % 2
            with hosts[asks].client(tokens[asks]) as asker, hosts[answers].client(tokens[answers]) as answerer:
                _round(asker, answerer, f"agent@{hosts[answers].name}", link, number)
            settle(hosts)
            for host, sizes, counts in zip(hosts, memory, blocks, strict=True):
                sizes.append(rss_mib(host.pid))
                counts.append(count_blocks(context.folder, host.pid))
            handles.append(sum(_handles(host) for host in hosts))
    yield from _rows(memory, blocks, handles, blocks_per_round)


def _rows(
    memory: list[list[float]], blocks: list[list[float]], handles: list[float], blocks_per_round: float
) -> Iterator[Row]:
    rounds = len(handles)
    size = f"{2 * _REQUESTS * rounds:,} messages and {rounds} link cuts"
    parts = [max(both) for both in zip(*map(_by_part, memory), strict=True)]
    yield row("memory.level", f"daemon memory after {size}", "MiB", Samples((parts[-1],)))
    for name, title, unit, series, goal in (
        ("growth", "resident memory", "MiB", memory, None),
        ("blocks", "live Python memory blocks", "blocks", blocks, at_most(blocks_per_round * rounds * 3 / _PARTS)),
        ("handles", "descriptors and threads", "handles", [handles], at_most(4)),
    ):
        worst = max(series, key=_growth)
        notes = [f"mean of each eighth: {', '.join(f'{part:g}' for part in _by_part(worst))}"]
        growth = Samples((_growth(worst),))
        yield row(f"memory.{name}", f"growth of {title} in the second half", unit, growth, goal=goal, notes=notes)


def _attach(host: Host) -> str:
    with host.client() as client:
        return str(client.call("attach", Attach(name="agent", takes="pull")).token)


def _round(asker: Client, answerer: Client, address: str, link: Proxy, number: int) -> None:
    """Send requests, cut both hosts' links while some are in transit, and wait for every reply."""
    for index in range(_REQUESTS):
        if index == _REQUESTS // 2:
            link.cut()
        body = f"{number} {index} ".encode().ljust(_BODY_BYTES, b".")
        asker.call("send", Send(to=[address], body=body, queue=True, depth=1))
    for msg_id in _read(answerer):
        answerer.call("reply", Reply(re=msg_id, body=msg_id.encode().ljust(_BODY_BYTES, b".")))
    _read(asker)


def _read(client: Client) -> list[str]:
    read: list[str] = []
    while len(read) < _REQUESTS:
        pulled = client.call("pull", Pull(limit=_REQUESTS, wait_s=_WAIT_S))
        if not pulled.messages:
            break
        client.call("confirm", Confirm(pulled.cursor))
        read += [message.msg_id for message in pulled.messages]
    if not len(read) == len(set(read)) == _REQUESTS:
        raise MeasurementFailed(f"an agent read {len(read)} messages, {len(set(read))} distinct, not {_REQUESTS}")
    return read


def _handles(host: Host) -> int:
    process = psutil.Process(host.pid)
    return process.num_fds() + process.num_threads()


def _by_part(samples: list[float]) -> list[float]:
    """Average each part. The counts alternate with the hosts' roles, so a median would jump between two levels."""
    size = len(samples) // _PARTS
    return [statistics.fmean(samples[part * size : (part + 1) * size]) for part in range(_PARTS)]


def _growth(samples: list[float]) -> float:
    """Compare the first and the last part of the second half, which are three parts apart."""
    parts = _by_part(samples)
    return parts[-1] - parts[_PARTS // 2]
