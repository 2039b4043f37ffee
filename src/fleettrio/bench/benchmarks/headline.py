"""The short default run: compiled against pure Python, the local bus, the hop and a batch of tasks.

It needs only the installed package. A row that lacks the extension, the broker, pika or Celery says what to install.

It runs short parts of `micro`, `local`, `baseline` and `tasks`. The batch is a single sample, so it has no goal.
"""

import functools
from collections.abc import Iterator

from fleettrio import _accel
from fleettrio.bench.benchmarks import hop, local, micro, tasks
from fleettrio.bench.context import Context
from fleettrio.bench.hop_rounds import Rounds
from fleettrio.bench.host_pair import HostPair
from fleettrio.bench.peers import BASELINE, Peers
from fleettrio.bench.results import Row, failed_row
from fleettrio.bench.traffic import SendPattern
from fleettrio.testing.broker_process import BrokerNodeError

_LOCAL_MESSAGES = 2_560
_TASKS = 1_000
_ROUND_S = 1.0
_WINDOW, _GROUP = 1024, 256
"""Both sides keep the same number of messages in flight, because there is no time to tune each."""
_QUICK_START = "[timers]\nbeat_s = 1\n"
"""With the default heartbeat interval, the hosts would take several seconds longer to find each other."""


def measure(context: Context) -> Iterator[Row]:
    yield from micro.measure_pipelines(context)
    yield from local.measure(context, _LOCAL_MESSAGES)
    try:
        context.broker()
    except BrokerNodeError as error:
        reason = f"{error}; {error.hint}" if error.hint else str(error)
        yield failed_row("hop.baseline", hop.TITLE, "msg/s", reason, implementation=_accel.IMPLEMENTATION)
        yield failed_row("tasks.rate", tasks.BATCH_TITLE, "tasks/s", reason)
        return
    pattern = SendPattern(1, _WINDOW // _GROUP, _GROUP)
    with HostPair(context, _accel.IMPLEMENTATION, pattern=pattern, extra_config=_QUICK_START) as pair:
        yield from _hop(context, pair)
        yield tasks.measure_batch(context, pair, _TASKS)


def _hop(context: Context, pair: HostPair) -> Iterator[Row]:
    ours, rounds = pair.implementation, Rounds(context, _ROUND_S, warmup=2 * _WINDOW)
    rounds.add_pair(ours, pair)
    rounds.add(BASELINE.name, functools.partial(Peers(context).hop, BASELINE, window=_WINDOW))
    rounds.run()
    return hop.baseline_rows(rounds, ours)
