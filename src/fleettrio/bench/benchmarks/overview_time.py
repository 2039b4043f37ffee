"""The time that a managed host which does not answer adds to the overview."""

from fleettrio.bench.context import Context
from fleettrio.bench.results import Row, ratio_at_least, row
from fleettrio.bench.samples import Samples
from fleettrio.schema.attention import ShowAttention
from fleettrio.testing.costs import cost_of
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import COMMAND, Host
from fleettrio.testing.waiting import wait_until

MAX_DELAY_MS = 1_000


def measure_overview(context: Context) -> Row:
    """Time plain `fleettrio` alternately with the other host running and frozen.

    That is the worst case: a host that is known to be offline is not asked.
    """
    cache = {"PYTHONPYCACHEPREFIX": str(context.folder / "bytecode"), "PYTHONDONTWRITEBYTECODE": ""}
    with Fleet(context.broker(), "alpha", "beta", fleet_id="bench", more="") as fleet:
        alpha, beta = fleet["alpha"], fleet["beta"]
        alpha.ok("host", "grant", "beta", "--own")
        env = {**alpha.env, **cache, "FLEETTRIO_TOKEN": alpha.operator_token}
        cost_of(COMMAND, env)  # fills the cache
        allowed, silent = [], []
        for number in range(context.rounds):
            context.progress.step("overview", number + 1, context.rounds)
            wait_until("beta answers", lambda: _is_complete(alpha))
            allowed.append(cost_of(COMMAND, env).wall + MAX_DELAY_MS)
            beta.freeze()
            try:
                silent.append(cost_of(COMMAND, env).wall)
            finally:
                beta.thaw()
    title, peer = "Run fleettrio while a managed host is silent", "with that host answering, plus 1 s"
    ours, theirs = Samples(tuple(silent)), Samples(tuple(allowed))
    return row("monitoring.overview", title, "ms", ours, theirs, peer_name=peer, goal=ratio_at_least(1))


def _is_complete(host: Host) -> bool:
    with host.client() as client:
        return all(item.kind != "unreached" for item in client.call("attention", ShowAttention()).items)
