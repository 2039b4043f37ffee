# Split bytes into AMQP frames. Confirms and fully buffered deliveries are parsed here, the rest in `_pure/frames.py`.

cdef enum:
    OVERHEAD = 8
    FRAME_END = 0xCE

cdef object delivered = _pure.Delivered
cdef object confirm = _pure.Confirm


cdef class FrameReader:
    """Parses the bytes received from the broker on one connection."""

    cdef readonly Py_ssize_t frame_max
    cdef object reference  # the pure reader, which assembles partially received messages
    cdef dict contents  # shared with `reference`
    cdef bytes rest
    cdef bint is_broken

    def __init__(self, frame_max):
        """Create a reader for frames of at most `frame_max` bytes, or of any size if it is 0."""
        self.frame_max = frame_max
        self.reference = _pure.FrameReader(frame_max)
        self.contents = self.reference._contents
        self.rest = b""

    def set_frame_max(self, frame_max):
        """Set the negotiated maximum frame size in bytes, or 0 for no limit."""
        self.frame_max = frame_max

    def take(self, channel):
        """Register `channel`, so that its deliveries, returns and confirms are parsed."""
        self.reference.take(channel)

    def leave(self, channel):
        """Unregister `channel` and discard any partially received message on it."""
        self.reference.leave(channel)

    def feed(self, bytes data not None):
        """Return the items that `data` completes, in order. Invalid data never raises an exception."""
        cdef list items = []
        cdef Py_ssize_t at = 0
        if self.is_broken:
            return items
        if self.rest:
            data = self.rest + data
        while not self.is_broken and _read_next(self, data, &at, items):
            pass
        self.rest = b"" if self.is_broken else data if at == 0 else data[at:]
        return items


cdef bint _read_next(FrameReader self, bytes chunk, Py_ssize_t *position, list items) except -1:
    """Read one frame, or all frames of one delivery. Return False if the remaining data is incomplete or invalid."""
    cdef const uint8_t *data = <const uint8_t *> PyBytes_AS_STRING(chunk)
    cdef Py_ssize_t size = PyBytes_GET_SIZE(chunk), at = position[0], end
    cdef uint64_t length
    cdef const uint8_t *payload
    cdef object channel
    if size - at < OVERHEAD - 1:
        return False
    length = _number(data + at + 3, 4)
    if self.frame_max and length + OVERHEAD > <uint64_t> self.frame_max:
        return _fail(self, items, f"a frame of {length + OVERHEAD} bytes, the limit is {self.frame_max}")
    if length + OVERHEAD > <uint64_t> (size - at):
        return False
    end = at + <Py_ssize_t> length + OVERHEAD
    if data[end - 1] != FRAME_END:
        return _fail(self, items, "the frame-end octet 0xCE is missing")
    payload = data + at + 7
    channel = _number(data + at + 1, 2)
    position[0] = end
    # Parse confirms and complete deliveries on registered channels that have no partial message.
    if data[at] == 1 and length >= 4 and payload[0] == 0 and payload[1] == 60 and payload[2] == 0:
        if payload[3] == 60 or payload[3] == 80 or payload[3] == 120:
            if self.contents.get(channel, self) is None:
                if payload[3] == 60:
                    if _read_delivery(self, channel, data, size, payload, <Py_ssize_t> length, position, items):
                        return True
                elif length >= 13:
                    _put_confirm(channel, payload, items)
                    return True
    frame = PyBytes_FromStringAndSize(<const char *> data + at, end - at)
    if channel in self.contents:
        self.reference._take_frame(frame, items)
        self.is_broken = self.reference._broken
    else:
        items.append(frame)
    return True


cdef bint _fail(FrameReader self, list items, str reason) except -1:
    self.is_broken = True
    items.append(_pure.Broken(reason))
    return False


cdef int _put_confirm(object channel, const uint8_t *payload, list items) except -1:
    cdef PyObject *values[4]
    cdef object tag = _number(payload + 4, 8), multiple = payload[12] & 1 == 1, nacked = payload[3] == 120
    values[0], values[1], values[2], values[3] = (
        <PyObject *> channel, <PyObject *> tag, <PyObject *> multiple, <PyObject *> nacked
    )
    items.append(PyObject_Vectorcall(confirm, values, 4, NULL))
    return 0


cdef struct Deliver:
    Span consumer_tag
    uint64_t delivery_tag
    bint redelivered
    Span exchange
    Span routing_key


