"""The number of random cases that a test tries. `make test` tries a sample, and every other run tries all."""

import os

SAMPLE = 5
"""`make test` tries one case in this many."""
IS_SAMPLED = bool(os.environ.get("FLEETTRIO_TEST_SAMPLE"))


def examples(count):
    """Return `count`, or a sample of it in `make test`."""
    return max(1, count // SAMPLE) if IS_SAMPLED else count
