# Convert between bytes and strings. A few strings (names, hosts, keys) recur often, so a direct-mapped cache holds
# them.

cdef extern from "Python.h":
    # Errors are checked manually, because a `try` per string costs more than the conversion.
    const char *PyUnicode_AsUTF8AndSize(object text, Py_ssize_t *size)
    bint PyUnicode_IS_COMPACT_ASCII(object text)
    Py_ssize_t PyUnicode_GET_LENGTH(object text)
    PyObject *PyUnicode_DecodeUTF8(const char *text, Py_ssize_t size, const char *errors)
    object PyUnicode_New(Py_ssize_t size, uint32_t max_char)
    void *PyUnicode_DATA(object text)
    object PyObject_Vectorcall(object called, PyObject **values, size_t count, PyObject *names)

cdef enum:
    CACHE_TEXT_SIZE = 48
    CACHE_SLOTS = 256

cdef struct CachedText:
    PyObject *text  # NULL while the slot is empty
    Py_ssize_t size
    uint8_t data[CACHE_TEXT_SIZE]

cdef CachedText text_cache[CACHE_SLOTS]


cdef inline CachedText *_slot_of(const uint8_t *data, Py_ssize_t size) noexcept nogil:
    cdef uint64_t first = 0, last = 0
    if size >= 8:
        memcpy(&first, data, 8)
        memcpy(&last, data + size - 8, 8)
    elif size > 0:
        memcpy(&first, data, size)
    first = (first ^ (last << 23 | last >> 41) ^ <uint64_t> size) * <uint64_t> 0x9E3779B97F4A7C15
    return &text_cache[first >> 56]


cdef object _text(const uint8_t *data, Py_ssize_t size):
    """Decode UTF-8, caching short strings. Return None if the bytes are invalid."""
    cdef CachedText *cached
    if size > CACHE_TEXT_SIZE:
        return _utf8(data, size)
    cached = _slot_of(data, size)
    if cached.text != NULL and cached.size == size and memcmp(cached.data, data, size) == 0:
        return <object> cached.text
    text = _utf8(data, size)
    if text is not None:
        Py_INCREF(text)
        Py_XDECREF(cached.text)
        cached.text = <PyObject *> text
        cached.size = size
        memcpy(cached.data, data, size)
    return text


cdef object _utf8(const uint8_t *data, Py_ssize_t size):
    """Decode UTF-8 without caching. Return None if the bytes are invalid."""
    cdef PyObject *instance = PyUnicode_DecodeUTF8(<const char *> data, size, NULL)
    if instance == NULL:
        PyErr_Clear()
        return None
    return _owned(instance)


cdef inline bint _utf8_of(object text, const uint8_t **data, Py_ssize_t *size) noexcept:
    """Borrow the UTF-8 bytes of `text`. Return False and a size of 0 if it cannot be encoded."""
    if PyUnicode_IS_COMPACT_ASCII(text):
        data[0], size[0] = <const uint8_t *> PyUnicode_DATA(text), PyUnicode_GET_LENGTH(text)
        return True
    data[0] = <const uint8_t *> PyUnicode_AsUTF8AndSize(text, size)
    if data[0] == NULL:
        PyErr_Clear()
        size[0] = 0
    return data[0] != NULL


cdef inline object _ascii(const uint8_t *data, Py_ssize_t size):
    """Build a string from bytes known to be ASCII, without caching."""
    text = PyUnicode_New(size, 127)
    memcpy(PyUnicode_DATA(text), data, size)
    return text


cdef inline object _owned(PyObject *new):
    """Take ownership of a new reference."""
    cdef object owned = <object> new
    Py_DECREF(owned)
    return owned


cdef inline bint _is_ascii(const uint8_t *data, Py_ssize_t size) noexcept nogil:
    cdef uint8_t all_bits = 0
    cdef Py_ssize_t at
    for at in range(size):
        all_bits |= data[at]
    return all_bits < 128


cdef inline bint _equals(const uint8_t *data, Py_ssize_t size, const char *word, Py_ssize_t word_size) noexcept nogil:
    return size == word_size and memcmp(data, word, size) == 0
