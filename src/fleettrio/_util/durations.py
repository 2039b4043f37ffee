"""Format approximate durations for people. `wire.kinds.format_duration_ms` formats exact limits."""


def format_duration(seconds: float) -> str:
    """Round a duration to the largest unit that fits twice: `90 s`, `3 min`, `2 h` or `5 d`."""
    for unit, size in (("d", 86_400), ("h", 3_600), ("min", 60)):
        if seconds >= 2 * size:
            return f"{seconds / size:.0f} {unit}"
    return f"{max(0, seconds):.0f} s"
