"""The number of random cases that a test tries. `make test` tries a sample, and every other run tries all."""

import os

IS_SAMPLED = bool(os.environ.get("FLEETTRIO_TEST_SAMPLE"))


def examples(count):
    """Return `count`, or a fifth of it in `make test`."""
    return max(1, count // 5) if IS_SAMPLED else count
