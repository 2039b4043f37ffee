"""Fuzz the opener: it returns a message that matches the outer header, or raises `Undecryptable`.

The first byte selects whether the others are the sealed body, the plaintext or the inner header. The last two are
encrypted correctly, because random changes never pass the authentication.
"""

import atheris

from tests.fuzz.harness import fuzz

with atheris.instrument_imports(include=["fleettrio.wire.sealing"]):
    from tests.support import sealed_inputs as inputs

CHECKS = (inputs.check_body, inputs.check_plain, inputs.check_inner)


def check(data):
    if data:
        CHECKS[data[0] % len(CHECKS)](data[1:])


if __name__ == "__main__":
    fuzz(check, (b"\0" + inputs.BODY, b"\1" + inputs.PLAIN, b"\2" + inputs.INNER))
