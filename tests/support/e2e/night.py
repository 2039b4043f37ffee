"""Batches that must finish while nobody watches, for scripted clients and for real ones.

Each fault is injected once the models are held in the middle of a task, so that no step depends on a duration.
"""

import contextlib
import json
import subprocess
import time
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from typing import NamedTuple

from fleettrio.errors import FAILED
from fleettrio.testing.agents.failures import LOGIN, USAGE_LIMIT
from fleettrio.testing.agents.model import Model, answer_to, task_text
from fleettrio.testing.hosts import COMMAND
from fleettrio.testing.proxy import Proxy
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.attention import items, manage

ROLE = "worker"
TASKS = range(1, 25)
"""More than the members take up before the last fault of a night is over."""
PATIENCE_S = 300
"""Long enough for a limit to be reset, and for a client to notice that."""


@dataclass
class Member:
    name: str
    host: object
    model: Model
    kill: Callable
    is_restarted: bool = False
    """Whether its daemon starts it again after it was killed."""

    @property
    def address(self):
        return f"{self.name}@{self.host.name}"


class Cast(NamedTuple):
    """What happens to each member, or the client that plays each part."""

    limited: Member
    logged_out: Member
    killed: Member
    delegator: Member


HOSTS = Cast(limited="lab", logged_out="desk", killed="desk", delegator="lab")


@contextlib.contextmanager
def members(hosts, start, clients):
    """Yield a `Cast` of running members. `start(client, host, name, model)` is a context manager for one."""
    with contextlib.ExitStack() as stack:
        cast = [
            stack.enter_context(
                start(client, hosts[host], part.replace("_", "-"), Model(delegates=part == "delegator"))
            )
            for part, client, host in zip(Cast._fields, clients, HOSTS, strict=True)
        ]
        wait_until("desk lists every member", lambda: all(hosts["desk"].agent(one.address) for one in cast))
        try:
            yield Cast(*cast)
        finally:
            for host in hosts:
                print(host.cli("list").text, host.cli("inbox", "--sent").text, host.log[-6_000:], sep="\n")
            for one in cast:
                print(one.name, "finished", one.model.finished, "holds", one.model.held)
                one.model.abandon()
        assert not [host.name for host in hosts if "Traceback" in host.log]


class Batch:
    """A running `send --each` on `desk`. It writes to files, because nobody reads its output until it ends."""

    def __init__(self, hosts, *options, numbers=TASKS):
        tasks, self._out, self._err = (hosts.folder / name for name in ("tasks.txt", "out", "err"))
        tasks.write_text("".join(f"{task_text(number)}\n" for number in numbers))
        self._numbers, desk = numbers, hosts["desk"]
        command = [*COMMAND, "send", f"role:{ROLE}", "--any", "--each", str(tasks), "--key", "night", *options]
        env = desk.env | {"FLEETTRIO_TOKEN": desk.operator_token}
        with self._out.open("w") as out, self._err.open("w") as err:
            self._process = subprocess.Popen(command, env=env, stdin=subprocess.DEVNULL, stdout=out, stderr=err)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self._process.kill()
        self._process.wait()
        print(self.notes, self._out.read_text())

    @property
    def notes(self):
        return self._err.read_text()

    @property
    def is_running(self):
        return self._process.poll() is None

    def failures(self):
        """Wait for the end, check each answer and the exit code, and return the reason for each failed number."""
        code, failures = self._process.wait(PATIENCE_S), {}
        results = sorted(map(json.loads, self._out.read_text().splitlines()), key=lambda result: result["line"])
        for number, result in zip(self._numbers, results, strict=True):
            (message,) = result["messages"]
            if result["replies"]:
                (reply,) = result["replies"]
                assert reply["text"].startswith(answer_to(number)), result
                assert reply["text"].count("squared") == 1, result
            else:
                assert (message["state"], "detail" in message) == ("ended", True), result
                failures[number] = message["reason"]
        assert code == (FAILED if failures else 0)
        return failures


def finished(cast):
    return Counter(task.number for member in cast for task in member.model.finished)


def wait_held(*members):
    """Wait until each member has used up its allowance and is in the middle of a task, and return those numbers."""
    wait_until("they are in mid-task", lambda: all(one.model.is_held for one in members), PATIENCE_S)
    return [one.model.held[0].number for one in members]


def wait_unavailable(host, member, reason):
    def is_listed():
        if not host.agent(member.address).unavailable:
            return False
        (agent,) = (one for one in host.ok("list", "--json").json()["agents"] if one["address"] == member.address)
        outage = agent["unavailable"] or {}
        until = (outage.get("until") or 0) / 1_000  # Codex names only the minute
        has_time = reason != USAGE_LIMIT or any(reset <= until <= reset + 60 for reset in member.model.resets)
        found = (agent["status"], outage.get("reason"), bool(outage.get("text")))
        return found == ("blocked", reason, member.host is host) and has_time  # the client's text stays on its host

    wait_until(f"{host.name} lists {member.name} as unavailable ({reason})", is_listed, PATIENCE_S)


