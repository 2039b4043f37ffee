"""The broker is away, silent, frozen or short of memory: who sends is told within 5 s, and told the truth later.

alpha reaches the broker through a proxy, beta directly. Times are measured from outside: from the start of a command
to its exit.
"""

from __future__ import annotations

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

from fleettrio.schema import Attach, Attached, Confirm, MessageView, Pull, Pulled, Send, SendResult, Show, Shown
from fleettrio.testing.broker_node import BrokerNode
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import Host, Outcome
from fleettrio.testing.proxy import Proxy
from fleettrio.testing.waiting import wait_until
from tests.faults.pair import ROUNDS, attach

PROMISED_S = 5.0
"""What the product promises (P6) on a machine that has time."""
AGAIN_S = 60.0
"""Generous: two seconds are promised."""
SAMPLES = 60
BROKER_WAIT_MS = 2_000.0
"""Less than anything here waits for a broker that does not answer (4 s), and more than a busy machine takes."""
BEAT_S = 4
HEARTBEAT_S = 2
"""A short one for the link, where it is to be lost: three intervals and three seconds until it counts as gone."""
INBOXES = 20

Tell = Callable[[str], None]


@dataclasses.dataclass(frozen=True, slots=True)
class Sending:
    """A `send` that waits for the end of its body."""

    process: Any

    def end(self) -> Outcome:
        """End the body. The time is that from there to its exit."""
        began = time.monotonic()
        out, err = self.process.communicate(timeout=90)
        return Outcome("send", self.process.returncode, out, err.decode(), time.monotonic() - began)


def _unread(pipe: int) -> int:
    """Bytes in a pipe that nobody has read."""
    return int.from_bytes(fcntl.ioctl(pipe, termios.FIONREAD, bytes(4)), sys.byteorder)


class Line:
    """The person and an agent on alpha, a worker on beta who takes with `pull`, and the line in between.

    The person sends: agents that say the same to each other again and again are held as a loop.
    """

    def __init__(self, fleet: Fleet, proxy: Proxy) -> None:
        assert fleet.broker is not None
        self.fleet, self.proxy, self.broker = fleet, proxy, fleet.broker
        self.alpha, self.beta = fleet["alpha"], fleet["beta"]
        self.person, self.neighbour = self.alpha.operator_token, attach(self.alpha, "neighbour")
        self.worker = attach(self.beta, "worker")
        wait_until("alpha hears of the worker", lambda: self.alpha.agent("worker@beta"))

    def restart(self, heartbeat_s: int = 30, port: int = 0) -> None:
        """Let alpha reach the broker through the proxy, or directly through `port`."""
        self.alpha.stop()
        more = f"heartbeat_s = {heartbeat_s}\n[timers]\nbeat_s = {BEAT_S}\n"
        self.alpha.configure(self.fleet.uri(port or self.proxy.port), *self.fleet.logins["alpha"], more=more)
        self.alpha.up()
        self.wait_served()

    def wait_served(self) -> None:
        """Wait until each inbox on alpha is served again, which takes a moment longer than to be connected."""
        tokens = {"human@alpha": self.person, "neighbour@alpha": self.neighbour}
        wait_until("beta can send", lambda: self._asked([*tokens]))
        for address, token in tokens.items():
            wait_until(f"{address} has its message", functools.partial(_take, self.alpha, token))

    def _asked(self, to: list[str]) -> bool:
        with self.beta.client() as client:
            result: SendResult = client.call("send", Send(to=to, body=b"are you there?"))
        return {message.exit_code for message in result.messages} <= {0, 6}

    def send(self, body: str) -> Outcome:
        return self.alpha.cli("send", "worker@beta", body, "--json", token=self.person)

    def begin(self, body: str) -> Sending:
        """A command that reads its body already: it sends as soon as that has ended, however long it took to start."""
        process = self.alpha.popen("send", "worker@beta", "-", "--json", token=self.person)
        process.stdin.write(body.encode())
        process.stdin.flush()
        wait_until("the command reads its body", lambda: not _unread(process.stdin.fileno()))
        return Sending(process)

    def view(self, msg_id: str) -> MessageView:
        with self.alpha.client(self.person) as client:
            shown: Shown = client.call("show", Show(msg_id))
        return shown.messages[0]

    def wait_state(self, msg_id: str, state: str) -> None:
        last: list[MessageView] = []

        def there() -> bool:
            last[:] = [self.view(msg_id)]
            return last[0].state == state

        try:
            wait_until(f"{msg_id} is {state} at alpha", there)
        except AssertionError as error:
            raise AssertionError(f"{error}; it is {last}\n{self.alpha.last_words()}") from None

    def taken(self) -> list[str]:
        """What the worker takes now: the bodies, in order."""
        return _take(self.beta, self.worker)

    def local_ms(self) -> float:
        """The median time of a send from the person to her neighbour, in milliseconds."""
        spent = []
        with self.alpha.client(self.person) as client:
            for number in range(SAMPLES):
                began = time.perf_counter()
                client.call("send", Send(to=["neighbour"], body=f"{number}".encode()))
                spent.append(time.perf_counter() - began)
        assert len(_take(self.alpha, self.neighbour)) == SAMPLES
        return 1_000 * statistics.median(spent)


