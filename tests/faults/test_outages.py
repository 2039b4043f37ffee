"""When the broker is down, unreachable, frozen or short of memory, a send returns within 5 s and is resolved later.

alpha reaches the broker through a proxy, and beta directly. Durations are measured from outside, up to the exit of the
command.
"""

import contextlib
import dataclasses
import fcntl
import functools
import statistics
import sys
import termios
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from fleettrio.schema import Confirm, Pull, Pulled, Send, SendResult
from fleettrio.testing.broker_node import BrokerNode
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import Host, Outcome
from fleettrio.testing.proxy import Proxy
from fleettrio.testing.waiting import wait_until
from tests.faults.pair import ROUNDS
from tests.support.e2e.calls import attach, call, view, wait_state

SEND_LIMIT_S = 5.0
"""The limit in guarantee P6, for a machine that is not overloaded."""
RECONNECT_S = 60.0
"""A generous limit: reconnecting should take two seconds."""
SAMPLES = 9
BROKER_WAIT_MS = 2_000.0
"""Below the timeout for an unresponsive broker (4 s), but above the delays of a busy machine."""
BEAT_S = 4
HEARTBEAT_S = 2
"""A short AMQP heartbeat for tests that lose the connection. Detection takes three intervals plus three seconds."""
INBOXES = 20

Report = Callable[[str], None]


@dataclasses.dataclass(frozen=True, slots=True)
class PendingSend:
    """A `fleettrio send` process that is waiting for EOF on its standard input."""

    process: Any

    def end(self) -> Outcome:
        """Close standard input and wait for the command. The outcome's duration starts now."""
        started = time.monotonic()
        out, err = self.process.communicate(timeout=90)
        return Outcome("send", self.process.returncode, out, err.decode(), time.monotonic() - started)


def _unread(pipe: int) -> int:
    """Count the unread bytes in a pipe."""
    return int.from_bytes(fcntl.ioctl(pipe, termios.FIONREAD, bytes(4)), sys.byteorder)


class ProxiedFleet:
    """The operator and an agent on alpha, a pull worker on beta, and a proxy between alpha and the broker.

    The operator sends the messages, because repeated texts between agents would be held as a loop.
    """

    def __init__(self, fleet: Fleet, proxy: Proxy) -> None:
        assert fleet.broker is not None
        self.fleet, self.proxy, self.broker = fleet, proxy, fleet.broker
        self.alpha, self.beta = fleet["alpha"], fleet["beta"]
        self.operator, self.local_agent = self.alpha.operator_token, attach(self.alpha, "local-agent")
        self.worker = attach(self.beta, "worker")
        wait_until("alpha lists the worker", lambda: self.alpha.agent("worker@beta"))

    def restart(self, heartbeat_s: int = 30, port: int = 0) -> None:
        """Restart alpha so that it reaches the broker through the proxy, or directly through `port`."""
        self.alpha.stop()
        more = f"heartbeat_s = {heartbeat_s}\n[timers]\nbeat_s = {BEAT_S}\n"
        self.alpha.configure(self.fleet.uri(port or self.proxy.port), *self.fleet.logins["alpha"], more=more)
        self.alpha.up()
        self.wait_consuming()

    def wait_consuming(self) -> None:
        """Wait until alpha consumes all its inboxes, which happens shortly after it connects."""
        tokens = {"human@alpha": self.operator, "local-agent@alpha": self.local_agent}
        wait_until("beta can send", lambda: self._probe([*tokens]))
        for address, token in tokens.items():
            wait_until(f"{address} has its message", functools.partial(_pull_all, self.alpha, token))

    def _probe(self, to: list[str]) -> bool:
        with self.beta.client() as client:
            result: SendResult = client.call("send", Send(to=to, body=b"are you there?"))
        return {message.exit_code for message in result.messages} <= {0, 6}

    def send(self, body: str) -> Outcome:
        return self.alpha.cli("send", "worker@beta", body, "--json", token=self.operator)

    def begin(self, body: str) -> PendingSend:
        """Start a send that blocks reading its body, so that start-up time is excluded from the measurement."""
        process = self.alpha.popen("send", "worker@beta", "-", "--json", token=self.operator)
        process.stdin.write(body.encode())
        process.stdin.flush()
        wait_until("the command reads its body", lambda: not _unread(process.stdin.fileno()))
        return PendingSend(process)

    def pull(self) -> list[str]:
        """Pull the worker's queued messages and return their bodies in order."""
        return _pull_all(self.beta, self.worker)

    def local_ms(self) -> float:
        """Measure the median duration of a send within alpha, in milliseconds."""
        elapsed = []
        with self.alpha.client(self.operator) as client:
            for number in range(SAMPLES):
                started = time.perf_counter()
                client.call("send", Send(to=["local-agent"], body=f"{number}".encode()))
                elapsed.append(time.perf_counter() - started)
        assert len(_pull_all(self.alpha, self.local_agent)) == SAMPLES
        return 1_000 * statistics.median(elapsed)


