"""Cryptographically secure random bytes, without a system call for each message."""

import os

_BATCH = 256
_unused: dict[int, list[bytes]] = {}
"""Values by size. `list.pop` is atomic, so no two threads get the same one."""

os.register_at_fork(after_in_child=_unused.clear)


def random_bytes(size: int) -> bytes:
    """Return `size` bytes from `os.urandom` that no other call returns. Meant for ids, not for keys or nonces."""
    try:
        return _unused[size].pop()
    except LookupError:
        block = os.urandom(size * _BATCH)
        _unused[size] = [block[at : at + size] for at in range(size, len(block), size)]
        return block[:size]
