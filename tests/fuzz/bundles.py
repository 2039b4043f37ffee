"""Fuzz bundles: both implementations unpack any input alike, and accepted input packs again unchanged."""

from tests.fuzz.harness import compare, fast, fuzz, pure


def check(data):
    if members := compare(pure.unpack_bundle, fast.unpack_bundle, data, errors=()):
        assert fast.pack_bundle(members) == data


def seeds():
    for count in (1, 2, pure.MAX_MEMBERS):
        yield pure.pack_bundle([(b"header", b"sig", b"", b"body")] * count)
    yield pure.pack_bundle([(b"", b"", b"", bytes(300))])


if __name__ == "__main__":
    fuzz(check, seeds())
