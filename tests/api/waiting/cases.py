"""Every way to wait for a reply gives the same result: the command line, batches, MCP and Python.

A sender makes the message itself, and is waiting when its fate is decided. A follower comes afterwards, with the
message's id or key. To add an outcome, add a case.
"""

import asyncio
import contextlib
import dataclasses
import functools
import json
import os
import sqlite3
import sys
from collections.abc import Callable

import pytest

import fleettrio
from fleettrio._util.answers import ANSWER_FILE, omission
from fleettrio.errors import EXPIRED, FAILED, UNKNOWN, WAITING
from fleettrio.testing.waiting import BOUND_S, wait_until
from fleettrio.transports.text.frame import unframe
from tests.support.e2e.calls import call, inbox, take, wait_state
from tests.support.e2e.mcp_clients import raw_mcp_client
from tests.support.e2e.responders import new_agent
from tests.support.in_process import InProcessFleet

BODY_LIMIT = 2_000
KEY = "k"
FLAGS = {"any": "--any", "claim": "--claim", "expires_s": "--expires", "after_s": "--after"}


@pytest.fixture(scope="module")
def fleet():
    with InProcessFleet("alpha", "beta") as fleet:
        beta = fleet["beta"]
        beta.stop()
        with beta.paths.config_file.open("a") as settings:
            settings.write(f"[limits]\nbody_bytes = {BODY_LIMIT}\n")
        beta.up()
        yield fleet


class Scene:
    """A new lead on alpha, and the message that it sends to new workers on beta."""

    def __init__(self, fleet, case, folder):
        self.alpha, self.beta, self.folder = fleet["alpha"], fleet["beta"], folder
        name, self.lead = new_agent(self.alpha, "lead")
        role = f"of-{name}"
        workers = [new_agent(self.beta, role=role, **case.worker) for _ in range(case.workers)]
        self.worker_name, self.worker = workers[0]
        self.agents = [(self.alpha, name), *((self.beta, worker) for worker, _ in workers)]
        self.to = f"role:{role}" if case.workers > 1 else f"{self.worker_name}@beta"
        self.text, self.options = case.text, case.options | ({"claim": name} if "claim" in case.options else {})
        self.timeout_s = case.timeout_s

    def send(self):
        call(self.alpha, "send", self.lead, to=[self.to], body=self.text.encode(), key=KEY, **self.options)

    @functools.cached_property
    def ids(self):
        """The ids of the message's copies, first that of the worker which acts."""
        views = wait_until("the message is sent", lambda: inbox(self.alpha, self.lead, sent=True))
        return [view.msg_id for view in sorted(views, key=lambda view: view.recipient != f"{self.worker_name}@beta")]

    def reach(self, *states):
        wait_state(self.alpha, self.ids[0], *states)


@pytest.fixture
def stage(fleet, tmp_path):
    """Set up a case. Its agents are removed afterwards, which ends their programs and keeps the roster short."""
    with contextlib.ExitStack() as stack:

        def stage(case):
            scene = Scene(fleet, case, tmp_path)
            for host, name in scene.agents:
                stack.callback(call, host, "detach", name=name, forget=True)
            return scene

        yield stage


# --- what happens to the message


def nothing(_scene):
    pass


def queued(scene):
    wait_until("beta has the message", lambda: inbox(scene.beta, scene.worker))


def answer(scene, text="done"):
    call(scene.beta, "reply", scene.worker, re=take(scene.beta, scene.worker)[0].msg_id, body=text.encode())


def answer_with_only_a_file(scene):
    (file := scene.folder / "report").write_text("done")
    with fleettrio.connect(home=scene.beta.env["FLEETTRIO_HOME"], token=scene.worker) as client:
        client.receive(BOUND_S).reply(attach=[file])


def answer_and_read(scene):
    answer(scene)
    take(scene.alpha, scene.lead)


def answer_and_damage(scene):
    answer(scene)
    (reply,) = take(scene.alpha, scene.lead)
    scene.alpha.stop()
    with contextlib.closing(sqlite3.connect(scene.alpha.paths.store)) as store, store:
        assert store.execute("DELETE FROM bus WHERE msg_id = ?", [reply.msg_id]).rowcount
    scene.alpha.up()


def take_only(scene):
    take(scene.beta, scene.worker)
    scene.reach("drained")