def _take(host: Host, token: str) -> list[str]:
    bodies: list[str] = []
    with host.client(token) as client:
        while True:
            pulled: Pulled = client.call("pull", Pull(limit=200))
            if not pulled.messages:
                return bodies
            bodies += [message.body.decode() for message in pulled.messages]
            client.call("confirm", Confirm(pulled.cursor))


@pytest.fixture(scope="module")
def line(broker: BrokerNode) -> Iterator[Line]:
    timers = f"[timers]\nbeat_s = {BEAT_S}\n"
    with Proxy(broker.port) as proxy, Fleet(broker, "alpha", "beta", more=timers) as fleet:
        line = Line(fleet, proxy)
        line.restart()
        yield line


FAULTS: dict[str, tuple[Callable[[Line], None], Callable[[Line], None]]] = {
    "black-holed": (lambda line: line.proxy.black_hole(), lambda line: line.proxy.forward()),
    "frozen": (lambda line: line.broker.freeze(), lambda line: line.broker.thaw()),
    "alarm": (lambda line: line.broker.raise_memory_alarm(), lambda line: line.broker.clear_alarm()),
    "refused": (lambda line: line.proxy.refuse(), lambda line: line.proxy.forward()),
}
"""What strikes the line, and what mends it."""


@contextlib.contextmanager
def struck(line: Line, fault: str) -> Iterator[None]:
    strike, mend = FAULTS[fault]
    strike(line)
    try:
        yield
    finally:
        mend(line)


def _message(done: Outcome) -> dict[str, Any]:
    found: dict[str, Any] = done.json()["messages"][0]
    return found


def _told(done: Outcome, code: int) -> str:
    """Check the exit code and return the message id."""
    assert done.code == code, f"{done.command}: exit {done.code}\n{done.text}{done.err}"
    return str(_message(done)["msg_id"])


def _losses(host: Host) -> int:
    return host.log.count("session lost")


@pytest.mark.parametrize("fault", ["black-holed", "frozen"])
def test_silence_makes_unknown_of_what_was_written_until_the_confirm_comes_late(line: Line, fault: str) -> None:
    written, later = [], []
    losses = _losses(line.alpha)
    for number in range(ROUNDS):
        body = f"written in round {number}, {fault}"
        sending = line.begin(body)
        with struck(line, fault):
            written.append(sending.end())
            later.append(line.send("and one more"))
            assert line.local_ms() > 0
        msg_id = _told(written[-1], 5)
        assert _message(later[-1])["reason"] == "broker-unreachable"
        _told(later[-1], 8)
        line.wait_state(msg_id, "held")
        assert line.taken() == [body], "what was written, and nothing that was refused"
        line.wait_state(msg_id, "drained")
        line.alpha.wait_broker("connected")
    assert _losses(line.alpha) == losses, "settled by the late confirm, in the same session"


def test_an_alarm_makes_unknown_of_what_was_written_and_refuses_the_rest(line: Line) -> None:
    written, later = [], []
    for number in range(ROUNDS):
        body = f"written in round {number} of the alarm"
        try:
            written.append(_send_into_alarm(line, body))
            line.alpha.wait_broker("blocked")
            later.append(line.send("and one more"))
            assert line.local_ms() > 0
        finally:
            line.broker.clear_alarm()
        msg_id = _told(written[-1], 5)
        assert _message(later[-1])["reason"] == "broker-blocked"
        _told(later[-1], 8)
        line.wait_state(msg_id, "held")
        assert line.taken() == [body]
        line.wait_state(msg_id, "drained")
        for host in (line.alpha, line.beta):
            host.wait_broker("connected")


def _send_into_alarm(line: Line, body: str) -> Outcome:
    """Publish during an alarm, before the daemon knows of it.

    The broker announces an alarm in response to the first publish, which could be a heartbeat. So the proxy holds
    all traffic until the daemon has published this message.
    """
    sending = line.begin(body)
    with ThreadPoolExecutor() as pool:
        with struck(line, "black-holed"):
            line.broker.raise_memory_alarm()
            done = pool.submit(sending.end)
            wait_until("the message is published", lambda: line.view("@last").state in ("written", "outcome-unknown"))
        return done.result()


@pytest.mark.parametrize("fault", ["black-holed", "frozen"])
def test_silence_beyond_the_heartbeat_ends_the_session_and_not_the_daemon(line: Line, fault: str, tell: Tell) -> None:
    line.restart(HEARTBEAT_S)
    pid, losses = line.alpha.pid, _losses(line.alpha)
    body = f"written before the link was lost, {fault}"
    sending = line.begin(body)
    with struck(line, fault):
        began = time.monotonic()
        msg_id = _told(sending.end(), 5)
        wait_until("the session is lost", lambda: _losses(line.alpha) > losses)
        spent = time.monotonic() - began
        line.alpha.wait_broker("connecting")
        _told(line.send("and one more"), 8)
        assert line.local_ms() > 0
    mended = time.monotonic()
    line.alpha.wait_broker("connected")
    again = time.monotonic() - mended
    assert line.alpha.is_up
    assert line.alpha.pid == pid
    if fault == "black-holed":  # the broker gave the connection up, too, and with it what lay on the way
        _assert_swallowed(line, msg_id)
    line.wait_served()
    if line.view(msg_id).exit_code == 5:  # one that thaws may do so as well, or read first what lies there
        assert line.alpha.cli("send", "--retry", msg_id, body, token=line.person).code == 0
    line.wait_state(msg_id, "held")
    assert line.taken() == [body], "once, whichever way it came"
    tell(f"broker {fault}, heartbeat {HEARTBEAT_S} s: lost after {spent:.1f} s, mended, a new session in {again:.1f} s")


