# Encode a batch of publishes into one buffer. Unusual or invalid messages fall back to `_pure/publishes.py`.

cdef enum:
    MAX_TABLE_ENTRIES = 32
    MAX_ESTIMATE = 1048576  # bytes
    SHORT = 255

cdef extern from "Python.h":
    PyObject *_new_bytes "PyBytes_FromStringAndSize"(const char *data, Py_ssize_t size) except NULL
    int _PyBytes_Resize(PyObject **owned, Py_ssize_t size) except -1  # a failure frees it and leaves NULL

cdef struct Out:
    PyObject *frames  # the only reference to the result, which is written in place
    uint8_t *data
    Py_ssize_t size
    Py_ssize_t capacity

cdef struct Entry:
    Span key
    Span value
    uint8_t kind

cdef struct Publish:
    Span exchange
    Span routing_key
    Span content_type
    Span body
    bint mandatory
    bint persistent
    uint64_t expiration_ms
    uint64_t id
    Entry entries[MAX_TABLE_ENTRIES]
    Py_ssize_t count
    Py_ssize_t table_size


def encode_publishes(channel, frame_max, max_table, messages):
    """Encode `messages` for `channel`, in order. Return the frames and, by index, the reasons for skipped messages.

    `frame_max` is the negotiated frame size in bytes, or 0 for no limit. A message is skipped if AMQP cannot carry it
    or it would make the broker close the connection: a name exceeds 255 bytes, the header table exceeds `max_table`
    bytes or one frame, or a string cannot be encoded as UTF-8.
    """
    cdef tuple batch = tuple(messages)
    cdef Py_ssize_t at, count = len(batch), frame_limit = frame_max, table_limit = max_table
    cdef dict skipped = {}
    cdef Out out
    if not 0 <= channel < 65536:
        raise ValueError(f"invalid AMQP channel number: {channel}")
    cdef uint64_t number = channel
    out.frames, out.data, out.size, out.capacity = _new_bytes(NULL, 0), NULL, 0, 0
    try:
        for at in range(count):
            _put_publish(&out, number, frame_limit, table_limit, batch, at, skipped)
        _PyBytes_Resize(&out.frames, out.size)
        return <bytes> out.frames, skipped
    finally:
        Py_XDECREF(out.frames)


