"""`fleettrio bench`: measure messaging cost, throughput and latency against other clients on this machine."""

import os
import pathlib

import click

from fleettrio.bench import BENCHMARKS, HEADLINE
from fleettrio.cli.common.pipes import output_pipe
from fleettrio.config.broker import BrokerSettings

_PLOT = "plot"
_ROUNDS, _HEADLINE_ROUNDS = 7, 3


class _Kind(click.Choice[str]):
    """The name of a benchmark. A broker's URI in its place is not quoted, because it may hold a password."""

    def convert(self, value: str, param: click.Parameter | None, ctx: click.Context | None) -> str:
        if "://" in value:
            self.fail("give a broker's URI with --broker", param, ctx)
        return super().convert(value, param, ctx)


@click.command(
    epilog="\b\nExamples:\n  fleettrio bench\n"
    "  fleettrio bench --broker amqps://admin@mq.example/fleet \\\n"
    "    --password-file admin.password --ca-file ca.pem\n"
    "  fleettrio bench hop\n  fleettrio bench all --json out.json\n"
    "  fleettrio bench micro --compare out.json    # exit 3 on a regression\n"
    "  fleettrio bench hop --profile flames        # two flame graphs\n"
    "  fleettrio bench plot --out charts",
)
@click.argument("kind", metavar="[KIND]", type=_Kind([HEADLINE, *BENCHMARKS, "all", _PLOT]), required=False)
@click.argument("files", metavar="[CSV]...", nargs=-1, type=click.Path(path_type=pathlib.Path))
@click.option("--broker", metavar="URI", help="Measure this LavinMQ or RabbitMQ broker instead of a private one.")
@click.option("--password-file", metavar="FILE", help="Read the password of the user in URI from FILE.")
@click.option("--ca-file", metavar="FILE", help="Verify the broker with the CA certificates (PEM) in FILE.")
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
    broker: str | None,
    password_file: str | None,
    ca_file: str | None,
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

    Starts and stops its own daemons and RabbitMQ, which is downloaded if it is missing, and reports progress on
    standard error. Absolute figures depend on machine load, so rely on the ratios within a run.

    With --broker, headline measures two hosts on this machine through your broker. They use only exchanges and queues
    whose names begin with `fleettrio-bench.`, and these are removed afterwards, so the virtual host may be that of a
    live fleet. The login needs all permissions for such names.
    """
    kind = kind or ("all" if record else HEADLINE)
    if kind == HEADLINE and record:
        raise click.UsageError("--record does not apply to headline; name another benchmark, or all")
    if broker is None and (password_file is not None or ca_file is not None):
        raise click.UsageError("--password-file and --ca-file require --broker")
    if broker is not None and kind != HEADLINE:
        raise click.UsageError(f"--broker applies only to headline, not to {kind}")
    if kind == _PLOT:
        if json_file or compare or record or profile:
            raise click.UsageError("plot accepts only CSV files and --out")
        return _plot(files, out or pathlib.Path())
    if files or out:
        raise click.UsageError(f"CSV files and --out apply only to plot, not to {kind}")
    if profile and kind != "hop":
        raise click.UsageError(f"--profile applies only to hop, not to {kind}")
    from fleettrio.bench.main import run_bench

    settings = None if broker is None else _broker_settings(broker, password_file, ca_file)
    names = list(BENCHMARKS) if kind == "all" else [kind]
    rounds = rounds or (_HEADLINE_ROUNDS if kind == HEADLINE else _ROUNDS)
    with output_pipe(json_file or "", is_binary=False) as pipe:
        json = pipe or (None if json_file is None else pathlib.Path(json_file))
        return run_bench(
            names, rounds=rounds, json=json, compare=compare, is_recorded=record, profile=profile, broker=settings
        )


def _broker_settings(text: str, password_file: str | None, ca_file: str | None) -> BrokerSettings:
    """Check the options that describe the user's broker. No error quotes the URI, which may hold a password."""
    from fleettrio.cli.common.broker_option import parse_broker
    from fleettrio.cli.fleet.login_files import read_certificates
    from fleettrio.config.settings import load_config

    allow_plaintext = load_config(os.environ).broker_section.allow_plaintext
    uri = parse_broker(text, password_file, ca_file, allow_plaintext=allow_plaintext)
    if uri.user not in ("", "guest") and not (uri.password or password_file):
        raise click.UsageError("the user in --broker has no password; use --password-file")
    if ca_file is not None:
        read_certificates(ca_file, "--ca-file")
    return BrokerSettings(
        uris=(text,),
        password_file=os.path.abspath(password_file) if password_file else "",
        ca_file=os.path.abspath(ca_file) if ca_file else "",
        allow_plaintext=allow_plaintext,
    )


def _plot(files: tuple[pathlib.Path, ...], out: pathlib.Path) -> int:
    from fleettrio.bench.reporting.plot import plot

    for chart in plot(files, out):
        print(chart)
    return 0
