"""The parser gives the same result however its input is split, and fails only with `Malformed`."""

import itertools
import random

import pytest

from fleettrio.ssh.frames import MAX_PAYLOAD, Frame, FrameKind, FrameParser, Malformed


def random_frame(rng):
    kind, subject = rng.choice(list(FrameKind)), rng.getrandbits(32)
    if kind is not FrameKind.DATA:
        return Frame(kind, subject, rng.getrandbits(32))
    size = rng.choice([1, 2, 9, rng.randint(1, 300), rng.randint(1, 300), MAX_PAYLOAD])
    return Frame(kind, subject, size, rng.randbytes(size))


def split(rng, data):
    cuts = sorted(rng.randint(0, rng.choice([min(40, len(data)), len(data)])) for _ in range(rng.randint(0, 30)))
    return [data[start:end] for start, end in itertools.pairwise([0, *cuts, len(data)])]


def parse(pieces):
    """Return the frames, or the error's text."""
    parser = FrameParser()
    try:
        return [frame for piece in pieces for frame in parser.feed(piece)]
    except Malformed as error:
        return str(error)


def test_any_split_gives_the_same_frames():
    for seed in range(200):
        rng = random.Random(seed)
        frames = [random_frame(rng) for _ in range(rng.randint(0, 12))]
        assert parse(split(rng, b"".join(map(Frame.to_bytes, frames)))) == frames, seed


def test_arbitrary_bytes_give_frames_or_one_printable_error():
    outcomes = set()
    for seed in range(500):
        rng = random.Random(seed)
        data = bytearray(b"".join(random_frame(rng).to_bytes()[:400] for _ in range(4)))
        for _ in range(rng.choice([0, 1, 3, 100])):
            data[rng.randrange(len(data))] = rng.choice([rng.randrange(8), rng.randrange(256)])
        result = parse([bytes(data)])
        assert parse(split(rng, bytes(data))) == result, seed
        if isinstance(result, str):
            assert result.isprintable(), seed
        else:
            assert data.startswith(b"".join(map(Frame.to_bytes, result))), seed
        outcomes.add(type(result))
    assert outcomes == {list, str}


@pytest.mark.parametrize("size", [0, MAX_PAYLOAD + 1, 2**32 - 1])
def test_an_invalid_size_is_refused_before_any_data_is_buffered(size):
    with pytest.raises(Malformed):
        FrameParser().feed(Frame(FrameKind.DATA, 1, size).to_bytes())


def test_the_encoding_is_fixed():
    assert Frame(FrameKind.DATA, 258, 2, b"hi").to_bytes() == bytes.fromhex("03 00000102 00000002 6869")
    assert dict(FrameKind.__members__) == {"HELLO": 1, "OPEN": 2, "DATA": 3, "CREDIT": 4, "CLOSE": 5, "ACK": 6}
