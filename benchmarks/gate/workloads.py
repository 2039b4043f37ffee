"""Count what both daemons spend on a hop, round trip, same-host message or pool task of 1 KiB, and on a heartbeat.

Each count includes the work that follows delivery: acknowledgements, receipts, deferred commits and the checkpoint.
"""

import dataclasses
import itertools
import pathlib
import random
from collections import Counter
from collections.abc import Callable, Iterable, Mapping

import msgspec

from benchmarks.gate.cachegrind import CountingFailed
from benchmarks.gate.lock_step import Caller, LockStep, open_lock_step
from fleettrio.client.pace import Pace
from fleettrio.schema import Attach, Confirm, Empty, Pull, Reply, Send, SendMany, Show, Wait
from fleettrio.schema.messages import Ack, Watch
from fleettrio.schema.work import Result, Work

_BODY = random.Random(0).randbytes(1024)  # noqa: S311 - sample data
_LARGE_BODY = _BODY * 256
_BATCH = 64
_INBOXES = 30
_HANDLER_S = 0.0001
_TASK = Send(to=["far@beta"], body=b"", any=True, wants_reply=True, call=True, depth=1)
_PULL = Pull(limit=200, wait_s=50)
_BEAT_MS = 5_000
"""A jump of this size restarts the interval between presence heartbeats, so that none falls within a workload."""
_LONGEST_BEAT_MS = 5_501
_ROSTER_MS = 3_001
"""After a heartbeat that shows a change, the roster is requested within this time, which differs between runs."""
_DRAIN_MS = (10, 20, 40, 80, 150, 300, 300)
"""The clock's steps after a workload, during which deferred work must finish."""


