"""Render py-spy samples as compact SVG flame graphs.

Each box is a function, drawn above its caller with a width proportional to its samples. The output contains no scripts
or machine-specific paths, so it can be committed.
"""

import dataclasses
import html
import re
from collections.abc import Iterator, Mapping

Stacks = Mapping[tuple[str, ...], int]
"""Call stack → sample count. Frames run from outermost to innermost, each as `function (file:line)`."""

IDLE_FUNCTIONS = ("Writer._next_group", "WorkerThread._work", "EpollIOManager.get_events", "KqueueIOManager.get_events")
"""Functions in which idle daemon threads block. Some systems report these threads as running."""
_WIDTH, _ROW, _CHAR = 1200, 15, 6.6
_MIN_SHARE = 0.004
"""Boxes with a smaller share are omitted, but still count towards their caller's width."""
_FRAME = re.compile(r"(?P<name>.*) \((?P<file>[^()]*?)(?::(?P<line>\d+))?\)")
_ROOTS = re.compile(r".*/(?:site-packages|dist-packages|lib/python3\.\d+|src)/")
_LIBRARIES = ("trio", "asyncio", "aiormq", "aio_pika", "pamqp")
_COLOURS = {"core": "#f6a86b", "store": "#8fb7e0", "broker": "#a5d49a", "wire": "#e8d36f", "methods": "#c9a3dc"}
_FLEETTRIO_COLOUR, _LIBRARY_COLOUR = "#f3c9b1", "#d9d9d9"


def read_stacks(raw: str) -> Stacks:
    """Parse py-spy's raw format, one `outer;inner count` line per stack, ignoring other lines."""
    found: dict[tuple[str, ...], int] = {}
    for line in raw.splitlines():
        frames, _, count = line.rpartition(" ")
        if frames and count.isdigit():
            stack = tuple(_shorten_path(frame) for frame in frames.split(";"))
            found[stack] = found.get(stack, 0) + int(count)
    return found


def without_idle(stacks: Stacks) -> Stacks:
    """Drop the samples of idle threads."""
    return {stack: count for stack, count in stacks.items() if stack[-1].partition(" (")[0] not in IDLE_FUNCTIONS}


def package_of(frame: str) -> str:
    """Return the fleettrio package (`core`, `store`) or known library (`trio`) of a frame, or "" for any other."""
    found = _FRAME.fullmatch(frame)
    folders = found["file"].split("/") if found else []
    if len(folders) < 2:
        return ""
    if folders[0] == "fleettrio":
        is_grouped = folders[1] == "daemon" and len(folders) > 3
        return folders[1 + is_grouped].removesuffix(".py")
    return folders[0] if folders[0] in _LIBRARIES else ""


def package_shares(stacks: Stacks) -> dict[str, float]:
    """Return each package's share of the samples, largest first. A sample counts for its innermost known package."""
    counts: dict[str, int] = {}
    for stack, count in stacks.items():
        package = next(filter(None, map(package_of, reversed(stack))), "other")
        counts[package] = counts.get(package, 0) + count
    total = sum(counts.values())
    return {package: count / total for package, count in sorted(counts.items(), key=lambda one: -one[1])}


def flame_svg(stacks: Stacks, title: str) -> str:
    """Render a flame graph as SVG. Raises ValueError if there are no samples."""
    root = _Box(title)
    for stack, count in stacks.items():
        root.add(stack, count)
    if not root.count:
        raise ValueError("no samples")
    boxes = list(root.boxes(root.count))
    height = (max(depth for _, depth, _ in boxes) + 1) * _ROW
    drawn = "\n".join(_render_box(box, height - (depth + 1) * _ROW, left, root.count) for box, depth, left in boxes)
    return (
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {_WIDTH} {height}" font-family="monospace" '
        f'font-size="11">\n<rect width="100%" height="100%" fill="#fff"/>\n{drawn}\n</svg>\n'
    )


@dataclasses.dataclass(slots=True)
class _Box:
    frame: str
    count: int = 0
    callees: dict[str, _Box] = dataclasses.field(default_factory=dict)

    def add(self, stack: tuple[str, ...], count: int) -> None:
        self.count += count
        if stack:
            box = self.callees.setdefault(stack[0], _Box(stack[0]))
            box.add(stack[1:], count)

    def boxes(self, total: int, depth: int = 0, left: int = 0) -> Iterator[tuple[_Box, int, int]]:
        """Yield each box that is wide enough to draw, with its depth and the number of samples to its left."""
        yield self, depth, left
        for frame in sorted(self.callees):
            box = self.callees[frame]
            if box.count >= _MIN_SHARE * total:
                yield from box.boxes(total, depth + 1, left)
            left += box.count


def _render_box(box: _Box, top: int, left: int, total: int) -> str:
    x, width = _WIDTH * left / total, _WIDTH * box.count / total
    max_chars = int((width - 4) / _CHAR)
    name = box.frame.partition(" (")[0]
    text = "" if max_chars < 3 else name if len(name) <= max_chars else f"{name[: max_chars - 1]}…"
    shown = f'<text x="{x + 2:.0f}" y="{top + 11}">{html.escape(text)}</text>' if text else ""
    tooltip = html.escape(f"{box.frame}, {box.count / total:.1%}")
    rect = (
        f'<rect x="{x:.1f}" y="{top}" width="{max(width - 0.5, 0.5):.1f}" height="{_ROW - 1}" fill="{_colour(box)}"/>'
    )
    return f"<g><title>{tooltip}</title>{rect}{shown}</g>"


def _colour(box: _Box) -> str:
    return _COLOURS.get(package_of(box.frame), _FLEETTRIO_COLOUR if "(fleettrio/" in box.frame else _LIBRARY_COLOUR)


def _shorten_path(frame: str) -> str:
    """Make a frame's path relative to its import root, or reduce it to the file name if the root is unknown."""
    found = _FRAME.fullmatch(frame)
    if found is None:
        return frame
    file = _ROOTS.sub("", found["file"])
    path = file.rpartition("/")[2] if file.startswith("/") else file
    return f"{found['name']} ({path}:{found['line']})" if found["line"] else f"{found['name']} ({path})"
