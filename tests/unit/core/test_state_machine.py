"""Invariants of two real cores under message loss, duplicates, delays, crashes, full disks and clock jumps.

Each rule applies one step to one host, and Hypothesis combines them. The assertions do not restate the core's logic.
They inspect only the injected messages, the stored rows and the results returned to callers.
"""

from collections import Counter

from hypothesis import HealthCheck, assume, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from fleettrio.core.model import actions as do
from fleettrio.core.model import events as ev
from fleettrio.core.model import requests
from fleettrio.core.model.calls import Offered
from fleettrio.core.model.rows import InboxRow, InboxState, SentRow
from fleettrio.wire.envelope import MESSAGE_KINDS
from fleettrio.wire.signing import Parsed
from tests.support.core.builders import Key, World

HOSTS = st.sampled_from(["alpha", "beta"])
FAULTS = st.sampled_from(["none", "lost", "crash", "disk", "repaired", "time", "asleep"])
FINAL_INBOX_STATES = frozenset(InboxState) - {
    InboxState.WAITING,
    InboxState.OFFERED,
    InboxState.INJECTING,
    InboxState.UNCONFIRMED,
}
FINAL_SENT_STATES = frozenset({"injected", "drained", "expired", "recalled", "superseded", "failed"})


class Fleet(RuleBasedStateMachine):
    def __init__(self) -> None:
        super().__init__()
        self.world = World("alpha", "beta")
        self.world.open()
        self.clock = self.world.clock
        self.hosts = {str(host.name): host for host in self.world.hosts}
        self.queues: dict[str, list[Parsed]] = {name: [] for name in self.hosts}
        self.seen: list[tuple[str, Parsed]] = []
        self.unconfirmed: dict[str, list[do.Publish]] = {name: [] for name in self.hosts}
        self.offers: list[tuple[int, str]] = []
        self.send_calls: dict[str, set[int]] = {name: set() for name in self.hosts}
        self.written: Counter[Key] = Counter()
        self.order: list[InboxRow] = []
        self.final: dict[tuple[str, Key], InboxState] = {}
        self.final_sent: dict[tuple[str, Key], SentRow] = {}
        for host in self.hosts.values():
            host.pop_publishes()

    # --- clients

    @rule(
        up=st.booleans(),
        when=st.sampled_from(["idle", "turn"]),
        priority=st.integers(0, 9),
        short=st.booleans(),
        steps=st.integers(0, 4),
        fault=FAULTS,
        victim=HOSTS,
    )
    def send(self, up: bool, when: str, priority: int, short: bool, steps: int, fault: str, victim: str) -> None:
        """Send a message, advance the system by `steps`, then inject a fault."""
        if steps:
            self.clear_faults()
        host, to, sender = ("alpha", "worker@beta", "lead") if up else ("beta", "lead@alpha", "worker")
        before = set(self.hosts[host].results)
        lifetime = 60_000 if short else 3_600_000
        self.hosts[host].send(to, sender=sender, when=when, priority=priority, expires_in_ms=lifetime)
        self.send_calls[host] |= {self.hosts[host].call() - 1} - before
        if steps:
            self.flow(steps)
        self._inject_fault(victim, fault, 100.0)

    @precondition(lambda self: self.hosts["beta"].ledger)
    @rule(data=st.data())
    def reply(self, data: st.DataObject) -> None:
        beta = self.hosts["beta"]
        rows = [r for r in beta.ledger.values() if r.kind == "SEND" and r.state in ("injected", "unconfirmed")]
        assume(rows)
        beta.reply(data.draw(st.sampled_from(rows)).msg_id, "worker")

    @rule(session=st.sampled_from(["one", "two"]))
    def pull(self, session: str) -> None:
        offered = self.hosts["alpha"].pull("lead", session)
        if isinstance(offered, Offered) and offered.keys:
            self.offers.append((offered.cursor, session))

    @precondition(lambda self: self.offers)
    @rule(confirm=st.booleans())
    def end_offer(self, confirm: bool) -> None:
        cursor, session = self.offers.pop(0)
        if confirm:
            self.hosts["alpha"].confirm(cursor, session)
        else:
            self.hosts["alpha"].run(requests.CallEnded(None, session, gone=True))

    @precondition(lambda self: all(host.outbox for host in self.hosts.values()))
    @rule(name=HOSTS, data=st.data())
    def cancel(self, name: str, data: st.DataObject) -> None:
        self.hosts[name].cancel(data.draw(st.sampled_from(sorted(key[0] for key in self.hosts[name].outbox))))

    @precondition(lambda self: any(self._failed(name) for name in self.hosts))
    @rule(data=st.data())
    def retry(self, data: st.DataObject) -> None:
        name = data.draw(st.sampled_from([name for name in self.hosts if self._failed(name)]))
        host, rows = self.hosts[name], self._failed(name)
        row = data.draw(st.sampled_from(rows))
        host.run(requests.RetryRequested(host.call(), row, b"done" if row.kind == "REPLY" else b"do it"))

    def _failed(self, name: str) -> list[SentRow]:
        rows = self.hosts[name].outbox.values()
        return [row for row in rows if row.state in ("failed", "unknown", "outcome-unknown")]

    # --- the agent

    @precondition(lambda self: self.hosts["beta"].deliveries)
    @rule(ready=st.booleans(), outcome=st.sampled_from(["submitted", "unconfirmed", "nothing-written"]))
    def agent(self, ready: bool, outcome: str) -> None:
        self._agent(ready, outcome)

    def _agent(self, ready: bool, outcome: str) -> None:
        beta = self.hosts["beta"]
        action = beta.deliveries.pop(0)
        row = action.row
        if isinstance(action, do.Inject):
            self.order.append(row)
            self.written[row.msg_id, row.gid] += outcome != "nothing-written"
            beta.run(ev.Injected(row.gid, row.msg_id, outcome, "tmux", ""))
        elif ready:
            beta.run(ev.AgentReserved(row.gid, row.msg_id))
        else:
            beta.run(ev.AgentNotReady(row.gid, row.msg_id, "a draft", "idle"))

    @rule(steps=st.integers(1, 6), outcome=st.sampled_from(["submitted", "submitted", "unconfirmed"]))
    def make_progress(self, steps: int, outcome: str) -> None:
        self.flow(steps, outcome)

    def clear_faults(self) -> None:
        for name in self.hosts:
            self.disk(name, False)
            self.reconnect(name)

    def flow(self, steps: int, outcome: str = "submitted") -> None:
        """Clear all faults and advance the work in flight by `steps` rounds."""
        self.clear_faults()
        for _ in range(steps):
            for name, host in self.hosts.items():
                for _ in range(len(host.out)):
                    self._publish(name, "ok")
                for _ in range(len(self.queues[name])):
                    host.receive(self.queues[name].pop(0))
            if self.hosts["beta"].deliveries:
                self._agent(True, outcome)

    @precondition(lambda self: self.hosts["beta"].deliveries)
    @rule()
    def start_injection(self) -> None:
        """Advance a delivery until it is stored as `injecting`, and no further."""
        self.disk("beta", False)
        while self.hosts["beta"].deliveries and isinstance(self.hosts["beta"].deliveries[0], do.Reserve):
            self._agent(True, "")

    # --- the broker

    @precondition(lambda self: any(host.out for host in self.hosts.values()))
    @rule(result=st.sampled_from(["ok", "ok", "ok", "late", "lost", "nacked", "not written"]), data=st.data())
    def publish(self, result: str, data: st.DataObject) -> None:
        self._publish(data.draw(st.sampled_from([name for name, host in self.hosts.items() if host.out])), result)

    def _publish(self, name: str, result: str) -> None:
        host = self.hosts[name]
        publish = host.out.pop(0)
        if host.store_broken or result == "not written":
            reason = "store" if host.store_broken else "broker-blocked"
            host.run(ev.PublishNotWritten(publish.id, reason, ""))
            return
        host.write_publish(publish)
        if result in ("ok", "late"):
            self._route(host.signed(publish))
        if result == "lost":
            self.disconnect(name)
        elif result == "late":
            self.unconfirmed[name].append(publish)
        else:
            host.settle_publish(publish, "nacked" if result == "nacked" else "confirmed")

    def _route(self, parsed: Parsed) -> None:
        for name, host in self.hosts.items():
            if not parsed.envelope.to.startswith("roster.") and host.owner(parsed.envelope):
                self.queues[name].append(parsed)
                self.seen.append((name, parsed))

    @precondition(lambda self: any(self.unconfirmed.values()))
    @rule(data=st.data())
    def confirm_late(self, data: st.DataObject) -> None:
        name = data.draw(st.sampled_from([name for name, publishes in self.unconfirmed.items() if publishes]))
        self.hosts[name].settle_publish(self.unconfirmed[name].pop(0))

    @precondition(lambda self: any(self.queues.values()))
    @rule(data=st.data())
    def deliver(self, data: st.DataObject) -> None:
        name = data.draw(st.sampled_from([name for name, queue in self.queues.items() if queue]))
        host = self.hosts[name]
        if not host.gateway.link.is_open:
            return
        was_broken = host.store_broken
        host.receive(self.queues[name][0])
        if not was_broken:
            self.queues[name].pop(0)

    @precondition(lambda self: self.seen)
    @rule(data=st.data())
    def repeat(self, data: st.DataObject) -> None:
        """Redeliver an agent message at the head of its queue, as the broker does after a lost connection."""
        messages = [item for item in self.seen if item[1].envelope.kind in MESSAGE_KINDS]
        assume(messages)
        name, parsed = data.draw(st.sampled_from(messages))
        self.queues[name].insert(0, parsed)

    @rule(
        name=HOSTS,
        fault=FAULTS,
        seconds=st.sampled_from([0.2, 3.0, 31.0, 100.0, 3_700.0]),
    )
    def inject_fault(self, name: str, fault: str, seconds: float) -> None:
        self._inject_fault(name, fault, seconds)

    def _inject_fault(self, name: str, fault: str, seconds: float) -> None:
        match fault:
            case "none":
                pass
            case "lost":
                self.disconnect(name)
            case "crash":
                self.crash(name)
            case "time":
                self.time(seconds)
            case "asleep":
                self.suspend(seconds)
            case _:
                self.disk(name, fault == "disk")

    def disconnect(self, name: str) -> None:
        host = self.hosts[name]
        host.run(ev.SessionClosed(1, "reset"))
        host.pop_publishes()

    @rule(name=HOSTS)
    def reconnect(self, name: str) -> None:
        host = self.hosts[name]
        if host.gateway.link.is_open or host.store_broken:
            return
        self.unconfirmed[name].clear()
        host.open()
        self.receive_heartbeat(name)

    def receive_heartbeat(self, name: str) -> None:
        """Deliver the other host's heartbeat."""
        host, other = self.hosts[name], self.hosts["beta" if name == "alpha" else "alpha"]
        if not host.gateway.link.is_open or not other.gateway.link.is_open or host.store_broken:
            return
        other.run(ev.HeartbeatDue())
        for publish in [p for p in other.out if p.envelope.to.endswith("_gateway")]:
            other.out.remove(publish)
            other.write_publish(publish)
            other.settle_publish(publish)
            parsed = other.signed(publish)
            host.receive(parsed)
            other.receive(parsed)

    # --- machine faults

    def crash(self, name: str) -> None:
        """Crash and restart a host. Any injection in flight may have been partly written."""
        host = self.hosts[name]
        for action in host.deliveries:
            if isinstance(action, do.Inject):
                self.order.append(action.row)
                self.written[action.row.msg_id, action.row.gid] += 1
        host.store_broken = False
        self.unconfirmed[name].clear()
        self.send_calls[name].clear()
        self.offers = [] if name == "alpha" else self.offers
        host.resolved.clear()
        host.start()

    def disk(self, name: str, broken: bool) -> None:
        host = self.hosts[name]
        was, host.store_broken = host.store_broken, broken
        if broken and not was:
            host.run(ev.AgentSeen(host.gid("worker" if name == "beta" else "lead"), "idle"))
        if was and not broken and host.gateway.store_error:
            host.run(ev.StoreRecovered())

    def time(self, seconds: float) -> None:
        self.clock.advance(seconds)
        for host in self.hosts.values():
            host.expire()
            due = host.gateway.next_deadline()
            assert due is None or due > self.clock.mono, "expire() left a due timer"

    def suspend(self, seconds: float) -> None:
        """Suspend both hosts: wall time passes while the monotonic clock stops."""
        self.clock.shift_wall(seconds)
        for name, host in self.hosts.items():
            host.run(ev.ProcessStalled(seconds, seconds))
            self.disconnect(name)
        self.time(0)

    # --- invariants

    @invariant()
    def nothing_is_injected_twice(self) -> None:
        assert all(count <= 1 for count in self.written.values())

    @invariant()
    def order_is_kept_per_sender_and_when(self) -> None:
        last: dict[tuple[str, str], int] = {}
        for row in self.order:
            key = (row.sender, row.when)
            assert last.get(key, 0) <= row.seq, "messages were injected out of order"
            last[key] = row.seq

    @invariant()
    def a_final_row_never_changes(self) -> None:
        for name, host in self.hosts.items():
            for key, row in host.ledger.items():
                before = self.final.get((name, key))
                assert before in (None, row.state)
                if row.state in FINAL_INBOX_STATES:
                    self.final[name, key] = row.state

    @invariant()
    def terminal_receipt_stands(self) -> None:
        for name, host in self.hosts.items():
            for key, row in host.outbox.items():
                before = self.final_sent.get((name, key))
                if before is not None:
                    is_same = before.state == row.state
                    assert is_same or (row.answered_by and (before.state, row.state) == ("injected", "drained"))
                if row.said_by == "peer" and row.state in FINAL_SENT_STATES:
                    self.final_sent[name, key] = row

    @invariant()
    def no_call_ends_twice(self) -> None:
        for host in self.hosts.values():
            assert all(count == 1 for count in host.resolved.values())

    @invariant()
    def honest_hosts_never_contradict_each_other(self) -> None:
        for host in self.hosts.values():
            assert [n for n in host.journal if n.what in ("contradiction", "unknown-word")] == []

    def teardown(self) -> None:
        """Clear all faults and let time pass, then check that every call completed and both hosts agree."""
        for name in self.hosts:
            self.disk(name, False)
            self.disconnect(name)
        for _ in range(4):
            self._fault_free_round()
        self._check_invariants_at_the_end()

    def _fault_free_round(self) -> None:
        for name, host in self.hosts.items():
            if not host.gateway.link.is_open:
                self.reconnect(name)
        for name in self.hosts:
            self.receive_heartbeat(name)
        for _ in range(400):
            busy = False
            for name, host in self.hosts.items():
                while host.out:
                    busy = True
                    publish = host.out.pop(0)
                    host.write_publish(publish)
                    self._route(host.signed(publish))
                    host.settle_publish(publish)
                while self.queues[name]:
                    busy = True
                    host.receive(self.queues[name].pop(0))
                while host.deliveries:
                    busy = True
                    self._agent(True, "submitted")
            if not busy:
                break
        self.clock.advance(3_800)
        for host in self.hosts.values():
            host.expire()
        self.offers.clear()

    def _check_invariants_at_the_end(self) -> None:
        for name, host in self.hosts.items():
            assert {call for call in self.send_calls[name] if call not in host.results} == set()
            other = self.hosts["beta" if name == "alpha" else "alpha"]
            for key, sent in host.outbox.items():
                received = other.ledger.get(key)
                if received is None or sent.answered_by or sent.said_by != "peer":
                    assert received is None or sent.answered_by or sent.state in ("unknown", "failed"), (sent, received)
                    continue
                known = "held" if received.state in ("waiting", "offered") else str(received.state)
                if (sent.reason, known) == (f"refused: expired at {other.name}", "recalled"):
                    continue  # it arrived after expiry and was also recalled
                assert str(sent.state) == known, (sent, received)
        self.nothing_is_injected_twice()
        self.order_is_kept_per_sender_and_when()
        self.a_final_row_never_changes()
        self.terminal_receipt_stands()
        self.honest_hosts_never_contradict_each_other()


Fleet.TestCase.settings = settings(
    max_examples=100,
    stateful_step_count=50,
    deadline=None,
    derandomize=True,
    database=None,
    suppress_health_check=[HealthCheck.too_slow, HealthCheck.filter_too_much, HealthCheck.data_too_large],
)
TestFleet = Fleet.TestCase
