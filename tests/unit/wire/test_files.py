"""The list of attachments and chunks."""

import pytest

from fleettrio.errors import MalformedEnvelope
from fleettrio.wire.files import (
    CHUNK_BYTES,
    MAX_FILE_BYTES,
    AttachedFile,
    Chunk,
    Content,
    decode_files,
    encode_files,
    safe_names,
)

CONTENT = Content(bytes(range(32)), CHUNK_BYTES + 2)


def entry(name, size=1):
    return bytes(32) + size.to_bytes(8, "big") + bytes([len(name)]) + name


def test_the_encodings_are_those_of_the_specification():
    prefix = CONTENT.digest + bytes.fromhex("0000000000020002")
    assert encode_files([AttachedFile("a.log", CONTENT)]) == prefix + b"\x05a.log"
    assert Chunk(CONTENT, 1, b"xy").to_bytes() == prefix + b"\0\0\0\1xy"
    assert Chunk.from_bytes(prefix + b"\0\0\0\1xy") == Chunk(CONTENT, 1, b"xy")


@pytest.mark.parametrize(
    "field",
    [
        *(entry(name) for name in (b"", b"..", b"../x", b"a/b", b".a", b"-a", b"a\n", b"a b", b"\xe9", b"a" * 101)),
        entry(b"a") + entry(b"A"),
        entry(b"a", MAX_FILE_BYTES + 1),
        entry(b"ab")[:-1],
        entry(b"a") + b"\0",
        b"".join(entry(b"%d" % n) for n in range(17)),
    ],
)
def test_an_invalid_field_is_rejected(field):
    with pytest.raises(MalformedEnvelope):
        decode_files(field)


@pytest.mark.parametrize(("index", "size"), [(0, 2), (1, 1), (1, 3), (1, 0), (2, 2), (0, CHUNK_BYTES + 1)])
def test_a_chunk_must_fit_its_file(index, size):
    with pytest.raises(MalformedEnvelope):
        Chunk.from_bytes(Chunk(CONTENT, index, bytes(size)).to_bytes())


@pytest.mark.parametrize(
    ("names", "expected"),
    [
        (["build.log", "Build.LOG", "build.log"], ["build.log", "Build-2.LOG", "build-3.log"]),
        (["../x", ".env", "-rf", "..", ""], ["x", "_env", "_rf", "_.", "file"]),
        (["Résumé (1).pdf", "a\nb\x1b", "日志.txt"], ["Resume_1_.pdf", "a_b_", "_.txt"]),
        (["x" * 200 + ".tar.gz"] * 2, ["x" * 93 + ".tar.gz", "x" * 91 + "-2.tar.gz"]),
    ],
)
def test_names_are_rewritten(names, expected):
    assert safe_names(names) == expected
