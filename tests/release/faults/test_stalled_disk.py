"""A disk that stops responding delays the messages that need it, and nothing else."""

import concurrent.futures

import pytest

from fleettrio.bench.patches import patched
from fleettrio.schema import Attach, Confirm, Pull, Send, Show
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.waiting import BOUND_S, wait_until

STALLING = """\
import functools, os, pathlib, sqlite3, time
from fleettrio.core.state import clock_guard
from fleettrio.daemon.store import handoff

assert handoff.QUICK_S and clock_guard.RECORD_EVERY_MS
handoff.QUICK_S = 60  # the stall comes without warning, however slow this machine's disk is
clock_guard.RECORD_EVERY_MS = 100
stall = pathlib.Path(os.environ["FLEETTRIO_HOME"], "stall")

class Stalling(sqlite3.Connection):
    def execute(self, sql, *values):
        while sql == "COMMIT" and stall.exists():
            stall.with_suffix(".reached").touch()
            time.sleep(0.01)
        return super().execute(sql, *values)

sqlite3.connect = functools.partial(sqlite3.connect, factory=Stalling)
"""
HEARTBEATS = 4


def heard_at(listener, host):
    return next(view.heard_at for view in listener.status().fleet.hosts if view.host == host)


def wait_for_heartbeats(listener, host):
    seen = set()
    wait_until(f"heartbeats of {host}", lambda: seen.add(heard_at(listener, host)) or len(seen) > HEARTBEATS)


def send(host, body):
    with host.client() as client:
        return client.call("send", Send(to=["reader@beta"], body=body)).messages[0].msg_id


@pytest.mark.parametrize("stalled", ["alpha", "beta"])
def test_heartbeats_and_local_calls_continue_while_a_commit_hangs(broker, tmp_path, stalled):
    with (
        Fleet(broker, "alpha", "beta", env=patched(tmp_path, STALLING)) as fleet,
        concurrent.futures.ThreadPoolExecutor() as threads,
    ):
        alpha, beta, victim = fleet["alpha"], fleet["beta"], fleet[stalled]
        other = beta if victim is alpha else alpha
        with beta.client() as operator:
            token = operator.call("attach", Attach(name="reader", takes="pull")).token
        wait_until("alpha lists the reader", lambda: alpha.agent("reader@beta"))
        with beta.client(token) as reader:
            send(alpha, b"before")
            reader.call("confirm", Confirm(reader.call("pull", Pull(wait_s=30)).cursor))
            pulling = threads.submit(reader.call, "pull", Pull(wait_s=45))
            stall = fleet.folder / stalled / "stall"
            stall.touch()
            try:
                sending = threads.submit(send, alpha, b"during")
                wait_until("a commit hangs", stall.with_suffix(".reached").exists)
                if victim is beta:
                    sending.result(BOUND_S)
                wait_for_heartbeats(other, stalled)
                wait_for_heartbeats(victim, other.name)
                assert victim.broker_state() == "connected"
                assert victim.cli("list").code == 0
                assert not pulling.done()
                assert sending.done() == (victim is beta)
            finally:
                stall.unlink()
            pulled = pulling.result()
            assert [(message.body, message.repeat) for message in pulled.messages] == [(b"during", False)]
            reader.call("confirm", Confirm(pulled.cursor))
            assert reader.call("pull", Pull(wait_s=0)).messages == []
        with alpha.client() as operator:
            show = Show(id=sending.result())
            wait_until("the receipt", lambda: operator.call("show", show).messages[0].state == "drained")
