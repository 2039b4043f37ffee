"""`push`, `poll` and `run`: transfer envelopes through a rendezvous."""

import contextlib
import os

import click
import msgspec
import structlog

from fleettrio._util.environment import LOGIN_PROBLEM
from fleettrio._util.login_shell import login_environment
from fleettrio.bridge.amq.root import Root
from fleettrio.bridge.apply import Applied
from fleettrio.bridge.courier.loop import run_courier
from fleettrio.bridge.courier.transfer import Poller, connect, push_spools
from fleettrio.bridge.receipts import Receipt
from fleettrio.bridge.refusals import Refusal
from fleettrio.bridge.retention import prune
from fleettrio.bridge.settings import open_bridge
from fleettrio.cli.bridge.common import allow_source_option, examples, report_refusals, root_option
from fleettrio.cli.common.lifetime import until_stopped
from fleettrio.cli.common.options import json_option
from fleettrio.cli.common.output import echo, print_json
from fleettrio.config.paths import resolve_paths


class _Pushed(msgspec.Struct):
    pushed: list[Receipt] = []
    refused: list[Refusal] = []


class _Polled(msgspec.Struct):
    applied: list[Applied] = []
    refused: list[Refusal] = []


@click.command(epilog=examples("push", "push --again"))
@click.option("--again", is_flag=True, help="Include unexpired messages that were already sent.")
@root_option
@json_option
def push(again: bool, root: Root, as_json: bool) -> int:
    """Send the waiting messages to the rendezvous.

    Exits with 3 if a request fails or a message is refused. Unsent messages stay in the spool.
    """
    bridge, done = open_bridge(root), _Pushed()
    prune(root)
    with contextlib.closing(connect(bridge)) as client:
        try:
            for result in push_spools(bridge, client, again=again):
                if isinstance(result, Refusal):
                    done.refused.append(result)
                else:
                    done.pushed.append(result)
        finally:  # report the progress made before a failure
            exit_code = _report(done, f"{len(done.pushed)} accepted by the rendezvous", as_json)
    return exit_code


@click.command(epilog=examples("poll", "poll --allow-source-host near"))
@allow_source_option
@root_option
@json_option
def poll(sources: tuple[str, ...], root: Root, as_json: bool) -> int:
    """Fetch envelopes from the rendezvous and deliver each message once.

    Exits with 3 if a request fails or an envelope is refused.
    """
    bridge, done = open_bridge(root, sources), _Polled()
    prune(root)
    with contextlib.closing(connect(bridge)) as client:
        try:
            for handle in bridge.settings.receive:
                poller = Poller(bridge, client, handle)
                while poller.has_more:
                    for result in poller.poll():
                        if isinstance(result, Refusal):
                            done.refused.append(result)
                        else:
                            done.applied.append(result)
        finally:
            replayed = sum(each.receipt.replayed for each in done.applied)
            replays = f", {replayed} already delivered" if replayed else ""
            exit_code = _report(done, f"{len(done.applied) - replayed} delivered{replays}", as_json)
    return exit_code


@click.command(epilog=examples("run", "run --json 2>> courier.log"))
@allow_source_option
@root_option
@click.option("--json", "as_json", is_flag=True, help="Log as JSON lines.")
@click.option("--login-env", is_flag=True, help="Add the environment of a login shell, such as its proxy variables.")
def run(sources: tuple[str, ...], root: Root, as_json: bool, login_env: bool) -> None:
    """Push and poll until stopped.

    Retries after failures, picks up changed settings and keys, and logs problems to standard error.
    """
    with until_stopped(json_log=as_json, log_file=resolve_paths(os.environ).courier_log_file):
        if login_env:
            os.environ.update(login_environment(os.environ))
            if problem := os.environ.get(LOGIN_PROBLEM):
                structlog.get_logger().warning("proxy variables may be missing", problem=problem)
        run_courier(root, sources)


def _report(done: _Pushed | _Polled, summary: str, as_json: bool) -> int:
    if as_json:
        print_json(done)
    else:
        echo(summary)
    return report_refusals(done.refused)