cdef int _put_publish(
    Out *out, uint64_t channel, Py_ssize_t frame_max, Py_ssize_t max_table, tuple batch, Py_ssize_t at, dict skipped
) except -1:
    cdef Publish publish
    cdef object message = batch[at]
    # These references keep alive the objects that the spans in `publish` point into.
    exchange, routing_key, content_type = message.exchange, message.routing_key, message.content_type
    headers, body = message.headers, message.body
    cdef Py_ssize_t header_size, total_size
    if (
        PyUnicode_Check(exchange) and PyUnicode_Check(routing_key) and PyUnicode_Check(content_type)
        and PyBytes_CheckExact(body) and PyDict_CheckExact(headers)
        and _load_short(exchange, &publish.exchange) and _load_short(routing_key, &publish.routing_key)
        and _load_short(content_type, &publish.content_type) and _load_table(<dict> headers, &publish)
        and publish.table_size <= max_table and _load_decimal(message.id, &publish.id)
        and _load_decimal(message.expiration_ms, &publish.expiration_ms)
    ):
        publish.body.data, publish.body.size = <const uint8_t *> PyBytes_AS_STRING(body), PyBytes_GET_SIZE(body)
        publish.mandatory, publish.persistent = bool(message.mandatory), bool(message.persistent)
        header_size = _content_size(&publish)
        if frame_max == 0 or header_size + OVERHEAD <= frame_max:
            total_size = _publish_size(&publish, header_size, frame_max)
            if at == 0:  # a batch's messages tend to be alike, and growing the buffer copies it
                _reserve(out, min((total_size + total_size // 8) * len(batch), <Py_ssize_t> MAX_ESTIMATE))
            _reserve(out, total_size)
            _write_publish(out.data + out.size, &publish, channel, header_size, frame_max)
            out.size += total_size
            return 0
    frames, reason = _pure.encode_publishes(channel, frame_max, max_table, (message,))
    if reason:
        skipped[at] = reason[0]
    _append(out, frames)
    return 0


cdef inline bint _load_short(object text, Span *span) noexcept:
    return _utf8_of(text, &span.data, &span.size) and span.size <= SHORT


cdef bint _load_decimal(object value, uint64_t *number) except -1:
    """Load a non-negative integer of at most 63 bits. Return False to leave any other value to `_pure`."""
    cdef int overflow = 0
    if not PyLong_CheckExact(value):
        return False
    cdef long long small = PyLong_AsLongLongAndOverflow(value, &overflow)
    number[0] = <uint64_t> small
    return overflow == 0 and small >= 0


cdef bint _load_table(dict headers, Publish *publish) except -1:
    """Load the entries of a header table, sorted by key."""
    cdef Py_ssize_t position = 0, at
    cdef PyObject *key = NULL
    cdef PyObject *value = NULL
    publish.count, publish.table_size = 0, 4
    if PyDict_Size(headers) > MAX_TABLE_ENTRIES:
        return False
    while _next(headers, &position, &key, &value):
        if not _load_header(key, value, &publish.entries[publish.count]):
            return False
        at = publish.count
        publish.count += 1
        publish.table_size += 6 + publish.entries[at].key.size + publish.entries[at].value.size
        _sift(publish.entries, at)
    return True


cdef bint _load_header(PyObject *borrowed_key, PyObject *borrowed_value, Entry *entry) except -1:
    cdef object key = <object> borrowed_key
    cdef object value = <object> borrowed_value
    if not PyUnicode_Check(key) or not _load_short(key, &entry.key):
        return False
    if PyBytes_CheckExact(value):
        entry.kind = 120
        entry.value.data, entry.value.size = <const uint8_t *> PyBytes_AS_STRING(value), PyBytes_GET_SIZE(value)
        return True
    if not PyUnicode_Check(value):
        return False
    entry.kind = 83
    return _utf8_of(value, &entry.value.data, &entry.value.size)


cdef void _sift(Entry *entries, Py_ssize_t at) noexcept nogil:
    """Move the last entry into position among the sorted entries before it."""
    cdef Entry moving = entries[at]
    while at > 0 and _sorts_before(&moving.key, &entries[at - 1].key):
        entries[at] = entries[at - 1]
        at -= 1
    entries[at] = moving


cdef inline bint _sorts_before(const Span *one, const Span *other) noexcept nogil:
    """Compare by UTF-8 bytes, which gives the same order as comparing code points."""
    cdef int order = memcmp(one.data, other.data, min(one.size, other.size))
    return order < 0 or (order == 0 and one.size < other.size)


cdef inline Py_ssize_t _digits(uint64_t number) noexcept nogil:
    cdef Py_ssize_t count = 1
    while number > 9:
        number = number // 10
        count += 1
    return count


cdef Py_ssize_t _content_size(const Publish *publish) noexcept nogil:
    """Return the content header's payload size, with content type, headers, delivery mode, expiration and id."""
    cdef Py_ssize_t size = 14 + publish.table_size + 1 + 1 + _digits(publish.id)
    if publish.content_type.size:
        size += 1 + publish.content_type.size
    if publish.expiration_ms:
        size += 1 + _digits(publish.expiration_ms)
    return size


cdef Py_ssize_t _publish_size(const Publish *publish, Py_ssize_t header_size, Py_ssize_t frame_max) noexcept nogil:
    cdef Py_ssize_t method = 9 + publish.exchange.size + publish.routing_key.size, step = frame_max - OVERHEAD
    cdef Py_ssize_t bodies = 0
    if publish.body.size:
        bodies = 1 if frame_max == 0 else (publish.body.size + step - 1) // step
    return method + header_size + publish.body.size + (2 + bodies) * OVERHEAD


cdef void _write_publish(
    uint8_t *out, const Publish *publish, uint64_t channel, Py_ssize_t header_size, Py_ssize_t frame_max
) noexcept nogil:
    """Write the frames of one publish. `out` must have space for `_publish_size` bytes."""
    cdef Py_ssize_t at = 0, step
    out = _begin_frame(out, 1, channel, 9 + publish.exchange.size + publish.routing_key.size)
    out = _put_number(out, 60 << 32 | 40 << 16, 6)
    out = _put_short(out, &publish.exchange)
    out = _put_short(out, &publish.routing_key)
    out[0], out[1] = publish.mandatory, FRAME_END
    out = _begin_frame(out + 2, 2, channel, header_size)
    out = _write_content(out, publish)
    out[0] = FRAME_END
    out += 1
    while at < publish.body.size:
        step = publish.body.size - at
        if frame_max and step > frame_max - OVERHEAD:
            step = frame_max - OVERHEAD
        out = _begin_frame(out, 3, channel, step)
        memcpy(out, publish.body.data + at, step)
        out[step] = FRAME_END
        out += step + 1
        at += step


cdef uint8_t *_write_content(uint8_t *out, const Publish *publish) noexcept nogil:
    cdef uint64_t flags = 1 << 13 | 1 << 12 | 1 << 7
    cdef Py_ssize_t at
    if publish.content_type.size:
        flags |= 1 << 15
    if publish.expiration_ms:
        flags |= 1 << 8
    out = _put_number(out, 60 << 16, 4)
    out = _put_number(out, <uint64_t> publish.body.size, 8)
    out = _put_number(out, flags, 2)
    if publish.content_type.size:
        out = _put_short(out, &publish.content_type)
    out = _put_number(out, <uint64_t> publish.table_size - 4, 4)
    for at in range(publish.count):
        out = _put_short(out, &publish.entries[at].key)
        out[0] = publish.entries[at].kind
        out = _put_number(out + 1, <uint64_t> publish.entries[at].value.size, 4)
        memcpy(out, publish.entries[at].value.data, publish.entries[at].value.size)
        out += publish.entries[at].value.size
    out[0] = 2 if publish.persistent else 1
    out += 1
    if publish.expiration_ms:
        out = _put_decimal(out, publish.expiration_ms)
    return _put_decimal(out, publish.id)


cdef inline uint8_t *_begin_frame(uint8_t *out, uint8_t kind, uint64_t channel, Py_ssize_t size) noexcept nogil:
    out[0] = kind
    out = _put_number(out + 1, channel, 2)
    return _put_number(out, <uint64_t> size, 4)


cdef inline uint8_t *_put_number(uint8_t *out, uint64_t number, Py_ssize_t width) noexcept nogil:
    cdef Py_ssize_t at
    for at in range(width):
        out[at] = <uint8_t> (number >> 8 * (width - 1 - at))
    return out + width


cdef inline uint8_t *_put_short(uint8_t *out, const Span *span) noexcept nogil:
    out[0] = <uint8_t> span.size
    memcpy(out + 1, span.data, span.size)
    return out + 1 + span.size


cdef inline uint8_t *_put_decimal(uint8_t *out, uint64_t number) noexcept nogil:
    """Write `number` in decimal as an AMQP short string."""
    cdef Py_ssize_t size = _digits(number), at
    out[0] = <uint8_t> size
    for at in range(size):
        out[size - at] = <uint8_t> (48 + number % 10)
        number = number // 10
    return out + 1 + size


cdef int _reserve(Out *out, Py_ssize_t size) except -1:
    cdef Py_ssize_t capacity
    if size <= out.capacity - out.size:
        return 0
    capacity = max(2 * out.capacity, out.size + size, <Py_ssize_t> 4096)
    _PyBytes_Resize(&out.frames, capacity)
    out.data, out.capacity = <uint8_t *> PyBytes_AS_STRING(<bytes> out.frames), capacity
    return 0


cdef int _append(Out *out, bytes frames) except -1:
    _reserve(out, PyBytes_GET_SIZE(frames))
    memcpy(out.data + out.size, PyBytes_AS_STRING(frames), PyBytes_GET_SIZE(frames))
    out.size += PyBytes_GET_SIZE(frames)
    return 0


def table_size(table):
    """Return the encoded size of `table`: its length prefix, then each key, type, value length and value."""
    cdef Publish publish
    if PyDict_CheckExact(table) and _load_table(<dict> table, &publish):
        return publish.table_size
    return _pure.table_size(table)
