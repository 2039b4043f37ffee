# Pack and unpack bundles. See `_pure/bundles.py`.

cdef enum:
    MAX_MEMBERS = 64
    MEMBER_PARTS = 4
    MAGIC_SIZE = 4

cdef const char *BUNDLE_MAGIC = b"FTB1"


def pack_bundle(list members not None):
    """Return the bundle of 1 to 64 members. Raises `ValueError` if it cannot hold them."""
    cdef tuple kept = tuple(members)
    cdef Py_ssize_t count = len(kept), size = MAGIC_SIZE, added = 0, index = 0
    while index < count and added >= 0:
        added = _member_size(kept, index)
        size += added
        index += 1
    if added < 0 or not 1 <= count <= MAX_MEMBERS:
        return _pure.pack_bundle(members)
    cdef bytes bundle = PyBytes_FromStringAndSize(NULL, size)
    cdef uint8_t *out = <uint8_t *> PyBytes_AS_STRING(bundle)
    memcpy(out, BUNDLE_MAGIC, MAGIC_SIZE)
    out += MAGIC_SIZE
    for index in range(count):
        out = _put_member(out, kept, index)
    return bundle


cdef Py_ssize_t _member_size(tuple members, Py_ssize_t index) noexcept:
    """Return the packed size of a member, or -1 if it is invalid."""
    member = members[index]
    if type(member) is not tuple or len(<tuple> member) != MEMBER_PARTS:
        return -1
    header, sig, proof, body = <tuple> member
    if not (_is_part(header) and _is_part(sig) and _is_part(proof) and _is_part(body)):
        return -1
    return 2 * MEMBER_PARTS + len(<bytes> header) + len(<bytes> sig) + len(<bytes> proof) + len(<bytes> body)


cdef inline bint _is_part(object part) noexcept:
    return PyBytes_CheckExact(part) and PyBytes_GET_SIZE(part) <= 0xFFFF


cdef uint8_t *_put_member(uint8_t *out, tuple members, Py_ssize_t index) noexcept:
    header, sig, proof, body = <tuple> members[index]
    return _put_part(_put_part(_put_part(_put_part(out, header), sig), proof), body)


cdef inline uint8_t *_put_part(uint8_t *out, object part) noexcept:
    cdef Py_ssize_t size = PyBytes_GET_SIZE(part)
    out[0] = size >> 8
    out[1] = size & 0xFF
    memcpy(out + 2, PyBytes_AS_STRING(part), size)
    return out + 2 + size


def unpack_bundle(bytes data not None):
    """Return the members, or an empty list unless `data` is exactly one bundle. Never raises."""
    cdef const uint8_t *at = <const uint8_t *> PyBytes_AS_STRING(data)
    cdef Py_ssize_t left = _member_count(at, PyBytes_GET_SIZE(data))
    cdef list members = []
    if left:
        at += MAGIC_SIZE
    while left:
        _take_member(&at, members)
        left -= 1
    return members


cdef Py_ssize_t _member_count(const uint8_t *data, Py_ssize_t size) noexcept nogil:
    """Return the number of members, or 0 if the bundle is invalid."""
    cdef Py_ssize_t at = MAGIC_SIZE, parts = 0
    if size < MAGIC_SIZE or memcmp(data, BUNDLE_MAGIC, MAGIC_SIZE) != 0:
        return 0
    while at + 2 <= size and parts < MAX_MEMBERS * MEMBER_PARTS:
        at += 2 + <Py_ssize_t> _number(data + at, 2)
        parts += 1
    return parts // MEMBER_PARTS if at == size and parts % MEMBER_PARTS == 0 else 0


cdef int _take_member(const uint8_t **at, list members) except -1:
    """Append the member at `at`, whose bounds `_member_count` has checked, and advance."""
    members.append((_take_part(at), _take_part(at), _take_part(at), _take_part(at)))
    return 0


cdef inline bytes _take_part(const uint8_t **at):
    cdef Py_ssize_t size = <Py_ssize_t> _number(at[0], 2)
    at[0] += 2 + size
    return PyBytes_FromStringAndSize(<const char *> at[0] - size, size)
