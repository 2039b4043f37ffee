"""The bridge scenario: two hosts without a broker exchange a task and its reply, by files and then over HTTPS."""

import contextlib
import functools
import secrets
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

from fleettrio.demo.hosts import Host
from fleettrio.demo.lead import StoryFailed
from fleettrio.demo.narrate import Narrator
from fleettrio.demo.stage import WORKER, create_fleet
from fleettrio.demo.stories.common import expect_equal
from fleettrio.testing.bridge import carry_files, connect, couriers, find_sent
from fleettrio.testing.hosts import clean_environment
from fleettrio.testing.rendezvous import RendezvousProcess

ROUND_TRIP_LIMIT_S = 5.0
_STEP_LIMIT_S = 30.0
_ADDER = r"import re, sys; print(sum(map(int, re.search(r'Add (\d+) and (\d+)', sys.stdin.read()).groups())))"


@contextlib.contextmanager
def scenario(folder: Path, narrator: Narrator, with_beta: bool) -> Iterator[list[Callable[[], None]]]:
    """Start two bridged hosts, and yield a function that runs each story."""
    alpha, beta = (Host(name, folder / name, clean_environment(), narrator) for name in ("alpha", "beta"))
    with contextlib.ExitStack() as stack:
        for host in (alpha, beta):
            host.configure()
            stack.callback(host.stop)
        with narrator.progress("exchanging keys"):
            create_fleet(alpha, beta, folder)
            connect(alpha, beta)
        alpha.up()
        narrator.say("Neither host has a broker. Each trusts the other's bridge key.")
        if with_beta:
            beta.up()
            beta.attach_filter("worker", sys.executable, "-c", _ADDER)
            narrator.say(f"{WORKER} is a script that adds two numbers.")
        yield [functools.partial(story, alpha, beta, narrator) for story in STORIES]
        narrator.title("Stopping the daemons")


def carried_files(alpha: Host, beta: Host, narrator: Narrator) -> None:
    """Files: a task and its reply are exported, copied and applied"""

    def carry(sender: Host, recipient: Host, what: str) -> None:
        narrator.say(f"{sender.name}$ fleettrio-bridge export {recipient.name} --out DIR    # {what}")
        narrator.say(f"{recipient.name}$ fleettrio-bridge apply-file")
        carry_files(sender, recipient)

    def show(host: Host, trace_id: str, kind: str, stage: str) -> str:
        view = narrator.until(
            f"the {kind} to be {stage}", lambda: find_sent(host, trace_id, kind, stage), _STEP_LIMIT_S
        )
        narrator.passed(f"{narrator.id(view.short)} to {view.recipient}: {view.sentence}")
        return view.trace_id

    carry(beta, alpha, "beta's directory of agents")
    narrator.until(f"alpha to learn of {WORKER}", lambda: alpha.agent(WORKER), _STEP_LIMIT_S)
    task, expected = _new_task()
    narrator.say(f"alpha$ fleettrio send {WORKER} '{task}' --wait")
    with alpha.popen("send", WORKER, task, "--wait", "--timeout", str(4 * _STEP_LIMIT_S)) as sending:
        try:
            trace_id = show(alpha, "@last", "SEND", "spooled")
            carry(alpha, beta, "the task")
            show(alpha, trace_id, "SEND", "exported")
            show(beta, trace_id, "REPLY", "spooled")
            carry(beta, alpha, "the delivery receipt and the reply")
            reply, _ = sending.communicate()
        finally:
            sending.kill()
    expect_equal("exit code and reply", (sending.returncode, reply.decode().strip()), (0, expected))
    narrator.passed(f"{WORKER} replied {expected}")


def rendezvous(alpha: Host, beta: Host, narrator: Narrator) -> None:
    """HTTPS: both hosts dial out to a rendezvous, and the reply arrives within five seconds"""
    task, expected = _new_task()
    with RendezvousProcess(alpha.paths.config_dir.with_name("rendezvous")) as server, couriers(server, alpha, beta):
        narrator.say(f"`fleettrio-bridge rendezvous` listens on port {server.port}, with TLS from a private CA")
        narrator.say("`fleettrio-bridge run` is connected to it on both hosts")
        narrator.say(f"alpha$ fleettrio send {WORKER} '{task}' --wait")
        result = alpha.call("send", WORKER, task, "--wait", "--timeout", str(_STEP_LIMIT_S))
    expect_equal("reply", result.text.strip(), expected)
    if result.seconds > ROUND_TRIP_LIMIT_S:
        raise StoryFailed(f"the reply took {result.seconds:.1f} s, but the limit is {ROUND_TRIP_LIMIT_S:.0f} s")
    narrator.passed(f"{WORKER} replied {expected} after {result.seconds:.1f} s")


def _new_task() -> tuple[str, str]:
    """Return a random task and its correct reply."""
    first, second = secrets.randbelow(10**6), secrets.randbelow(10**6)
    return f"Add {first} and {second}", str(first + second)


STORIES = (carried_files, rendezvous)
