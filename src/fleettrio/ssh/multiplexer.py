"""The state of one end of a tunnel: its streams and their flow control. It does no I/O and reads no clock.

Two limits apply to data. A stream's *credit* protects the receiver's memory, and returns when the data has been passed
on, so a connection that is not read stops only itself. The *congestion window* keeps the link's queue short.

Invariants, whatever the other end sends and whether or not it reads:
1. There are at most `MAX_STREAMS` streams. Each counts until both ends have closed it, and its CLOSE has been taken.
2. A stream holds at most `CREDIT` received bytes. Credit is granted only when its frame is taken.
3. The output holds less than two DATA frames, besides an OPEN and a CLOSE for each stream.
4. At most `MAX_FRAMES` DATA frames are unacknowledged.
5. A stream may have `RESERVE` bytes in flight even if the window is full, so a transfer never holds back a ping.
"""

import itertools
from collections import deque
from typing import NamedTuple

from fleettrio.ssh.congestion import MIN_WINDOW, CongestionWindow, clock_ms
from fleettrio.ssh.frames import MAX_PAYLOAD, Frame, FrameKind, FrameParser, Malformed

MAX_STREAMS = 32
CREDIT = 2 * 1024 * 1024
MAX_FRAMES = 4096
RESERVE = MIN_WINDOW // 4
_ACK_BYTES, _ACK_FRAMES = RESERVE, 64
"""Less than this is acknowledged with the next output. It is too little to stop the sender."""
_CREDIT_STEP = CREDIT // 16
_MIN_PIECE = 4096
"""Smaller pieces of received data are joined, so that tiny frames cannot multiply a stream's memory."""


class SameRole(Exception):
    """Both ends of the tunnel have a broker, or neither has."""


class Stream:
    """One connection. Only the multiplexer changes it."""

    def __init__(self, number: int) -> None:
        self.number = number
        self.received: deque[bytes] = deque()
        """Data that has yet to be passed on. The allocator would keep the memory of one large buffer."""
        self.is_closed_there = False
        self.is_closed_here = False
        self.is_close_taken = False
        self.credit = CREDIT
        self.in_flight = 0
        self.granted = CREDIT
        """What the other end may still send."""
        self.passed_on = 0
        """Bytes whose credit has not been returned yet."""


class _Sent(NamedTuple):
    stream: Stream
    size: int
    at: float
    in_flight: int