class _Agents:
    """An operator on alpha and a pull agent on each host."""

    def __init__(self, hosts: LockStep) -> None:
        self.hosts = hosts
        self._keys = map("task-{:04}".format, itertools.count())
        self.operator = hosts.connect("alpha")
        self.near = hosts.connect("alpha", self._attach("near", "alpha"))
        self._far_token = self._attach("far", "beta")
        self.far = hosts.connect("beta", self._far_token)
        self._readers: dict[str, Caller] = {}
        self._pace = Pace()
        self._working = 0
        """The id of an idle worker's open request."""
        self._unacknowledged: list[str] = []
        """The id of the reply to the latest single call."""
        hosts.wait("alpha to list the agent on beta", lambda: self._room() is not None)

    def _attach(self, name: str, host: str) -> str:
        return str(self.hosts.connect(host).call("attach", Attach(name=name, takes="pull"))["token"])

    def _room(self) -> int | None:
        """Return the room of the agent on beta, as alpha knows it."""
        agents = self.operator.call("status", Empty())["fleet"]["agents"]
        return next((agent["room"] for agent in agents if agent["address"] == "far@beta"), None)

    def hop(self) -> list[str]:
        return self._send_batch("far@beta", self.far)

    def local(self) -> list[str]:
        return self._send_batch("near@alpha", self.near)

    def _send_batch(self, address: str, reader: Caller) -> list[str]:
        pulling = reader.begin("pull", _PULL)
        self.hosts.settle()
        results = self.operator.call("send_many", SendMany([Send(to=[address], body=_BODY)] * _BATCH))["results"]
        sent, received = [view["msg_id"] for result in results for view in result["messages"]], list[str]()
        while True:
            pulled = reader.result(pulling)
            received += [message["msg_id"] for message in pulled["messages"]]
            reader.call("confirm", Confirm(pulled["cursor"]))
            if len(received) >= len(sent):
                break
            pulling = reader.begin("pull", _PULL)
        if received != sent or len(sent) != _BATCH:
            raise CountingFailed(f"of {_BATCH} messages, {len(sent)} were accepted and {len(received)} arrived")
        return sent

    def large(self) -> list[str]:
        return self._send_singly({"far@beta": self.far}, 4, _LARGE_BODY)

    def open_inboxes(self) -> None:
        names = [f"reader{number}" for number in range(_INBOXES)]
        self._readers = {f"{name}@beta": self.hosts.connect("beta", self._attach(name, "beta")) for name in names}
        self.hosts.sleep(_LONGEST_BEAT_MS)
        self.hosts.sleep(_ROSTER_MS)

    def inboxes(self) -> list[str]:
        return self._send_singly(self._readers, 2, _BODY)

    def _send_singly(self, readers: Mapping[str, Caller], each: int, body: bytes) -> list[str]:
        """Send `each` messages to each reader in turn, with a request for each message."""
        pulls = {reader: reader.begin("pull", _PULL) for reader in readers.values()}
        self.hosts.settle()
        sends = [self.operator.begin("send", Send(to=[address], body=body)) for address in [*readers] * each]
        sent, received = [self.operator.result(send)["messages"][0]["msg_id"] for send in sends], Counter[Caller]()
        while pulls:
            pulled = {reader: reader.result(pull) for reader, pull in pulls.items()}
            confirms = {reader: reader.begin("confirm", Confirm(got["cursor"])) for reader, got in pulled.items()}
            for reader, confirm in confirms.items():
                reader.result(confirm)
                received[reader] += len(pulled[reader]["messages"])
            pulls = {reader: reader.begin("pull", _PULL) for reader in pulls if received[reader] < each}
        return sent

    def round_trip(self) -> list[str]:
        pulling = self.far.begin("pull", _PULL)
        (sent,) = self.operator.call("send", Send(to=["far@beta"], body=_BODY, wants_reply=True))["messages"]
        waiting = self.operator.begin("wait", Wait(ids=[sent["msg_id"]]))
        (request,) = self.far.result(pulling)["messages"]
        self.far.call("reply", Reply(re=request["msg_id"], body=_BODY))
        waited = self.operator.result(waiting)
        if [answer["re"] for answer in waited["answers"]] != [sent["msg_id"]]:
            raise CountingFailed("a request got no reply")
        self.operator.call("confirm", Confirm(waited["cursor"]))
        return [sent["msg_id"]]

    def start_worker(self, room: int = _BATCH) -> None:
        """Replace the client on beta by a new worker."""
        self.hosts.disconnect(self.far)
        self.far = self.hosts.connect("beta", self._far_token)
        self.far.call("work", Work(room=room))
        self.hosts.wait("alpha to know the worker's room", lambda: self._room() == room)
        self.hosts.sleep(_LONGEST_BEAT_MS)
        self.hosts.sleep(_ROSTER_MS)

    def start_idle_worker(self) -> None:
        self.start_worker()
        self._working = self.far.begin("work", Work(room=_BATCH, limit=_BATCH, wait_s=50))

    def start_default_worker(self) -> None:
        """Warm up the daemons with another worker, so that this one has yet to learn that its handler is quick."""
        self.start_idle_worker()
        self.call()
        self.near.call("ack", Ack(self._unacknowledged))
        self._pace = Pace()
        self.start_worker(self._pace.prefetch)

    def _next_task(self) -> Send:
        key = next(self._keys)
        return msgspec.structs.replace(_TASK, body=key.encode() + _BODY[len(key) :], key=key)

    def call(self) -> list[str]:
        """Make the calls of a `request` that follows another, and those of `serve`."""
        self.near.begin("ack", Ack(self._unacknowledged, background=True))
        self.hosts.settle()
        (sent,) = self.near.call("send", self._next_task())["messages"]
        waiting = self.near.begin("wait", Wait([sent["msg_id"]], max_answers=1, changes=True))
        results = [Result(each["msg_id"], _BODY) for each in self.far.result(self._working)["messages"]]
        self._working = self.far.begin("work", Work(room=_BATCH, results=results, limit=_BATCH, wait_s=50))
        (reply,) = self.near.result(waiting)["answers"]
        self._unacknowledged = [reply["msg_id"]]
        return [sent["msg_id"]]

    def task(self) -> list[str]:
        return self._map(self._serve_with_prefetch)

    def default_task(self) -> list[str]:
        return self._map(self._serve_by_default)

    def _serve_with_prefetch(self) -> None:
        done = 0
        while done < _BATCH:
            fetched = self.far.call("work", Work(room=_BATCH, limit=_BATCH, wait_s=50))["messages"]
            self.far.call("work", Work(room=_BATCH, results=[Result(each["msg_id"], _BODY) for each in fetched]))
            done += len(fetched)

    def _serve_by_default(self) -> None:
        pace = self._pace
        results: list[Result] = []
        done = 0
        while done < _BATCH:
            work = Work(room=pace.prefetch, results=results, limit=pace.fetch, wait_s=50)
            results = [Result(each["msg_id"], _BODY) for each in self.far.call("work", work)["messages"]]
            for _ in results:
                pace.record(_HANDLER_S)
            pace.update(0.0)
            done += len(results)
        self.far.call("work", Work(room=pace.prefetch, results=results))

    def _map(self, serve: Callable[[], None]) -> list[str]:
        """Run a batch with the calls that `map` makes."""
        tasks = [msgspec.structs.replace(self._next_task(), queue=True) for _ in range(_BATCH)]
        sent = [result["messages"][0]["msg_id"] for result in self.near.call("send_many", SendMany(tasks))["results"]]
        watching = self.near.begin("watch", Watch(sent, limit_s=50))
        serve()
        done = _BATCH
        while done:
            replies = [outcome["reply"]["msg_id"] for outcome in self.near.result(watching)["outcomes"]]
            for ack in [self.near.begin("ack", Ack([reply])) for reply in replies]:
                self.near.result(ack)
            if done := done - len(replies):
                watching = self.near.begin("watch", Watch(limit_s=50))
        return sent

    def heartbeat(self) -> list[str]:
        """Let each host send one heartbeat, and return the senders."""
        self.hosts.sleep(_LONGEST_BEAT_MS)
        return ["alpha", "beta"]

    def upkeep(self) -> list[str]:
        """Have beta restore its topology and count its queues, which `doctor` does before it sends a test message."""
        checks = self.far.call("doctor", Empty())["checks"]
        if not any(check["name"] == "message path" and check["ok"] for check in checks):
            raise CountingFailed("the test message did not come back, so no whole round was counted")
        return ["beta"]

    def check_receipt(self, sent: list[str]) -> None:
        shown = self.operator.call("show", Show(id=sent[-1]))["messages"]
        last = next(view for view in shown if view["msg_id"] == sent[-1])
        if last["state"] not in ("drained", "answered"):
            raise CountingFailed(f"the last message is still {last['state']}, so its receipt was not counted")

    def check_online(self, _: list[str]) -> None:
        for caller in (self.near, self.far):
            if any(host["status"] != "up" for host in caller.call("status", Empty())["fleet"]["hosts"]):
                raise CountingFailed("a host is not online, so its heartbeats were not counted")