def _assert_swallowed(line: Line, msg_id: str) -> None:
    line.wait_served()
    assert line.view(msg_id).exit_code == 5, "nobody has seen it, and it may still be on its way"
    assert line.taken() == []


def test_what_a_broken_line_swallowed_is_unknown_until_it_is_called_back(line: Line) -> None:
    line.restart()
    sending = line.begin("never seen again")
    with struck(line, "black-holed"):
        msg_id = _told(sending.end(), 5)
        line.proxy.cut()
    line.alpha.wait_broker("connected")
    _assert_swallowed(line, msg_id)
    line.alpha.ok("cancel", msg_id, token=line.person)
    line.wait_state(msg_id, "recalled")
    assert line.taken() == []


@pytest.mark.parametrize("fault", ["black-holed", "refused"])
def test_without_a_broker_at_the_start_a_send_fails_at_once_and_is_not_kept(line: Line, fault: str, tell: Tell) -> None:
    line.alpha.stop()
    with struck(line, fault):
        line.alpha.up(broker=("connecting",))
        later = [line.send(f"to nobody, {number}") for number in range(ROUNDS)]
        assert line.local_ms() > 0
    for done in later:
        _told(done, 8)
    line.alpha.wait_broker("connected")
    _told(line.send("once it is there"), 0)
    wait_until("the message is there", lambda: line.beta.agent("worker@beta").waiting)  # type: ignore[union-attr]
    assert line.taken() == ["once it is there"]
    worst = max(done.seconds for done in later)
    tell(f"broker {fault} at the start: exit 8 after at most {worst:.2f} s, {ROUNDS} rounds")


def test_a_killed_broker_that_is_back_is_used_again_at_once(line: Line, tell: Tell) -> None:
    line.restart(port=line.broker.port)
    names = [f"agent-{number}" for number in range(INBOXES)]
    tokens = dict(zip(names, _attach_all(line.alpha, names), strict=True))
    addresses = [f"{name}@alpha" for name in names]
    wait_until("beta hears of all", lambda: all(line.beta.agent(address) for address in addresses))
    line.broker.kill()
    for host in (line.alpha, line.beta):
        host.wait_broker("connecting")
    line.broker.start()
    opened = time.monotonic()
    for host in (line.alpha, line.beta):
        host.wait_broker("connected", limit_s=AGAIN_S)
    connected = time.monotonic() - opened
    # The broker may have forgotten queues that were declared just before it was killed: alpha declares them again.
    wait_until("alpha's inboxes are open", lambda: all(line.alpha.agent(a).inbox == "open" for a in addresses))  # type: ignore[union-attr]
    with line.beta.client(line.worker) as client:
        sent: SendResult = client.call("send", Send(to=addresses, body=b"are you there?"))
    assert {message.exit_code for message in sent.messages} == {0}
    wait_until("all inboxes are filled", lambda: all(line.alpha.agent(a).waiting for a in addresses))  # type: ignore[union-attr]
    filled = time.monotonic() - opened
    tell(
        f"broker killed and restarted: both hosts back {connected:.2f} s after its port opened, "
        f"a message in each of {INBOXES} inboxes after {filled:.2f} s"
    )
    for token in tokens.values():
        assert _take(line.alpha, token) == ["are you there?"]


@pytest.mark.timing
@pytest.mark.parametrize("fault", FAULTS)
def test_during_an_outage_remote_sends_fail_in_time_and_local_sends_stay_fast(line, fault, tell):
    line.restart()
    usual_ms = line.local_ms()
    first, second = line.begin("first"), line.begin("second")
    with struck(line, fault):
        sends = [first.end(), second.end()]
        during_ms = line.local_ms()
    slowest_s = max(done.seconds for done in sends)
    tell(f"{fault}: remote send {slowest_s:.2f} s; local send {during_ms:.1f} ms, usually {usual_ms:.1f} ms")
    assert {done.code for done in sends} <= {5, 8}
    assert slowest_s < PROMISED_S + line.alpha.cli("status").seconds  # allows for the command's own overhead
    assert during_ms < usual_ms + BROKER_WAIT_MS


def _attach_all(host: Host, names: list[str]) -> list[str]:
    tokens = []
    with host.client() as client:
        for name in names:
            attached: Attached = client.call("attach", Attach(name=name))
            tokens.append(attached.token)
    return tokens