class Multiplexer:
    """After any call, write `take_output()` if `has_output`. Only the end without the broker opens streams."""

    def __init__(self, *, has_broker: bool) -> None:
        self.is_greeted = False
        """The other end's HELLO has arrived."""
        self.is_up = False
        """The other end has answered this one's HELLO."""
        self._has_broker = has_broker
        self._parser = FrameParser()
        self._streams: dict[int, Stream] = {}
        self._numbers = itertools.count(1)
        self._output = bytearray(Frame(FrameKind.HELLO, value=has_broker).to_bytes())
        self._window = CongestionWindow()
        self._sent: deque[_Sent] = deque()
        self._in_flight = 0
        self._unacked_frames = self._unacked_bytes = 0
        self._arrived_at = 0.0
        self._is_ack_due = False

    # --- the wire

    @property
    def has_output(self) -> bool:
        return self._is_ack_due or bool(self._output)

    def take_output(self) -> bytes:
        """Return the bytes to write. Call this only when the previous ones have been written."""
        frames = []
        if self._is_ack_due or self._unacked_frames:
            frames.append(Frame(FrameKind.ACK, clock_ms(self._arrived_at), self._unacked_frames))
            self._unacked_frames, self._unacked_bytes, self._is_ack_due = 0, 0, False
        for stream in list(self._streams.values()):
            if stream.is_closed_here:
                stream.is_close_taken = True
                self._forget_if_closed(stream)
            elif stream.passed_on >= _CREDIT_STEP:
                frames.append(Frame(FrameKind.CREDIT, stream.number, stream.passed_on))
                stream.granted, stream.passed_on = stream.granted + stream.passed_on, 0
        output, self._output = self._output, bytearray()
        return b"".join((output, *map(Frame.to_bytes, frames)))

    def keep_alive(self) -> None:
        self._is_ack_due = self.is_greeted

    def receive(self, data: bytes, now: float) -> list[Stream]:
        """Return the streams that `data` opens, adds to or closes. Raise `Malformed` or `SameRole`."""
        changed: dict[Stream, None] = {}
        for frame in self._parser.feed(data):
            if (frame.kind is FrameKind.HELLO) == self.is_greeted:
                raise Malformed("HELLO must be the first frame, and only that")
            if frame.kind is FrameKind.HELLO:
                self._on_hello(frame)
            elif frame.kind is FrameKind.ACK:
                self._on_ack(frame, now)
            elif frame.kind is FrameKind.OPEN:
                changed[self._on_open(frame)] = None
            elif (stream := self._streams.get(frame.subject)) is None or stream.is_closed_there:
                raise Malformed(f"{frame.kind.name} names stream {frame.subject}, which is not open")
            elif frame.kind is FrameKind.CREDIT:
                self._on_credit(stream, frame)
            else:
                self._on_data_or_close(stream, frame, now)
                changed[stream] = None
        return [stream for stream in changed if not stream.is_closed_here]

    def _on_hello(self, frame: Frame) -> None:
        if frame.value > 1:
            raise Malformed(f"HELLO has the unknown role {frame.value}")
        if frame.value == self._has_broker:
            raise SameRole("both hosts run a broker" if self._has_broker else "neither host runs the fleet's broker")
        self.is_greeted = self._is_ack_due = True

    def _on_ack(self, frame: Frame, now: float) -> None:
        if frame.value > len(self._sent):
            raise Malformed(f"ACK counts {frame.value} frames, but {len(self._sent)} are in flight")
        self.is_up = True
        for _ in range(frame.value):
            sent = self._sent.popleft()
            sent.stream.in_flight -= sent.size
            self._in_flight -= sent.size
        if frame.value:
            was_idle = sent.in_flight - sent.size < _ACK_BYTES
            self._window.measure(
                sent_at=sent.at, in_flight=sent.in_flight, was_idle=was_idle, arrived_ms=frame.subject, now=now
            )

    def _on_open(self, frame: Frame) -> Stream:
        if not self._has_broker:
            raise Malformed("the broker's end may not open a stream")
        if frame.subject in self._streams:
            raise Malformed(f"stream {frame.subject} is already open")
        if not self.can_open:
            raise Malformed(f"more than {MAX_STREAMS} streams are open")
        stream = self._streams[frame.subject] = Stream(frame.subject)
        return stream

    def _on_credit(self, stream: Stream, frame: Frame) -> None:
        stream.credit += frame.value
        if stream.credit > CREDIT:
            raise Malformed(f"stream {stream.number} gets more credit than it has used")

    def _on_data_or_close(self, stream: Stream, frame: Frame, now: float) -> None:
        if frame.kind is FrameKind.CLOSE:
            stream.is_closed_there = True
            self._forget_if_closed(stream)
            return
        stream.granted -= frame.value
        self._unacked_frames += 1
        self._unacked_bytes += frame.value
        if stream.granted < 0:
            raise Malformed(f"stream {stream.number} exceeds its credit")
        if self._unacked_frames > MAX_FRAMES:
            raise Malformed(f"more than {MAX_FRAMES} frames are in flight")
        if stream.received and len(stream.received[-1]) < _MIN_PIECE:
            stream.received[-1] += frame.payload
        elif not stream.is_closed_here:
            stream.received.append(frame.payload)
        self._arrived_at = now
        self._is_ack_due |= self._unacked_bytes >= _ACK_BYTES or self._unacked_frames >= _ACK_FRAMES

    def _forget_if_closed(self, stream: Stream) -> None:
        if stream.is_close_taken and stream.is_closed_there:
            del self._streams[stream.number]

    # --- the local connections

    @property
    def can_open(self) -> bool:
        return len(self._streams) < MAX_STREAMS

    def open(self) -> Stream:
        """Start a stream. This requires `can_open`."""
        number = next(self._numbers) % 2**32
        stream = self._streams[number] = Stream(number)
        self._output += Frame(FrameKind.OPEN, number).to_bytes()
        return stream

    def frame_size(self, now: float) -> int:
        """Return how much to read from a connection at once. A frame takes long on a slow link, so it is smaller."""
        return min(MAX_PAYLOAD, self._window.size(now) // 4)

    def send(self, stream: Stream, data: bytes, now: float) -> int:
        """Send as much of `data` as the limits allow, and return how much that was.

        After 0, try again when output has been taken or input has arrived.
        """
        if stream.is_closed_there:
            return len(data)
        if len(self._output) >= MAX_PAYLOAD or len(self._sent) >= MAX_FRAMES:
            return 0
        room = MAX_PAYLOAD if self._in_flight < self._window.size(now) else RESERVE - stream.in_flight
        size = min(len(data), stream.credit, room)
        if size <= 0:
            return 0
        stream.credit -= size
        stream.in_flight += size
        self._in_flight += size
        self._sent.append(_Sent(stream, size, now, self._in_flight))
        self._output += Frame(FrameKind.DATA, stream.number, size, data[:size]).to_bytes()
        return size

    def pass_on(self, stream: Stream, size: int) -> None:
        """Drop the first `size` bytes of `stream.received[0]`, which its connection has taken."""
        if rest := stream.received.popleft()[size:]:
            stream.received.appendleft(rest)
        stream.passed_on += size
        self._is_ack_due |= stream.passed_on >= _CREDIT_STEP  # the CREDIT goes with it

    def close(self, stream: Stream) -> None:
        """End a stream in both directions. Call this once for each stream, whichever end began to close it."""
        stream.is_closed_here = True
        stream.received.clear()
        self._output += Frame(FrameKind.CLOSE, stream.number).to_bytes()
