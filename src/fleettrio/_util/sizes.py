"""Format numbers of bytes for people."""

_UNITS = ("B", "KiB", "MiB", "GiB")


def format_size(size: int) -> str:
    """Format a size, such as `512 B`, `1.5 KiB` or `40 MiB`."""
    return f"{_number(size, size)} {_UNITS[_power(size)]}"


def format_progress(done: int, total: int) -> str:
    """Format part of a size in the unit of the whole, such as `12 of 40 MiB`."""
    return f"{_number(done, total)} of {format_size(total)}"


def _power(size: int) -> int:
    return min(max(size.bit_length() - 1, 0) // 10, len(_UNITS) - 1)


def _number(size: int, whole: int) -> str:
    return f"{size / 1024 ** _power(whole):.1f}".removesuffix(".0")
