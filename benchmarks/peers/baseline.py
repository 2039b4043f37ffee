"""The equal-guarantees baseline: pika with the encryption, signatures, storage and receipts of `baseline_endpoint`.

It runs inside the application's process, so it has no local socket, routing, access policy or history, and it does not
resume after a restart. Each side's store is in the job's `folder` and is kept from one round to the next.
"""

import collections
import pathlib
import time
from collections.abc import Callable
from typing import Any

import job
import pika
from baseline_endpoint import LIFETIME_S, Endpoint, Envelope
from pika_select import with_channel

_LINGER_S = 0.002 if job.WINDOW > 1 else 0
"""pika reads at most 100 KiB per poll. Under load, a short wait lets more messages share a commit."""
_PREFETCH = max(256, job.WINDOW)
_EXPIRATION = str(1000 * LIFETIME_S)
_CALLS = job.COUNT + job.WARMUP


class Link:
    """Connects an endpoint, named after its queue, to the broker. Each turn takes at most two commits."""

    def __init__(self, queue: str, other: str) -> None:
        self.endpoint = Endpoint(pathlib.Path(job.JOB["folder"], f"{job.MODE}.db"), queue, other)
        self.unconfirmed: collections.OrderedDict[int, None] = collections.OrderedDict()
        self._arrived: list[Envelope] = []
        self._published = self._last_delivery = 0
        self._is_scheduled = False

    def run(self, begin: Callable[[], None], deliver: Callable[[bytes], None], step: Callable[[], bool]) -> None:
        """Call `begin` once subscribed, `deliver` for each message, and `step` in each turn until it returns True."""
        self._begin, self._deliver, self._step = begin, deliver, step
        with_channel(self._opened)

    def _opened(self, channel: Any, close: Callable[[], None]) -> None:
        self._channel, self._close = channel, close
        channel.confirm_delivery(self._confirmed)
        channel.add_on_return_callback(_returned)
        channel.basic_qos(prefetch_count=_PREFETCH)
        channel.basic_consume(self.endpoint.name, self._received, callback=self._subscribed)

    def _subscribed(self, _ok: object) -> None:
        self._begin()
        self._turn()

    def _confirmed(self, frame: Any) -> None:
        confirm = frame.method
        if not isinstance(confirm, pika.spec.Basic.Ack):
            raise SystemExit("the broker refused a message")
        self.unconfirmed.pop(confirm.delivery_tag, None)
        while confirm.multiple and self.unconfirmed and next(iter(self.unconfirmed)) < confirm.delivery_tag:
            self.unconfirmed.popitem(last=False)
        self._schedule()

    def _received(self, _channel: Any, method: Any, properties: Any, body: bytes) -> None:
        self._arrived.append(Envelope(properties.headers["h"], properties.headers["s"], body))
        self._last_delivery = method.delivery_tag
        self._schedule()

    def _schedule(self) -> None:
        if not self._is_scheduled:
            self._is_scheduled = True
            self._channel.connection.ioloop.call_later(_LINGER_S, self._turn)

    def _turn(self) -> None:
        self._is_scheduled = False
        if not self._channel.is_open:
            return
        arrived, self._arrived = self._arrived, []
        self.endpoint.receive(arrived, self._deliver)
        if self.endpoint.rejected:
            raise SystemExit("a message failed verification")
        is_finished = self._step()
        for header, signature, body in self.endpoint.commit():
            self._published += 1
            self.unconfirmed[self._published] = None
            headers = {"h": header, "s": signature}
            properties = pika.BasicProperties(headers=headers, delivery_mode=2, expiration=_EXPIRATION)
            self._channel.basic_publish(job.EXCHANGE, self.endpoint.other, body, properties, mandatory=True)
        if arrived:
            self._channel.basic_ack(self._last_delivery, multiple=True)
        if is_finished and not self.unconfirmed:
            self._close()


def _returned(*_details: object) -> None:
    raise SystemExit("the broker could not route a message")


def publish() -> None:
    """Keep the window full, and finish when every message has its receipt."""
    link, meter = Link(job.ANSWER, job.HOP), job.Meter()
    endpoint = link.endpoint

    def step() -> bool:
        while endpoint.sent < job.COUNT and len(link.unconfirmed) + endpoint.uncommitted < job.WINDOW:
            endpoint.send(job.body(endpoint.sent))
        return endpoint.receipted == job.COUNT

    link.run(meter.begin, lambda _body: None, step)
    meter.end()


def consume() -> None:
    """Report the time of the last delivery, and the CPU time up to the last receipt, as for fleettrio."""
    link, received = Link(job.HOP, job.ANSWER), job.Received()
    cpu = ended = 0.0

    def begin() -> None:
        nonlocal cpu
        cpu = time.process_time()
        job.ready()

    def deliver(body: bytes) -> None:
        nonlocal ended
        if received.record(body):
            ended = time.monotonic()

    link.run(begin, deliver, lambda: link.endpoint.delivered >= job.COUNT)
    received.report(ended=ended, cpu=time.process_time() - cpu)


def serve() -> None:
    link, meter = Link(job.ASK, job.ANSWER), job.Meter()
    link.run(job.ready, link.endpoint.send, lambda: link.endpoint.receipted == _CALLS)
    meter.end()


def call() -> None:
    link, trips = Link(job.ANSWER, job.ASK), job.RoundTrips()
    endpoint = link.endpoint

    def ask() -> None:
        endpoint.send(job.body(trips.begin()))

    def answered(_body: bytes) -> None:
        if not trips.end():
            ask()

    link.run(ask, answered, lambda: endpoint.receipted == endpoint.delivered == _CALLS)
    trips.report()


job.run({"publish": publish, "consume": consume, "serve": serve, "call": call})
