"""The limits of one end of a tunnel, and two ends on a modelled link."""

import heapq
import itertools
import random

import pytest

from fleettrio.ssh.congestion import CLOCK_RANGE, MAX_WINDOW, MIN_WINDOW
from fleettrio.ssh.frames import MAX_PAYLOAD, Frame, FrameKind, FrameParser, Malformed
from fleettrio.ssh.multiplexer import CREDIT, MAX_FRAMES, MAX_STREAMS, RESERVE, Multiplexer, SameRole

HELLO, OPEN, DATA, GRANT, CLOSE, ACK = FrameKind
FULL = bytes(MAX_PAYLOAD)
MBIT = 125_000


def data(number, payload):
    return Frame(DATA, number, len(payload), payload)


def feed(mux, *frames):
    return mux.receive(b"".join(map(Frame.to_bytes, frames)), 0.0)


def drain(mux, stream):
    pieces = list(stream.received)
    for piece in pieces:
        mux.pass_on(stream, len(piece))
    return b"".join(pieces)


def greeted(*, has_broker=True):
    mux = Multiplexer(has_broker=has_broker)
    feed(mux, Frame(HELLO, value=not has_broker))
    mux.take_output()
    return mux


VIOLATIONS = {
    "second hello": lambda: [Frame(HELLO)],
    "opened twice": lambda: [Frame(OPEN, 1)],
    "too many streams": lambda: [Frame(OPEN, 2 + number) for number in range(MAX_STREAMS)],
    "closed streams count": lambda: [Frame(kind, 2 + n) for n in range(MAX_STREAMS) for kind in (OPEN, CLOSE)],
    "unknown stream": lambda: [data(2, b"x")],
    "data after close": lambda: [Frame(CLOSE, 1), data(1, b"x")],
    "closed twice": lambda: [Frame(CLOSE, 1)] * 2,
    "beyond the credit": lambda: [*[data(1, FULL)] * (CREDIT // MAX_PAYLOAD), data(1, b"x")],
    "too many frames": lambda: [data(1, b"x")] * (MAX_FRAMES + 1),
    "unearned credit": lambda: [Frame(GRANT, 1, 1)],
    "ack of nothing": lambda: [Frame(ACK, 0, 1)],
}


@pytest.mark.parametrize("name", VIOLATIONS)
def test_a_violation_is_malformed(name):
    mux = greeted()
    feed(mux, Frame(OPEN, 1))
    with pytest.raises(Malformed):
        feed(mux, *VIOLATIONS[name]())


def test_only_the_member_opens_streams():
    with pytest.raises(Malformed):
        feed(greeted(has_broker=False), Frame(OPEN, 1))


@pytest.mark.parametrize(
    ("first", "error"),
    [(Frame(OPEN, 1), Malformed), (Frame(HELLO, value=2), Malformed), (Frame(HELLO, 0, 1), SameRole)],
)
def test_the_first_frame_must_name_the_other_role(first, error):
    with pytest.raises(error):
        feed(Multiplexer(has_broker=True), first)


def test_a_peer_that_does_not_read_gets_no_credit():
    mux = greeted()
    (stream,) = feed(mux, Frame(OPEN, 1))
    for _ in range(CREDIT // MAX_PAYLOAD):
        feed(mux, data(1, FULL))
        mux.pass_on(stream, MAX_PAYLOAD)
    with pytest.raises(Malformed):
        feed(mux, data(1, b"x"))


def test_a_peer_that_does_not_read_cannot_grow_the_output():
    mux = greeted()
    (stream,) = feed(mux, Frame(OPEN, 1))
    for _ in range(1000):
        mux.keep_alive()
        if size := mux.send(stream, bytes(1000), 0.0):
            feed(mux, Frame(ACK, 0, 1), Frame(GRANT, 1, size))
    assert len(mux.take_output()) < 2 * MAX_PAYLOAD


def test_a_peer_that_does_not_read_cannot_reuse_its_streams():
    mux = greeted()
    for number in range(MAX_STREAMS):
        mux.close(*feed(mux, Frame(OPEN, number), Frame(CLOSE, number)))
    assert not mux.can_open
    mux.take_output()
    assert mux.can_open


def test_tiny_frames_are_stored_together():
    mux = greeted()
    (stream,) = feed(mux, Frame(OPEN, 1), *[data(1, b"ab")] * 1000)
    mux.pass_on(stream, 1)
    assert list(stream.received) == [b"b" + b"ab" * 999]


def test_a_peer_that_does_not_acknowledge_stops_the_sender():
    mux = greeted()
    (stream,) = feed(mux, Frame(OPEN, 1))
    assert sum(mux.send(stream, b"x", 0.0) for _ in range(2 * MAX_FRAMES)) == MAX_FRAMES


def test_a_full_window_does_not_hold_back_another_stream():
    mux = greeted()
    bulk, control = feed(mux, Frame(OPEN, 1), Frame(OPEN, 2))
    assert mux.send(bulk, bytes(MIN_WINDOW), 0.0) == MIN_WINDOW
    assert [mux.send(stream, FULL, 0.0) for stream in (bulk, control, control)] == [0, RESERVE, 0]


def test_random_frames_are_applied_or_malformed():
    for seed in range(300):
        rng, mux, streams = random.Random(seed), greeted(), set()
        for _ in range(30):
            kind, number = rng.choice([OPEN, DATA, DATA, GRANT, CLOSE, ACK]), rng.randrange(3)
            try:
                streams.update(feed(mux, data(number, b"x") if kind is DATA else Frame(kind, number, rng.randrange(2))))
            except Malformed:
                continue
            for stream in sorted(streams, key=lambda stream: stream.number):
                if not stream.is_closed_here:
                    mux.close(stream) if rng.random() < 0.1 else mux.send(stream, b"abc", 0.0)
            output = mux.take_output()
            assert b"".join(map(Frame.to_bytes, FrameParser().feed(output))) == output, seed


@pytest.mark.parametrize("seed", range(10))
def test_two_ends_agree_whatever_the_order_of_events(seed):
    """Streams open and close at the limit, with frames crossing. Each receives a prefix of what was sent."""
    rng, ends = random.Random(seed), [Multiplexer(has_broker=False), Multiplexer(has_broker=True)]
    wires, streams, sent, got = [b"", b""], [{}, {}], {}, {}
    for _ in range(3000):
        side, step = rng.randrange(2), rng.randrange(8)
        mux, own = ends[side], streams[side]
        if step == 0:
            wires[side] += mux.take_output()
        elif step == 1:
            size = rng.randint(0, len(wires[1 - side]))
            own.update({stream.number: stream for stream in mux.receive(wires[1 - side][:size], 0.0)})
            wires[1 - side] = wires[1 - side][size:]
        elif step < 5 and side == 0 and mux.can_open:
            stream = mux.open()
            own[stream.number] = stream
        elif own:
            number, stream = rng.choice(list(own.items()))
            got[1 - side, number] = got.get((1 - side, number), b"") + drain(mux, stream)
            if stream.is_closed_there:
                assert got[1 - side, number] == sent.get((1 - side, number), b"")
            if stream.is_closed_there or rng.random() < 0.1:
                mux.close(own.pop(number))
            else:
                piece = rng.randbytes(50)
                sent[side, number] = sent.get((side, number), b"") + piece[: mux.send(stream, piece, 0.0)]
    assert max(number for _, number in got) > 2 * MAX_STREAMS
    assert all(sent.get(key, b"").startswith(received) for key, received in got.items())


class Link:
    """Two ends on a link with an unlimited queue, in virtual time. The ends in `senders` always have more to send."""

    def __init__(self, rates, round_trip_s, senders=(0,)):
        self.rates, self.round_trip_s, self.senders = rates, round_trip_s, senders
        self.now, self.offsets = 0.0, [0.0, CLOCK_RANGE / 1000 - 1]  # one clock wraps after a second
        self._ends = [greeted(has_broker=False), greeted()]
        self._streams = [self._ends[0].open(), *self._ends[1].receive(self._ends[0].take_output(), 0.0)]
        self._free_at, self._arrivals, self._order = [0.0, 0.0], [], itertools.count()

    def run(self, seconds):
        """Return the rate and the longest queue, in seconds, of each direction."""
        until, passed, queues = self.now + seconds, [0, 0], [0.0, 0.0]
        while True:
            for side in (0, 1):
                self._transmit(side)
                queues[side] = max(queues[side], self._free_at[side] - self.now)
            if not self._arrivals or self._arrivals[0][0] > until:
                self.now = until
                return [size / seconds for size in passed], queues
            self.now, _, side, output = heapq.heappop(self._arrivals)
            for stream in self._ends[side].receive(output, self.now + self.offsets[side]):
                passed[1 - side] += len(drain(self._ends[side], stream))

    def _transmit(self, side):
        mux, clock = self._ends[side], self.now + self.offsets[side]
        while True:
            if side in self.senders:
                mux.send(self._streams[side], FULL[: mux.frame_size(clock)], clock)
            if not mux.has_output:
                return
            output = mux.take_output()
            self._free_at[side] = max(self._free_at[side], self.now) + len(output) / self.rates[side]
            arrival = self._free_at[side] + self.round_trip_s / 2
            heapq.heappush(self._arrivals, (arrival, next(self._order), 1 - side, output))


@pytest.mark.parametrize("senders", [(0,), (1,), (0, 1)])
@pytest.mark.parametrize(("up", "down", "round_trip_s"), [(1, 1, 0.002), (1, 1, 0.6), (1, 10, 0.05), (10, 10, 0.3)])
def test_a_transfer_fills_the_link_and_keeps_its_queue_short(up, down, round_trip_s, senders):
    link = Link([up * MBIT, down * MBIT], round_trip_s, senders)
    _, early_queues = link.run(5)
    rates, queues = link.run(10)
    share, queue_s = (0.85, 0.7) if len(senders) == 1 else (0.6, 1.0)  # behind data, ACKs arrive in bursts
    assert all(rates[side] > share * link.rates[side] for side in senders), rates
    assert max(*early_queues, *queues) < queue_s


def test_a_long_fast_link_is_filled_within_a_second():
    link = Link([1000 * MBIT] * 2, 0.1)
    link.run(0.6)
    rates, _ = link.run(1)
    assert rates[0] > 0.85 * MAX_WINDOW / 0.1


def test_the_window_follows_a_link_that_becomes_slower():
    link = Link([20 * MBIT] * 2, 0.05)
    link.run(2)
    link.rates = [MBIT] * 2
    link.run(10)
    rates, queues = link.run(5)
    assert rates[0] > 0.85 * MBIT
    assert queues[0] < 0.7


def test_an_unused_window_is_forgotten():
    link = Link([50 * MBIT] * 2, 0.05)
    link.run(1)
    link.senders = ()
    link.run(10)
    link.rates, link.senders = [MBIT] * 2, (0,)
    assert link.run(5)[1][0] < 0.7


@pytest.mark.parametrize("jump_s", [-30, 30])
def test_a_jump_of_the_other_clock_does_not_close_the_window(jump_s):
    link = Link([10 * MBIT] * 2, 0.5)
    link.run(3)
    link.senders = ()
    link.run(2)
    link.offsets[1], link.senders = link.offsets[1] + jump_s, (0,)
    link.run(5)
    assert link.run(3)[0][0] > 0.85 * link.rates[0]
