"""`fleettrio bench`: measure messaging cost, throughput and latency against other clients on this machine."""

import pathlib

import click

from fleettrio.bench import BENCHMARKS, HEADLINE
from fleettrio.cli.common.pipes import output_pipe

_PLOT = "plot"
_ROUNDS, _HEADLINE_ROUNDS = 7, 3


@click.command(
    epilog="\b\nExamples:\n  fleettrio bench\n  fleettrio bench hop\n  fleettrio bench all --json out.json\n"
    "  fleettrio bench micro --compare out.json    # exit 3 on a regression\n"
    "  fleettrio bench hop --profile flames        # two flame graphs\n"
    "  fleettrio bench plot --out charts",
)
@click.argument("kind", metavar="[KIND]", type=click.Choice([HEADLINE, *BENCHMARKS, "all", _PLOT]), required=False)
@click.argument("files", metavar="[CSV]...", nargs=-1, type=click.Path(path_type=pathlib.Path))
@click.option(
    "--json",
    "json_file",
    type=click.Path(allow_dash=True),
    help="Write the results to this file as JSON; - is standard output.",
)
@click.option(
    "--compare",
    type=click.Path(path_type=pathlib.Path),
    help="Compare with an earlier run's JSON file; exit with 3 if a ratio dropped by 20%.",
)
@click.option(
    "--rounds",
    type=click.IntRange(1, 99),
    help=f"Number of rounds per measurement (default: {_ROUNDS}, or {_HEADLINE_ROUNDS} for headline).",
)
@click.option(
    "--record", is_flag=True, help="Replace the results in this checkout's benchmarks/results. Without KIND, runs all."
)
@click.option(
    "--out", type=click.Path(path_type=pathlib.Path), help="With plot, the output directory (default: the current one)."
)
@click.option(
    "--profile",
    type=click.Path(path_type=pathlib.Path),
    help="With hop, write SVG flame graphs of both daemons to this directory instead of measuring.",
)
def bench(
    kind: str | None,
    files: tuple[pathlib.Path, ...],
    json_file: str | None,
    compare: pathlib.Path | None,
    rounds: int | None,
    record: bool,
    out: pathlib.Path | None,
    profile: pathlib.Path | None,
) -> int:
    """Run performance benchmarks.

    Compares fleettrio with other clients doing the same work in the same run. KIND is one of:

    \b
    headline   the main figures, in about a minute (the default)
    commands   start-up time of send, list and other frequent commands
    repository send from a large repository, against a small one
    tasks      batches and single calls to Python workers, against Celery
    baseline   hop and round trip against a peer with equal guarantees
    micro      headers, frames, signatures and encryption in isolation
    wire       bytes and frames per message between host and broker
    hop        throughput between two hosts through the broker
    qos        ping times during floods, and the cost of lanes and of encryption
    latency    round-trip time of one message and its reply
    local      messages between agents on one host, without a broker
    pool       CPU per task at the sender, for a pool of 20 and a pool of 2
    files      throughput and memory of a 200 MiB attachment between two hosts
    spawn      traffic of a second spawn --from-here of a 50 MiB repository
    runs       time per task of a list and of a chain, with one agent; memory
    growth     CPU time and memory of each feature, with ten times the input
    scale      a thousand agents, many hosts and broker recovery
    memory     growth of the daemons' memory under steady traffic with link cuts
    monitoring scrapes, the dashboard, the cost of metrics, peek and overview
    history    search of 100,000 messages, and the cost of keeping sent text
    failover   recovery after a node of a three-node cluster is killed
    curve      hop with varying concurrency, body size and inbox count
    relay      throughput and memory of the relays between two regions
    bridge     envelopes through an HTTPS rendezvous, without a broker
    ssh        round trips, attachments and memory of a link; needs sshd
    all        all of the above except headline (slow)
    plot       draw PNG charts from the given CSV files, or from
               benchmarks/results in this checkout

    Starts and stops its own broker and daemons, and reports progress on standard error. Absolute figures depend on
    machine load, so rely on the ratios within a run.
    """
    kind = kind or ("all" if record else HEADLINE)
    if kind == HEADLINE and record:
        raise click.UsageError("--record does not apply to headline; name another benchmark, or all")
    if kind == _PLOT:
        if json_file or compare or record or profile:
            raise click.UsageError("plot accepts only CSV files and --out")
        return _plot(files, out or pathlib.Path())
    if files or out:
        raise click.UsageError(f"CSV files and --out apply only to plot, not to {kind}")
    if profile and kind != "hop":
        raise click.UsageError(f"--profile applies only to hop, not to {kind}")
    from fleettrio.bench.main import run_bench

    names = list(BENCHMARKS) if kind == "all" else [kind]
    rounds = rounds or (_HEADLINE_ROUNDS if kind == HEADLINE else _ROUNDS)
    with output_pipe(json_file or "", is_binary=False) as pipe:
        json = pipe or (None if json_file is None else pathlib.Path(json_file))
        return run_bench(names, rounds=rounds, json=json, compare=compare, is_recorded=record, profile=profile)


def _plot(files: tuple[pathlib.Path, ...], out: pathlib.Path) -> int:
    from fleettrio.bench.reporting.plot import plot

    for chart in plot(files, out):
        print(chart)
    return 0