def end_as(state, reason):
    """Store the outcome that the worker's host reports only after a long time. Unit tests cover how it arises."""

    def act(scene):
        take_only(scene)
        scene.alpha.stop()
        with contextlib.closing(sqlite3.connect(scene.alpha.paths.store)) as store, store:
            change = "UPDATE outbox SET state = ?, reason = ?, answer = 'ended', progress = 'begun' WHERE msg_id = ?"
            assert store.execute(change, [state, reason, scene.ids[0]]).rowcount
        scene.alpha.up()

    return act


def cancel(scene):
    call(scene.alpha, "cancel", scene.lead, id=scene.ids[0])


def recall(scene):
    queued(scene)
    cancel(scene)


def recall_while_offered(scene):
    """The worker disconnects without acknowledging, so nobody knows whether it read the message."""
    with scene.beta.client(scene.worker) as client:
        wait_until("the worker fetches the message", lambda: client.call("pull", {"wait_s": 1}).messages)
        cancel(scene)


@dataclasses.dataclass
class Case:
    result: tuple
    """The exit code, the message's state and the replies."""
    act: Callable = nothing
    options: dict = dataclasses.field(default_factory=dict)
    text: str = "job"
    worker: dict = dataclasses.field(default_factory=dict)
    workers: int = 1
    timeout_s: int = 50
    is_live: bool = True
    """Whether it can happen while a sender waits."""


ANSWERED = (0, "answered", ["done"])
LONG = "x" * (BODY_LIMIT + 1)
CUT = "half" + omission("the rest is lost").rstrip()
TALKER = [sys.executable, "-P", "-m", "fleettrio.testing.agents.talker", "--log", os.devnull]
CASES = {
    "answered": Case(ANSWERED, answer),
    "already-read": Case(ANSWERED, answer_and_read, is_live=False),
    "only-a-file": Case((0, "answered", ["See the attached files."]), answer_with_only_a_file),
    "empty-reply": Case((FAILED, "ended", []), worker={"command": [*TALKER, "--answer", ""], "stream": True}),
    "lost-reply": Case((FAILED, "answered", []), answer_and_damage, is_live=False),
    "failed-turn": Case((FAILED, "ended", []), worker={"command": [*TALKER, "--fail"], "stream": True}),
    "long-answer": Case((0, "answered", [LONG]), worker={"command": [*TALKER, "--answer", LONG], "stream": True}),
    "cut-answer": Case((FAILED, "answered", [CUT]), functools.partial(answer, text=CUT)),
    "quoted-mark": Case((0, "answered", [f"{CUT}\nok"]), functools.partial(answer, text=f"{CUT}\nok"), is_live=False),
    "still-running": Case((FAILED, "ended", []), end_as("injected", "still-running"), is_live=False),
    "unconfirmed-ended": Case((UNKNOWN, "unconfirmed", []), end_as("unconfirmed", "not-observed"), is_live=False),
    "refused": Case((FAILED, "failed", []), text="x" * (BODY_LIMIT + 1)),
    "expired": Case((EXPIRED, "expired", []), options={"expires_s": 0.5}),
    "recalled": Case((FAILED, "recalled", []), recall),
    "unconfirmed": Case((UNKNOWN, "unconfirmed", []), recall_while_offered, timeout_s=0, is_live=False),
    "unanswered": Case((WAITING, "drained", []), take_only, timeout_s=0, is_live=False),
    "pool": Case(ANSWERED, answer, {"any": True}),
    "pool-unconfirmed": Case(
        (UNKNOWN, "unconfirmed", []), recall_while_offered, {"any": True}, timeout_s=0, is_live=False
    ),
    "claim": Case(ANSWERED, answer, {"claim": ""}, workers=3),
    "claim-already-read": Case(ANSWERED, answer_and_read, {"claim": ""}, workers=3, is_live=False),
    "scheduled": Case((WAITING, "scheduled", []), options={"after_s": 3_600}, timeout_s=0),
    "scheduled-answered": Case(ANSWERED, answer, {"after_s": 0.5}),
    "scheduled-cancelled": Case((FAILED, "recalled", []), cancel, {"after_s": 3_600}),
}


# --- the interfaces. Each returns the exit code, the state or the reason of an error, and the replies.


def state_of(messages):
    (state,) = {message["state"] for message in messages}
    return state


def command(scene, *arguments, given=b""):
    timeout = ("--timeout", str(scene.timeout_s))
    done = scene.alpha.cli(*arguments, *timeout, token=scene.lead, given=given)
    assert done.out, done.err
    return done