def _pull_all(host: Host, token: str) -> list[str]:
    bodies: list[str] = []
    with host.client(token) as client:
        while True:
            pulled: Pulled = client.call("pull", Pull(limit=200))
            if not pulled.messages:
                return bodies
            bodies += [message.body.decode() for message in pulled.messages]
            client.call("confirm", Confirm(pulled.cursor))


@pytest.fixture(scope="module")
def net(broker: BrokerNode) -> Iterator[ProxiedFleet]:
    timers = f"[timers]\nbeat_s = {BEAT_S}\n"
    with Proxy(broker.port) as proxy, Fleet(broker, "alpha", "beta", more=timers) as fleet:
        net = ProxiedFleet(fleet, proxy)
        net.restart()
        yield net


FAULTS: dict[str, tuple[Callable[[ProxiedFleet], None], Callable[[ProxiedFleet], None]]] = {
    "black-holed": (lambda net: net.proxy.black_hole(), lambda net: net.proxy.forward()),
    "frozen": (lambda net: net.broker.freeze(), lambda net: net.broker.thaw()),
    "alarm": (lambda net: net.broker.raise_memory_alarm(), lambda net: net.broker.clear_alarm()),
    "refused": (lambda net: net.proxy.refuse(), lambda net: net.proxy.forward()),
}
"""Fault name → (function that injects it, function that clears it)."""
FROZEN = pytest.param("frozen", marks=pytest.mark.needs_rabbitmq("freezes the node"))
ALARM = pytest.param("alarm", marks=pytest.mark.needs_rabbitmq("raises a memory alarm"))


@contextlib.contextmanager
def outage(net: ProxiedFleet, fault: str) -> Iterator[None]:
    inject, clear = FAULTS[fault]
    inject(net)
    try:
        yield
    finally:
        clear(net)


def _message(done: Outcome) -> dict[str, Any]:
    found: dict[str, Any] = done.json()["messages"][0]
    return found


def _expect_exit(done: Outcome, code: int) -> str:
    """Check the exit code and return the message id."""
    assert done.code == code, f"{done.command}: exit {done.code}\n{done.text}{done.err}"
    return str(_message(done)["msg_id"])


def _lost_sessions(host: Host) -> int:
    return host.log.count("session lost")


@pytest.mark.release
@pytest.mark.parametrize("fault", ["black-holed", FROZEN])
def test_unresponsive_broker_leaves_outcome_unknown_until_late_confirm(net: ProxiedFleet, fault: str) -> None:
    written, later = [], []
    losses = _lost_sessions(net.alpha)
    for number in range(ROUNDS):
        body = f"written in round {number}, {fault}"
        sending = net.begin(body)
        with outage(net, fault):
            written.append(sending.end())
            later.append(net.send("and one more"))
            assert net.local_ms() > 0
        msg_id = _expect_exit(written[-1], 5)
        assert _message(later[-1])["reason"] == "broker-unreachable"
        _expect_exit(later[-1], 8)
        wait_state(net.alpha, msg_id, "held")
        assert net.pull() == [body], "only the published message may arrive, not the refused one"
        wait_state(net.alpha, msg_id, "drained")
        net.alpha.wait_broker("connected")
    assert _lost_sessions(net.alpha) == losses, "the late confirm must arrive in the same session"


@pytest.mark.release
@pytest.mark.needs_rabbitmq("raises a memory alarm")
def test_alarm_leaves_published_message_unknown_and_fails_later_sends(net: ProxiedFleet) -> None:
    written, later = [], []
    for number in range(ROUNDS):
        body = f"written in round {number} of the alarm"
        try:
            written.append(_send_into_alarm(net, body))
            net.alpha.wait_broker("blocked")
            later.append(net.send("and one more"))
            assert net.local_ms() > 0
        finally:
            net.broker.clear_alarm()
        msg_id = _expect_exit(written[-1], 5)
        assert _message(later[-1])["reason"] == "broker-blocked"
        _expect_exit(later[-1], 8)
        wait_state(net.alpha, msg_id, "held")
        assert net.pull() == [body]
        wait_state(net.alpha, msg_id, "drained")
        for host in (net.alpha, net.beta):
            host.wait_broker("connected")


def _send_into_alarm(net: ProxiedFleet, body: str) -> Outcome:
    """Publish during an alarm, before the daemon knows of it.

    The broker announces an alarm in response to the first publish, which could be a heartbeat. So the proxy holds
    all traffic until the daemon has published this message.
    """
    sending = net.begin(body)
    with ThreadPoolExecutor() as pool:
        with outage(net, "black-holed"):
            net.broker.raise_memory_alarm()
            done = pool.submit(sending.end)
            wait_until(
                "the message is published", lambda: view(net.alpha, "@last").state in ("written", "outcome-unknown")
            )
        return done.result()


