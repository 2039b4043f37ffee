"""Attachments between two hosts: throughput against large messages, scaling with size, and memory.

A separate process uses the Python client to attach a file on alpha and save it on beta. Each round has new hosts, so
the stores never fill up and the peak memory belongs to the files. Its content is random, because a file that a host
already has is not transferred again.

For comparison, as many bytes as the larger file has are then sent in messages of 256 KiB.
"""

import filecmp
import os
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

import msgspec

import fleettrio
from fleettrio.bench.benchmarks.many_agents import rss_mib
from fleettrio.bench.context import Context
from fleettrio.bench.host_pair import HostPair
from fleettrio.bench.processes import MeasurementFailed, last_line, run_process
from fleettrio.bench.results import Row, at_most, ratio_at_least, row
from fleettrio.bench.samples import Samples, ratios
from fleettrio.bench.traffic import SendPattern
from fleettrio.testing.hosts import clean_environment

_MIB = 2**20
_BODY = 256 * 1024
_PATTERN = SendPattern(1, 32)
_MAX_GROWTH_MIB = 50
_LIMIT_S = 240.0


class _Task(msgspec.Struct):
    """The input of the client process."""

    homes: tuple[str, str]
    tokens: tuple[str, str]
    to: str
    folder: str
    sizes_mib: tuple[int, ...]


class _Round(msgspec.Struct):
    small_s: float
    large_s: float
    messages_s: float
    growth_mib: dict[str, float]


def measure(context: Context, small: int = 20, large: int = 200) -> Iterator[Row]:
    """Measure files of `small` and `large` MiB."""
    rounds = []
    for number in range(1, context.rounds + 1):
        with HostPair(context) as pair:
            context.progress.step("sending files, then messages", number, context.rounds)
            rounds.append(_round(context, pair, small, large))
            labels = pair.labels
    megabytes = large * _MIB / 1e6
    ours = Samples(tuple(megabytes / one.large_s for one in rounds))
    messages = Samples(tuple(megabytes / one.messages_s for one in rounds))
    title, goal = f"attach, transfer and save {large} MiB", ratio_at_least(0.5)
    yield row("files.rate", title, "MB/s", ours, messages, peer_name="messages", goal=goal, **labels)
    times = ratios(Samples(tuple(one.large_s for one in rounds)), Samples(tuple(one.small_s for one in rounds)))
    title, goal = f"time for {large} MiB against {small} MiB", at_most(1.2 * large / small)
    yield row("files.scaling", title, "times", times, goal=goal, **labels)
    for name in rounds[0].growth_mib:
        growth = Samples((max(one.growth_mib[name] for one in rounds),))
        title = f"peak memory growth of the {name}"
        yield row(f"files.memory.{name.split()[0]}", title, "MiB", growth, goal=at_most(_MAX_GROWTH_MIB), **labels)


def _round(context: Context, pair: HostPair, small: int, large: int) -> _Round:
    daemons = {"sending daemon": pair.alpha.pid, "receiving daemon": pair.beta.pid}
    before = {name: rss_mib(pid) for name, pid in daemons.items()}
    homes = pair.alpha.env["FLEETTRIO_HOME"], pair.beta.env["FLEETTRIO_HOME"]
    tokens = pair.alpha.operator_token, pair.tokens[0]
    task = _Task(homes, tokens, pair.addresses[0], str(context.folder), (1, small, large))  # the first warms up
    command = [sys.executable, "-P", "-m", __name__]
    with run_process(command, msgspec.json.encode(task), clean_environment()) as process:
        (_, small_s, large_s), client_mib = msgspec.json.decode(last_line(process))
    pair.wait_idle()
    growth = {name: rss_mib(pid, peak=True) - before[name] for name, pid in daemons.items()}
    pair.hop(_PATTERN.in_flight, body=_BODY, pattern=_PATTERN)
    hop = pair.hop(large * _MIB // _BODY, body=_BODY, pattern=_PATTERN)
    return _Round(small_s, large_s, large * _MIB / _BODY / hop.rate, growth | {"client": client_mib})


def _run_client(task: _Task) -> tuple[list[float], float]:
    """Return the seconds that each size takes, and this process's peak memory growth in MiB."""
    with (
        fleettrio.connect(home=task.homes[0], token=task.tokens[0]) as sender,
        fleettrio.connect(home=task.homes[1], token=task.tokens[1]) as recipient,
    ):
        before = rss_mib(os.getpid())
        times = [transfer_s(sender, recipient, task.to, task.folder, size) for size in task.sizes_mib]
    return times, rss_mib(os.getpid(), peak=True) - before


def transfer_s(sender: fleettrio.Client, recipient: fleettrio.Client, to: str, scratch: str, size_mib: int) -> float:
    """Return the seconds that it takes to attach, transfer and save a new file."""
    with tempfile.TemporaryDirectory(dir=scratch) as folder:
        with (original := Path(folder, "random.bin")).open("wb") as file:
            file.writelines(os.urandom(_MIB) for _ in range(size_mib))
            os.fsync(file)  # so that writing it back does not slow down the transfer
        began = time.monotonic()
        sender.send(to, "a file", attach=[original], wants_reply=False)
        if (message := recipient.receive(_LIMIT_S)) is None:
            raise MeasurementFailed(f"a file of {size_mib} MiB did not arrive within {_LIMIT_S:g} s")
        (saved,) = message.save_files(Path(folder, "saved"))
        spent = time.monotonic() - began
        message.ack()
        if not filecmp.cmp(original, saved, shallow=False):
            raise MeasurementFailed(f"a file of {size_mib} MiB arrived with different content")
    return spent


if __name__ == "__main__":
    print(msgspec.json.encode(_run_client(msgspec.json.decode(sys.stdin.buffer.read(), type=_Task))).decode())
