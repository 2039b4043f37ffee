"""Damage a store file as a failing disk would. The store must be closed."""

from pathlib import Path

PAGE_BYTES = 8192


def zero_page(store: Path, marker: bytes, pages_later: int = 0) -> None:
    """Erase the first page that contains `marker`, or a later one."""
    data = bytearray(store.read_bytes())
    start = (data.index(marker) // PAGE_BYTES + pages_later) * PAGE_BYTES
    data[start : start + PAGE_BYTES] = bytes(PAGE_BYTES)
    store.write_bytes(data)


def alter(store: Path, marker: bytes) -> None:
    """Change the case of `marker` everywhere, which leaves the file's structure valid."""
    data = store.read_bytes()
    assert marker in data
    store.write_bytes(data.replace(marker, marker.swapcase()))