def restart_daemons(hosts, link):
    """Kill one daemon and stop the other, which then reaches the broker through `link`."""
    desk, lab = hosts
    desk.kill()
    lab.stop()
    lab.configure(hosts.uri(link.port), *hosts.logins["lab"], more="[timers]\nbeat_s = 0.5\n")
    desk.up()
    lab.up()
    hosts.wait_heard()


@contextlib.contextmanager
def cut_off(hosts, link):
    link.refuse()
    wait_until("desk misses lab", lambda: any(one.status == "unknown" for one in hosts["desk"].status().fleet.hosts))
    yield
    link.forward()


def run_night(hosts, cast, *, attempts, reset_s):
    desk, (limited, logged_out, killed, delegator) = hosts["desk"], cast
    options = ("--attempts", str(attempts)) if attempts > 1 else ()
    manage(hosts, "desk", "lab")
    for member in cast:
        member.model.allow(2)
    with Batch(hosts, *options) as batch, Proxy(hosts.broker.port) as link:
        _, without_login, cut_short, _ = wait_held(*cast)
        limited.model.fail(USAGE_LIMIT, reset_s)
        logged_out.model.fail(LOGIN)
        killed.kill()
        killed.model.abandon()
        wait_unavailable(desk, limited, USAGE_LIMIT)
        wait_unavailable(desk, logged_out, LOGIN)
        if killed.is_restarted:
            wait_held(killed)  # a crash during its delivery would leave that task in doubt

        restart_daemons(hosts, link)
        wait_unavailable(desk, logged_out, LOGIN)
        with cut_off(hosts, link):
            delegator.model.allow(1)
            wait_until("the subagent's task is done", lambda: delegator.host.agent(delegator.address).status == "idle")
        wait_held(delegator)

        limited.model.allow(2)
        limited.model.recover()
        wait_held(limited)
        for member in cast:
            member.model.allow()
        failures = batch.failures()

        if attempts > 1:
            assert failures == {}
        else:
            assert failures == {without_login: LOGIN, cut_short: "session-ended"}
            assert Counter(task.number for one in cast for task in one.model.begun) == Counter(TASKS)
        assert finished(cast) == Counter(set(TASKS) - set(failures))
        check_morning_report(hosts, failures)
        assert [item.agent for item in items(desk, "unavailable")] == [logged_out.address]

        # In the morning, no model takes up a failed task with its next one, and only those tasks are sent again.
        logged_out.model.recover()
        desk.ok("resume", logged_out.address)
        extra = dict(enumerate((one for one in cast if one is not killed or one.is_restarted), len(TASKS) + 1))
        for number, member in extra.items():
            assert desk.ok("send", member.address, task_text(number), "--wait").text.startswith(answer_to(number))
        with Batch(hosts, *options, "--rerun-failed") as again:
            assert again.failures() == {}
        assert finished(cast) == Counter([*TASKS, *extra])
        assert items(desk, "task") == []


def check_morning_report(hosts, failures):
    """Check that `desk` reports each task of the batch once, and also one that never left `lab`."""
    desk, lab = hosts
    lab.attach_filter("clerk", "echo", "filed")
    lab.ok("send", "clerk", "file it", "--wait")
    *tasks, local = desk.ok("status", "--since", "12h", "--json").json()["tasks"]
    assert (len(tasks), local["host"], local["agent"], local["answer"]) == (len(TASKS), "lab", "clerk@lab", "filed")
    for number in TASKS:
        (task,) = (one for one in tasks if (one["from"], one["request"]) == ("human@desk", task_text(number)))
        if number in failures:
            assert (task["outcome"], task["reason"]) == ("ended", failures[number]), task
        else:
            assert (task["outcome"], task["answer"].startswith(answer_to(number))) == ("answered", True), task
    assert Counter(item.reason for item in items(desk, "task")) == Counter(failures.values())


def run_with_every_member_at_its_limit(hosts, cast, *, reset_s):
    numbers = TASKS[:8]
    for member in cast:
        member.model.fail(USAGE_LIMIT, reset_s)
    with Batch(hosts, numbers=numbers) as batch:
        for member in cast:
            wait_unavailable(hosts["desk"], member, USAGE_LIMIT)

        def names_a_reset():
            resets = (time.localtime(reset) for member in cast for reset in member.model.resets)
            return any(time.strftime("until %H:%M", reset) in batch.notes for reset in resets)

        wait_until("the batch says until when it waits", names_a_reset)
        assert batch.is_running
        for member in cast:
            member.model.recover()
        assert batch.failures() == {}
    assert finished(cast) == Counter(numbers)
