"""A batch reads the same lines however its file was saved, and however the input arrives."""

import codecs
import io

import pytest

from fleettrio.cli.messages.line_input import decode_line, read_batches
from fleettrio.client.line_keys import LineKeys

TEXT = "first\n\n  \nzwölf 😀\nlast\n"
SAVED = {
    "plain": TEXT.encode(),
    "mark": TEXT.encode("utf-8-sig"),
    "crlf": TEXT.replace("\n", "\r\n").encode(),
    "cr": TEXT.replace("\n", "\r").encode(),
    "no-final-newline": TEXT.rstrip().encode(),
    "utf-16-le": codecs.BOM_UTF16_LE + TEXT.replace("\n", "\r\n").encode("utf-16-le"),
    "utf-16-be": codecs.BOM_UTF16_BE + TEXT.encode("utf-16-be"),
}


class Trickle(io.BytesIO):
    def read1(self, _size):
        return self.read(1)


def lines_of(stream):
    return [line for batch in read_batches(stream) for line in batch]


@pytest.mark.parametrize("stream", [io.BytesIO, Trickle])
@pytest.mark.parametrize("form", SAVED)
def test_lines_and_their_numbers_are_the_same(form, stream):
    assert lines_of(stream(SAVED[form])) == [(1, b"first"), (4, "zwölf 😀".encode()), (5, b"last")]


@pytest.mark.parametrize(
    "data",
    [
        "good\nzwölf".encode("latin-1"),
        "good\n\ud800 alone".encode("utf-16", "surrogatepass"),
        "good\ncut".encode("utf-16")[:-1],
        b"good\nn\0o\0",
        b"good\n" + b"x" * 101,
    ],
)
def test_only_the_bad_line_is_refused(data):
    (_, good), (number, bad) = lines_of(io.BytesIO(data))
    assert (decode_line(good, 100), number) == ("good", 2)
    with pytest.raises(ValueError, match="line"):
        decode_line(bad, 100)


def test_key_depends_only_on_the_text_and_its_occurrence():
    first, second = (list(map(LineKeys("k").next, texts)) for texts in ([b"a", b"b", b"a"], [b"c", b"a", b"a", b"b"]))
    assert len({*first, *second}) == 4
    assert second[1:] == [first[0], first[2], first[1]]
    assert first[0] == "k-1052854305030260593035132927866759956862"  # a batch must be recognised after an upgrade