cdef bint _scan_deliver(const uint8_t *payload, Py_ssize_t size, Deliver *deliver) noexcept nogil:
    cdef Py_ssize_t at = 4
    if not _read_span(payload, size, &at, 1, &deliver.consumer_tag) or size - at < 9:
        return False
    deliver.delivery_tag = _number(payload + at, 8)
    deliver.redelivered = payload[at + 8] & 1
    at += 9
    return _read_span(payload, size, &at, 1, &deliver.exchange) and _read_span(
        payload, size, &at, 1, &deliver.routing_key
    )


cdef Py_ssize_t _frame_end(
    const uint8_t *data, Py_ssize_t size, Py_ssize_t at, Py_ssize_t frame_max, uint8_t kind, const uint8_t *channel
) noexcept nogil:
    """Return the end offset of the next frame, or 0 unless it is complete, valid and of this type and channel."""
    cdef uint64_t length
    if size - at < OVERHEAD or data[at] != kind or data[at + 1] != channel[0] or data[at + 2] != channel[1]:
        return 0
    length = _number(data + at + 3, 4) + OVERHEAD
    if (frame_max and length > <uint64_t> frame_max) or length > <uint64_t> (size - at):
        return 0
    return at + <Py_ssize_t> length if data[at + <Py_ssize_t> length - 1] == FRAME_END else 0


cdef bint _read_delivery(
    FrameReader self,
    object channel,
    const uint8_t *data,
    Py_ssize_t size,
    const uint8_t *payload,
    Py_ssize_t length,
    Py_ssize_t *position,
    list items,
) except -1:
    """Read a delivery if all its frames are buffered and contiguous. `position` is just past the method frame."""
    cdef Deliver deliver
    cdef Content content
    cdef Py_ssize_t first, at, end
    cdef uint64_t missing
    cdef const uint8_t *number = payload - 6
    if not _scan_deliver(payload, length, &deliver):
        return False
    first = _frame_end(data, size, position[0], self.frame_max, 2, number)
    if first == 0 or not _scan_content(data + position[0] + 7, first - position[0] - OVERHEAD, &content):
        return False
    at, missing = first, content.body_size
    while missing > 0:
        end = _frame_end(data, size, at, self.frame_max, 3, number)
        if end == 0 or <uint64_t> (end - at - OVERHEAD) > missing:
            return False
        missing -= <uint64_t> (end - at - OVERHEAD)
        at = end
    body = _joined(data, first, at, <Py_ssize_t> content.body_size)
    _put_delivered(channel, &deliver, &content, body, items)
    position[0] = at
    return True


cdef object _joined(const uint8_t *data, Py_ssize_t at, Py_ssize_t end, Py_ssize_t size):
    """Concatenate the payloads of the body frames between `at` and `end`, which total `size` bytes."""
    cdef Py_ssize_t length
    body = PyBytes_FromStringAndSize(NULL, size)
    cdef char *out = PyBytes_AS_STRING(body)
    while at < end:
        length = <Py_ssize_t> _number(data + at + 3, 4)
        memcpy(out, data + at + 7, length)
        out += length
        at += length + OVERHEAD
    return body


cdef int _put_delivered(
    object channel, const Deliver *deliver, const Content *content, object body, list items
) except -1:
    cdef PyObject *values[8]
    cdef object delivery_tag = deliver.delivery_tag, redelivered = bool(deliver.redelivered)
    consumer_tag, exchange = _escaped_text(&deliver.consumer_tag), _escaped_text(&deliver.exchange)
    routing_key, headers = _escaped_text(&deliver.routing_key), _headers(&content.table)
    values[0], values[1], values[2] = <PyObject *> channel, <PyObject *> consumer_tag, <PyObject *> delivery_tag
    values[3], values[4], values[5] = <PyObject *> redelivered, <PyObject *> exchange, <PyObject *> routing_key
    values[6], values[7] = <PyObject *> headers, <PyObject *> body
    items.append(PyObject_Vectorcall(delivered, values, 8, NULL))
    return 0


cdef object _escaped_text(const Span *span):
    """Decode UTF-8, escaping invalid bytes so that the result matches no valid name."""
    text = _text(span.data, span.size)
    if text is None:
        return PyBytes_FromStringAndSize(<const char *> span.data, span.size).decode("utf-8", "backslashreplace")
    return text
