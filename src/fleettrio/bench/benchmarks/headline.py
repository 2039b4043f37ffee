"""The short default run: compiled against pure Python, the local bus, a round trip, the hop and a batch of tasks.

It runs short parts of `micro`, `local`, `baseline` and `tasks`. It is for users, so its rows have no goals, and it
needs only the installed package: pika and Celery add their comparisons if they are there.

On the user's own broker it measures only what passes through that broker. The peers do not run there, because they need
a virtual host of their own.
"""

import functools
from collections.abc import Iterator

import msgspec

from fleettrio import _accel
from fleettrio.bench.benchmarks import hop, latency, local, micro, tasks
from fleettrio.bench.context import Context
from fleettrio.bench.hop_rounds import Rounds
from fleettrio.bench.host_pair import HostPair
from fleettrio.bench.peers import BASELINE, CELERY, Peers
from fleettrio.bench.results import Row, failed_row
from fleettrio.bench.traffic import SendPattern
from fleettrio.errors import FleetTrioError

_LOCAL_MESSAGES = 2_560
_TASKS = 1_000
_ROUND_S = 1.0
_WINDOW, _GROUP = 1024, 256
"""Both sides keep the same number of messages in flight, because there is no time to tune each."""
_QUICK_START = "[timers]\nbeat_s = 1\n"
"""With the default heartbeat interval, the hosts would take several seconds longer to find each other."""


def measure(context: Context) -> Iterator[Row]:
    rows = _between_hosts(context) if context.user_broker else _all_rows(context)
    for row in rows:
        yield msgspec.structs.replace(row, goal="", met=None)


def _all_rows(context: Context) -> Iterator[Row]:
    yield from micro.measure_pipelines(context)
    yield from local.measure(context, _LOCAL_MESSAGES)
    try:
        context.broker()
    except FleetTrioError as error:
        reason = f"{error}; {error.hint}" if error.hint else str(error)
        yield failed_row(latency.MEDIAN_ID, latency.MEDIAN_TITLE, "ms", reason, implementation=_accel.IMPLEMENTATION)
        yield failed_row("hop.baseline", hop.TITLE, "msg/s", reason, implementation=_accel.IMPLEMENTATION)
        yield failed_row("tasks.rate", tasks.BATCH_TITLE, "tasks/s", reason)
        return
    yield from _between_hosts(context)


def _between_hosts(context: Context) -> Iterator[Row]:
    own = context.user_broker
    fleet = own.fleet("alpha", "beta", more=_QUICK_START) if own else None
    with_baseline, with_celery = (peer.is_installed and not own for peer in (BASELINE, CELERY))
    pattern = SendPattern(1, _WINDOW // _GROUP, _GROUP)
    with HostPair(context, _accel.IMPLEMENTATION, pattern=pattern, extra_config=_QUICK_START, fleet=fleet) as pair:
        yield latency.measure_round_trip(context, pair, with_baseline=with_baseline)
        yield from _hop(context, pair, with_baseline=with_baseline)
        yield tasks.measure_batch(context, pair, _TASKS, with_celery=with_celery)


def _hop(context: Context, pair: HostPair, *, with_baseline: bool) -> Iterator[Row]:
    ours, rounds = pair.implementation, Rounds(context, _ROUND_S, warmup=2 * _WINDOW)
    rounds.add_pair(ours, pair)
    if with_baseline:
        rounds.add(BASELINE.name, functools.partial(Peers(context).hop, BASELINE, window=_WINDOW))
    rounds.run()
    return hop.baseline_rows(rounds, ours, BASELINE.name if with_baseline else "")
