# Encode the signed header. Invalid input and headers with many fields fall back to `_pure/header.py`.

cdef enum:
    MAX_ENTRIES = 64

cdef struct MapEntry:
    Item key
    Item value


def encode_header(fields):
    """Encode `fields` as a canonical header.

    Raises `MalformedEnvelope` if the result exceeds 4 KiB, or, naming the field, for an unsupported key or value.
    """
    cdef dict mapping = fields if type(fields) is dict else dict(fields)
    header = _encode(mapping)
    return _pure.encode_header(mapping) if header is None else header


cdef object _encode(dict mapping):
    """Encode a header, or return None if it is invalid or exceeds this implementation's limits."""
    # The entries borrow from the keys and values. No Python code that could free them runs before the last copy.
    cdef MapEntry entries[MAX_ENTRIES]
    cdef Py_ssize_t count = PyDict_Size(mapping), position = 0, at = 0, size
    cdef PyObject *key = NULL
    cdef PyObject *value = NULL
    cdef uint8_t *out
    if count > MAX_ENTRIES:
        return None
    size = _head_size(count)
    while at < count and _next(mapping, &position, &key, &value):
        if not _load_map_entry(key, value, &entries[at]):
            size = MAX_HEADER + 1
            break
        size += _item_size(&entries[at].key) + _item_size(&entries[at].value)
        _sift_map_entry(entries, at)
        at += 1
    if size > MAX_HEADER:
        return None
    header = PyBytes_FromStringAndSize(NULL, size)
    out = _write_head(<uint8_t *> PyBytes_AS_STRING(header), MAP, <uint64_t> count)
    for at in range(count):
        out = _write_item(_write_item(out, &entries[at].key), &entries[at].value)
    return header


cdef inline bint _next(dict mapping, Py_ssize_t *position, PyObject **key, PyObject **value) noexcept:
    return PyDict_Next(mapping, position, key, value)


cdef bint _load_map_entry(PyObject *key, PyObject *value, MapEntry *entry) except -1:
    return (
        _item_of(<object> key, &entry.key)
        and entry.key.major == TEXT
        and entry.key.number <= MAX_KEY
        and _item_of(<object> value, &entry.value)
    )


cdef void _sift_map_entry(MapEntry *entries, Py_ssize_t at) noexcept nogil:
    """Move the last entry into sorted position. Insertion sort suits callers, whose field order hardly varies."""
    cdef MapEntry moving = entries[at]
    while at > 0 and _key_before(&moving.key, &entries[at - 1].key):
        entries[at] = entries[at - 1]
        at -= 1
    entries[at] = moving


cdef inline bint _key_before(const Item *one, const Item *other) noexcept nogil:
    if one.number != other.number:
        return one.number < other.number
    return memcmp(one.data, other.data, one.number) < 0
