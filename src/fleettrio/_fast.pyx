# cython: language_level=3, embedsignature=True, binding=True, boundscheck=True, cdivision=True
"""The compiled implementation of `fleettrio._pure`, with the same names, results, exceptions and error messages.

`_pure` is the reference and documents the behaviour. This extension also follows these rules:

1. Loops over fields, leaves, frames or signatures never call into Python directly. Work on Python objects goes in a
   separate C function that is called once per item.
2. Functions that read untrusted bytes take the buffer's size and never read past it.
3. Only valid input is handled here. Anything else is passed unchanged to `_pure`, which reports the error.
4. Cryptography comes from the libsodium bundled with PyNaCl. Signatures and large inputs are processed without the GIL,
   on immutable objects that a private tuple keeps alive.

The source is split by topic into `_fast_parts/`, but builds as one extension that loads completely or not at all.
"""

from cpython.bytes cimport (
    PyBytes_AS_STRING,
    PyBytes_Check,
    PyBytes_CheckExact,
    PyBytes_FromStringAndSize,
    PyBytes_GET_SIZE,
)
from cpython.dict cimport PyDict_CheckExact, PyDict_Next, PyDict_Size
from cpython.exc cimport PyErr_Clear
from cpython.long cimport PyLong_AsLongLongAndOverflow, PyLong_AsUnsignedLongLong, PyLong_Check, PyLong_CheckExact
from cpython.mem cimport PyMem_Free, PyMem_Malloc
from cpython.number cimport PyNumber_Invert
from cpython.object cimport PyObject
from cpython.ref cimport Py_DECREF, Py_INCREF, Py_XDECREF
from cpython.unicode cimport PyUnicode_Check
from libc.stdint cimport uint8_t, uint32_t, uint64_t, uintptr_t
from libc.stdlib cimport calloc, free
from libc.string cimport memcmp, memcpy

import importlib
import os

# Importing the bindings initialises libsodium, which selects the fastest code for this processor.
import nacl.bindings

from fleettrio import _pure

__all__ = (
    "FrameReader",
    "Layout",
    "SeenSet",
    "decode_header",
    "encode_header",
    "encode_publishes",
    "is_gid",
    "is_key",
    "is_msg_id",
    "is_name",
    "is_plain",
    "is_trace_id",
    "is_word",
    "leaf_of",
    "leaves_of",
    "merkle",
    "pack_bundle",
    "read_content_header",
    "read_header_table",
    "root_of",
    "roots_of",
    "table_size",
    "unpack_bundle",
    "verify_many",
)

cdef enum:
    RELEASE_GIL_ABOVE = 16384  # bytes; hashing less than this is too quick for another thread to benefit

include "_fast_parts/sodium.pxi"
include "_fast_parts/text.pxi"
include "_fast_parts/items.pxi"
include "_fast_parts/encode.pxi"
include "_fast_parts/decode.pxi"
include "_fast_parts/trees.pxi"
include "_fast_parts/signatures.pxi"
include "_fast_parts/forms.pxi"
include "_fast_parts/layout.pxi"
include "_fast_parts/contents.pxi"
include "_fast_parts/plain.pxi"
include "_fast_parts/frames.pxi"
include "_fast_parts/publishes.pxi"
include "_fast_parts/bundles.pxi"
include "_fast_parts/seen.pxi"