@pytest.mark.release
@pytest.mark.parametrize("fault", ["black-holed", FROZEN])
def test_heartbeat_timeout_ends_the_session_but_not_the_daemon(net: ProxiedFleet, fault: str, report: Report) -> None:
    net.restart(HEARTBEAT_S)
    pid, losses = net.alpha.pid, _lost_sessions(net.alpha)
    body = f"written before the link was lost, {fault}"
    sending = net.begin(body)
    with outage(net, fault):
        started = time.monotonic()
        msg_id = _expect_exit(sending.end(), 5)
        wait_until("the session is lost", lambda: _lost_sessions(net.alpha) > losses)
        elapsed = time.monotonic() - started
        net.alpha.wait_broker("connecting")
        _expect_exit(net.send("and one more"), 8)
        assert net.local_ms() > 0
    cleared = time.monotonic()
    net.alpha.wait_broker("connected")
    reconnect_s = time.monotonic() - cleared
    assert net.alpha.is_up
    assert net.alpha.pid == pid
    wait_state(net.alpha, msg_id, "held")
    assert net.pull() == [body], "the message must arrive exactly once, whether or not its first copy did"
    report(f"broker {fault}, heartbeat {HEARTBEAT_S} s: lost after {elapsed:.1f} s, reconnected in {reconnect_s:.1f} s")
    net.restart()  # the other tests need the long heartbeat interval


@pytest.mark.release
def test_message_lost_in_transit_is_not_resent_once_it_is_cancelled(net: ProxiedFleet) -> None:
    sending = net.begin("never seen again")
    with outage(net, "black-holed"):
        msg_id = _expect_exit(sending.end(), 5)
        net.proxy.refuse()
        net.alpha.wait_broker("connecting")
        lost = view(net.alpha, msg_id)
        assert (lost.exit_code, "do not resend" in lost.sentence) == (5, True)
        call(net.alpha, "cancel", net.operator, id=msg_id)
    net.alpha.wait_broker("connected")
    net.wait_consuming()
    wait_state(net.alpha, msg_id, "recalled")
    assert net.pull() == []


@pytest.mark.parametrize("fault", ["black-holed", "refused"])
def test_without_a_broker_at_the_start_a_send_fails_and_is_not_queued(
    net: ProxiedFleet, fault: str, report: Report
) -> None:
    net.alpha.stop()
    with outage(net, fault):
        net.alpha.up(broker=("connecting",))
        later = [net.send(f"while offline, {number}") for number in range(ROUNDS)]
        assert net.local_ms() > 0
    for done in later:
        _expect_exit(done, 8)
    net.alpha.wait_broker("connected")
    _expect_exit(net.send("after connecting"), 0)
    wait_until("the message is queued", lambda: net.beta.agent("worker@beta").waiting)  # type: ignore[union-attr]
    assert net.pull() == ["after connecting"]
    worst = max(done.seconds for done in later)
    report(f"broker {fault} at the start: exit 8 after at most {worst:.2f} s, {ROUNDS} rounds")


@pytest.mark.release
@pytest.mark.needs_rabbitmq("kills the node")
def test_hosts_reconnect_promptly_after_a_broker_restart(net: ProxiedFleet, report: Report) -> None:
    net.restart(port=net.broker.port)
    names = [f"agent-{number}" for number in range(INBOXES)]
    tokens = {name: attach(net.alpha, name) for name in names}
    addresses = [f"{name}@alpha" for name in names]
    wait_until("beta lists all agents", lambda: all(net.beta.agent(address) for address in addresses))
    net.broker.kill()
    for host in (net.alpha, net.beta):
        host.wait_broker("connecting")
    net.broker.start()
    opened = time.monotonic()
    for host in (net.alpha, net.beta):
        host.wait_broker("connected", limit_s=RECONNECT_S)
    connected = time.monotonic() - opened
    # The broker may have lost queues that were declared just before it was killed. alpha redeclares them.
    wait_until("alpha's inboxes are open", lambda: all(net.alpha.agent(a).inbox == "open" for a in addresses))  # type: ignore[union-attr]
    with net.beta.client(net.worker) as client:
        sent: SendResult = client.call("send", Send(to=addresses, body=b"are you there?"))
    assert {message.exit_code for message in sent.messages} == {0}
    wait_until("all inboxes are filled", lambda: all(net.alpha.agent(a).waiting for a in addresses))  # type: ignore[union-attr]
    filled = time.monotonic() - opened
    report(
        f"broker killed and restarted: both hosts back {connected:.2f} s after its port opened, "
        f"a message in each of {INBOXES} inboxes after {filled:.2f} s"
    )
    for token in tokens.values():
        assert _pull_all(net.alpha, token) == ["are you there?"]
    net.restart()  # the other tests need the proxy


@pytest.mark.timing
@pytest.mark.parametrize("fault", ["black-holed", FROZEN, ALARM, "refused"])
def test_during_an_outage_remote_sends_fail_in_time_and_local_sends_stay_fast(net, fault, report):
    usual_ms = net.local_ms()
    first, second = net.begin("first"), net.begin("second")
    with outage(net, fault):
        sends = [first.end(), second.end()]
        during_ms = net.local_ms()
    slowest_s = max(done.seconds for done in sends)
    report(f"{fault}: remote send {slowest_s:.2f} s; local send {during_ms:.1f} ms, usually {usual_ms:.1f} ms")
    assert {done.code for done in sends} <= {5, 8}
    assert slowest_s < SEND_LIMIT_S + net.alpha.cli("status").seconds  # allows for the command's own overhead
    assert during_ms < usual_ms + BROKER_WAIT_MS
