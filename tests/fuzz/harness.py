"""Shared code of the differential fuzz targets, which `scripts/fuzz.sh` runs. See that script for the environment."""

import contextlib
import ctypes
import hashlib
import sys
from pathlib import Path

import atheris

# The C code is instrumented by the compiler. Coverage of `_pure` also steers towards checks that only `_pure` has.
with atheris.instrument_imports(include=["fleettrio._pure"]):
    from fleettrio import _pure as pure

from fleettrio import _fast as fast
from fleettrio.errors import MalformedEnvelope, UnsupportedVersion

__all__ = ("compare", "fast", "fuzz", "pure")

_ASAN = ctypes.CDLL(None)
_POISON, _UNPOISON = _ASAN.__asan_poison_memory_region, _ASAN.__asan_unpoison_memory_region
_POISON.argtypes = _UNPOISON.argtypes = (ctypes.c_void_p, ctypes.c_size_t)


def _terminator(data):
    return id(data) + bytes.__basicsize__ - 1 + len(data)


@contextlib.contextmanager
def _guarded(data):
    """Poison the NUL that ends every `bytes` object, which would otherwise hide a read of one byte too many."""
    if len(data) < 2:  # shared by the whole interpreter
        yield
        return
    _POISON(_terminator(data), 1)
    try:
        yield
    finally:
        _UNPOISON(_terminator(data), 1)


def _outcome(function, data, errors):
    try:
        return function(data)
    except errors as error:
        return error


def compare(reference, compiled, data, errors=(MalformedEnvelope, UnsupportedVersion)):
    """Require the same result or error from both functions, and return it. Any other exception is a finding."""
    expected = _outcome(reference, data, errors)
    with _guarded(data):
        actual = _outcome(compiled, data, errors)
    # `repr` also distinguishes True from 1, and the order of a dict.
    assert repr(actual) == repr(expected), f"compiled: {actual!r}\npure: {expected!r}"
    return expected


def fuzz(check, seeds):
    """Run libFuzzer with the command line's arguments. If the first is a corpus directory, add `seeds` to it."""
    assert b"__sanitizer_cov_8bit_counters_init" in Path(fast.__file__).read_bytes(), "the build is not instrumented"
    probe = bytes(20)
    assert _ASAN.__asan_address_is_poisoned(ctypes.c_void_p(_terminator(probe) + 1)), "set PYTHONMALLOC=malloc"
    if (corpus := Path(sys.argv[1])).is_dir():
        for seed in seeds:
            (corpus / hashlib.sha1(seed, usedforsecurity=False).hexdigest()).write_bytes(seed)
    atheris.Setup(sys.argv, check)
    atheris.Fuzz()
