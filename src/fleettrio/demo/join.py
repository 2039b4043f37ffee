"""The join scenario: one host starts a managed broker and invites another, with the commands that an operator types."""

import contextlib
import dataclasses
import functools
import shlex
import socket
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from fleettrio.demo.hosts import CommandFailed, Host
from fleettrio.demo.lead import StoryFailed
from fleettrio.demo.narrate import Narrator
from fleettrio.demo.stories.common import expect_equal
from fleettrio.errors import FAILED
from fleettrio.testing.hosts import Outcome, clean_environment

_LOOPBACK = "127.0.0.1"
_REVIEW = "looks good to me"


@dataclasses.dataclass(slots=True)
class _Scene:
    """Three hosts, of which alpha owns the fleet, and the invitation that it printed."""

    alpha: Host
    beta: Host
    gamma: Host
    narrator: Narrator
    with_beta: bool
    line: str = ""

    def run(self, host: Host, *arguments: str, expected: int = 0) -> Outcome:
        """Show a command, run it and show its output. Raise `CommandFailed` unless it exits with `expected`."""
        command = shlex.join("LINE" if word == self.line else word for word in arguments)
        self.narrator.say(f"{host.name}$ fleettrio {command}")
        # An interrupt waits for the command, which could otherwise start a process after the clean-up.
        with self.narrator.progress(f"waiting for `fleettrio {arguments[0]}`"), ThreadPoolExecutor(1) as pool:
            result = pool.submit(host.cli, *arguments).result()
        out, err = result.text.splitlines(), result.err.splitlines()
        for line in (*err, *out) if arguments[0] == "send" else (*out, *err):  # the order on a terminal
            self.narrator.say(f"  {line[:40]}…" if line.startswith("ft-invite-") else f"  {line}")
        if result.code != expected:
            raise CommandFailed(f"fleettrio {command}: expected exit code {expected}, got {result.code}")
        return result


@contextlib.contextmanager
def scenario(folder: Path, narrator: Narrator, with_beta: bool) -> Iterator[list[Callable[[], None]]]:
    """Prepare hosts that have no keys and no broker, and yield a function that runs each story."""
    alpha, beta, gamma = (
        Host(name, folder / name, clean_environment(), narrator) for name in ("alpha", "beta", "gamma")
    )
    with contextlib.ExitStack() as stack:
        for host in (alpha, beta, gamma):
            stack.callback(host.cli, "down")
        alpha.configure()  # the host id would default to this machine's name
        narrator.say("Each host is a new directory on this machine, and all traffic stays on loopback.")
        scene = _Scene(alpha, beta, gamma, narrator, with_beta)
        yield [functools.partial(story, scene) for story in STORIES]
        narrator.title("Stopping the daemons and the broker")


def start_fleet(scene: _Scene) -> None:
    """Start: one command creates the fleet and starts a broker with TLS"""
    with socket.create_server((_LOOPBACK, 0)) as unused:
        port = unused.getsockname()[1]
    scene.run(scene.alpha, "up", "--with-broker", "--advertise", _LOOPBACK, "--port", str(port))
    expect_equal("alpha's broker connection", scene.alpha.call("status", "--json").json()["broker"], "connected")
    scene.alpha.attach_filter("reviewer", sys.executable, "-c", f"import sys; sys.stdin.read(); print({_REVIEW!r})")
    scene.narrator.say("reviewer@alpha is a script that approves every request.")


def invite_and_join(scene: _Scene) -> None:
    """Join: one pasted line adds a second host"""
    scene.line = scene.run(scene.alpha, "invite", "beta").text.strip()
    if not scene.with_beta:
        raise StoryFailed("beta is offline and cannot join")
    scene.run(scene.beta, "join", scene.line)


def request_review(scene: _Scene) -> None:
    """Send: the new host asks an agent on the first host for a review"""
    reply = scene.run(scene.beta, "send", "reviewer@alpha", "please review", "--wait")
    expect_equal("reply", reply.text.strip(), _REVIEW)


def reuse_invitation(scene: _Scene) -> None:
    """Single use: a third host is refused with the same line"""
    if not (scene.line and scene.beta.paths.socket.exists()):
        raise StoryFailed("beta has not joined, so there is no used invitation")
    before = scene.alpha.call("host", "export").out
    refusal = scene.run(scene.gamma, "join", scene.line, "--json", expected=FAILED)
    expect_equal("reason", refusal.json()["reason"], "used")
    if scene.alpha.call("host", "export").out != before:
        raise StoryFailed("the refused join changed the fleet file")
    scene.narrator.passed("the fleet file is unchanged")


STORIES = (start_fleet, invite_and_join, request_review, reuse_invitation)