@dataclasses.dataclass(frozen=True, slots=True)
class _Workload:
    run: Callable[[_Agents], list[str]]
    """Perform one round and return one name for each item that it counts, such as the id of a message."""
    warm_up: int
    rounds: int
    pause_ms: int
    """The time between rounds. It is about what a round takes at full speed."""
    check: Callable[[_Agents, list[str]], None] = _Agents.check_receipt
    """Raise `CountingFailed` if the work on these items did not finish."""
    prepare: Callable[[_Agents], None] = lambda _: None


WORKLOADS = {
    "hop": _Workload(_Agents.hop, 2, 8, 15),
    "round-trip": _Workload(_Agents.round_trip, 10, 24, 8),
    "local": _Workload(_Agents.local, 2, 8, 10),
    "large": _Workload(_Agents.large, 1, 3, 30),
    "heartbeat": _Workload(_Agents.heartbeat, 2, 60, 0, _Agents.check_online),
    "task": _Workload(_Agents.task, 1, 4, 50, prepare=_Agents.start_worker),
    "default-task": _Workload(_Agents.default_task, 0, 1, 50, prepare=_Agents.start_default_worker),
    "call": _Workload(_Agents.call, 2, 24, 8, prepare=_Agents.start_idle_worker),
    "inboxes": _Workload(_Agents.inboxes, 1, 3, 50, prepare=_Agents.open_inboxes),
    "upkeep": _Workload(_Agents.upkeep, 1, 1, 0, _Agents.check_online),  # last, so that those inboxes count
}


def count_messages(
    folder: pathlib.Path, names: Iterable[str], env: Mapping[str, str], *, under_valgrind: bool
) -> dict[str, dict[str, float]]:
    """Return each workload's counts per message, round trip, task or heartbeat. Raises `CountingFailed`."""
    with open_lock_step(folder, env, under_valgrind=under_valgrind) as hosts:
        agents = _Agents(hosts)
        return {name: _count(agents, WORKLOADS[name]) for name in names}


def _count(agents: _Agents, workload: _Workload) -> dict[str, float]:
    workload.prepare(agents)
    agents.hosts.sleep(_BEAT_MS)
    _repeat(agents, workload, workload.warm_up)
    before = agents.hosts.totals()
    sent = _repeat(agents, workload, workload.rounds)
    after = agents.hosts.totals()
    workload.check(agents, sent)
    return {name: (after[name] - before[name]) / len(sent) for name in after}


def _repeat(agents: _Agents, workload: _Workload, rounds: int) -> list[str]:
    sent = []
    for _ in range(rounds):
        sent += workload.run(agents)
        agents.hosts.sleep(workload.pause_ms)
    for milliseconds in _DRAIN_MS:
        agents.hosts.sleep(milliseconds)
    return sent