def send_wait(scene):
    options = [FLAGS[name] + ("" if value is True else f"={value}") for name, value in scene.options.items()]
    done = command(scene, "send", scene.to, scene.text, *options, "--key", KEY, "--wait", "--json")
    result = done.json()  # it lists the copies that lost a claim too
    shown = [message for message in result["messages"] if message["msg_id"] == scene.ids[0]]
    return done.code, state_of(shown), [reply["text"] for reply in result["answers"]]


def batch(done):
    first, *others = (json.loads(line) | {"line": 0} for line in done.out.splitlines())
    assert all(other == first for other in others)
    state = first["error"]["reason"] if "error" in first else state_of(first["messages"])
    return done.code, state, [reply["text"] for reply in first["replies"]]


def send_lines(scene):
    line = json.dumps({"to": scene.to, "text": scene.text, "key": KEY, **scene.options})
    return batch(command(scene, "send", "--lines", "--wait", given=line.encode()))


def wait_command(scene):
    return batch(command(scene, "wait", *scene.ids))


def tool(scene, name, **arguments):
    """A tool has no exit code. It is an error for a failure, and names a next step while the message is pending."""
    with raw_mcp_client(scene.alpha, scene.lead) as client:
        client.initialize()
        result = client.call(name, wait_s=scene.timeout_s, **arguments)
        client.call("fleet_read")  # acknowledges the reply
    data = result["structuredContent"]
    state = data.get("reason") or state_of(data["sent"])
    if result.get("isError"):
        code = EXPIRED if state == "expired" else FAILED
    else:
        code = UNKNOWN if state == "unconfirmed" else WAITING if "next" in data else 0
    return code, state, [whole_text(scene, message) for message in data.get("messages", ())]


def whole_text(scene, message):
    """A model gets the beginning of a long answer, and is told where the rest is."""
    if ANSWER_FILE not in message["text"]:
        return unframe(message["text"])
    return call(scene.alpha, "download", scene.lead, id=message["id"], name=ANSWER_FILE, offset=0).data.decode()


def fleet_send(scene):
    return tool(scene, "fleet_send", to=scene.to, text=scene.text, wait="answer", **scene.options)


def fleet_poll(scene):
    return tool(scene, "fleet_poll", re=scene.ids)


def python(scene, operation, *, is_async=False):
    async def in_async():
        async with fleettrio.connect_async(**where) as client:
            return await operation(client)

    def in_blocking():
        with fleettrio.connect(**where) as client:
            return operation(client)

    where = {"home": scene.alpha.env["FLEETTRIO_HOME"], "token": scene.lead}
    try:
        return 0, "answered", [(asyncio.run(in_async()) if is_async else in_blocking()).text]
    except fleettrio.MessageError as error:
        replies = [error.progress] * (error.reason == "incomplete")
        return error.exit_code, state_of({"state": view.state} for view in error.deliveries), replies
    except fleettrio.CallFailed as error:
        return error.exit_code, error.reason, []


def request(scene, **form):
    options = {"key": KEY, "timeout_s": scene.timeout_s, **scene.options}
    return python(scene, lambda client: client.request(scene.to, scene.text, **options), **form)


def map_one(scene):
    return python(scene, lambda client: next(client.map(scene.to, [scene.text], timeout_s=50, **scene.options)))


def wait_method(scene, **form):
    return python(scene, lambda client: client.wait(scene.ids[0], timeout_s=scene.timeout_s), **form)


BY_KEY = {"send": send_wait, "lines": send_lines, "request": request}
BY_ID = {
    "wait": wait_command,
    "fleet_poll": fleet_poll,
    "client_wait": wait_method,
    "async_wait": functools.partial(wait_method, is_async=True),
}
SENDERS = BY_KEY | {
    "fleet_send": fleet_send,
    "async_request": functools.partial(request, is_async=True),
    "map": map_one,
}
NO_SUCH_OPTION = {
    "claim": ("request", "async_request", "map"),
    "after_s": ("request", "async_request", "map", "fleet_send"),
}


def offering(interfaces, case):
    """Return the interfaces that have the case's options."""
    lacking = {name for option in case.options for name in NO_SUCH_OPTION.get(option, ())}
    return {name: interface for name, interface in interfaces.items() if name not in lacking}


def check(scene, case, result, interface):
    assert result == case.result, interface
    assert inbox(scene.alpha, scene.lead) == [], "the reply is acknowledged"
    assert len(inbox(scene.alpha, scene.lead, sent=True)) == case.workers, "nothing is sent twice"
