# Verify signatures without the GIL, using several cores for large batches. See `_pure/trees.py`.

cdef extern from "pthread.h" nogil:
    ctypedef struct pthread_t:
        pass
    int pthread_create(pthread_t *thread, const void *attributes, void *(*start)(void *) noexcept nogil, void *argument)
    int pthread_join(pthread_t thread, void **result)

cdef enum:
    MAX_THREADS = 16
    MIN_PER_THREAD = 8  # starting a thread costs about as much as verifying one signature

cdef struct Check:
    const uint8_t *key
    const uint8_t *signature
    const uint8_t *message
    unsigned long long size
    bint lengths_ok  # the key is 32 bytes and the signature 64
    bint good

cdef struct Share:
    Check *checks
    Py_ssize_t count

cdef Py_ssize_t cores = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else (os.cpu_count() or 1)


def verify_many(items):
    """Verify each `(public key, signature, message)` with libsodium. A wrong length gives False, not an error."""
    cdef tuple batch = tuple(items)
    cdef Py_ssize_t count = len(batch), at
    cdef list results = []
    cdef Check *checks = <Check *> PyMem_Malloc((count + 1) * sizeof(Check))
    if checks == NULL:
        raise MemoryError
    try:
        for at in range(count):
            _load_check(&checks[at], batch, at)
        with nogil:
            _verify_all(checks, count)
        for at in range(count):
            _append_result(&checks[at], results)
        return results
    finally:
        PyMem_Free(checks)


cdef int _load_check(Check *check, tuple batch, Py_ssize_t at) except -1:
    """Load one item. It must be a tuple of bytes, which cannot change while the GIL is released."""
    cdef tuple item = <tuple?> batch[at]
    key, signature, message = item
    if not (PyBytes_Check(key) and PyBytes_Check(signature) and PyBytes_Check(message)):
        raise TypeError("key, signature and message must be bytes")
    check.key = <const uint8_t *> PyBytes_AS_STRING(key)
    check.signature = <const uint8_t *> PyBytes_AS_STRING(signature)
    check.message = <const uint8_t *> PyBytes_AS_STRING(message)
    check.size = <unsigned long long> PyBytes_GET_SIZE(message)
    check.lengths_ok = PyBytes_GET_SIZE(key) == 32 and PyBytes_GET_SIZE(signature) == 64
    check.good = False
    return 0


cdef int _append_result(const Check *check, list results) except -1:
    results.append(check.good)
    return 0


cdef void _verify_all(Check *checks, Py_ssize_t count) noexcept nogil:
    """Split the checks evenly between this thread and new threads, and join those before returning."""
    cdef pthread_t threads[MAX_THREADS]
    cdef Share shares[MAX_THREADS]
    cdef Py_ssize_t wanted = min(cores, <Py_ssize_t> MAX_THREADS, count // MIN_PER_THREAD), started = 1, at, first
    if wanted < 2:
        _verify_share(checks, count)
        return
    first = count // wanted
    for at in range(1, wanted):
        shares[at].checks = checks + count * at // wanted
        shares[at].count = count * (at + 1) // wanted - count * at // wanted
        if pthread_create(&threads[at], NULL, _run_share, &shares[at]) != 0:
            break
        started += 1
    _verify_share(checks, first)
    for at in range(1, started):
        pthread_join(threads[at], NULL)
    if started < wanted:
        first = count * started // wanted
        _verify_share(checks + first, count - first)


cdef void *_run_share(void *argument) noexcept nogil:
    cdef Share *share = <Share *> argument
    _verify_share(share.checks, share.count)
    return NULL


cdef void _verify_share(Check *checks, Py_ssize_t count) noexcept nogil:
    cdef Py_ssize_t at
    for at in range(count):
        if checks[at].lengths_ok:
            checks[at].good = sodium_verify(
                checks[at].signature, checks[at].message, checks[at].size, checks[at].key
            ) == 0
