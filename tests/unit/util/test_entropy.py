"""Buffered random bytes are never handed out twice."""

import subprocess
import sys

from fleettrio._util.entropy import random_bytes

FORK = """\
import os
from fleettrio._util.entropy import random_bytes
random_bytes(16)
child = os.fork()
os.write(1, random_bytes(16).hex().encode() + b"\\n")
os.waitpid(child, 0) if child else os._exit(0)
"""


def test_values_are_distinct_across_refills():
    values = [random_bytes(size) for size in (10, 16) * 1000]
    assert [len(value) for value in values] == [10, 16] * 1000
    assert len({value[:10] for value in values}) == 2000


def test_forked_child_does_not_share_the_buffer():
    lines = subprocess.run([sys.executable, "-c", FORK], capture_output=True, check=True).stdout.split()
    assert len(set(lines)) == 2
