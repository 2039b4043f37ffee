"""The sanitiser's functions for the CLI, which load the sanitiser only for text that it might change.

Compiling its patterns takes longer than a whole `send`. These functions only recognise text that none of its rules
can match, erring on the side of loading it. Tests generated from those rules compare them with the originals.
"""

BODY_MARK = "│ "
_TRIGGERS = ("＜", "﹤", "‹", "\u2329", "\u3008", "&amp;", "&lt", "&LT", "&#", "INST")
"""Text that every control tag has, unless it starts with `<`."""
_TAG_WORDS = ("assistant", "channel", "human", "instructions", "invoke", "permissions", "sys", "think")
"""The beginnings of the control tags whose name is a single word."""
_UNFRAMED_TRIGGERS = ("［", ": message")
"""Text, in any case, without which nothing imitates a notice or a frame line, unless that starts with `[`."""


def clean(data: bytes | str) -> str:
    return clean_with_changes(data)[0]


def clean_with_changes(data: bytes | str) -> tuple[str, list[str]]:
    if (text := _harmless(data)) is not None:
        return text, []
    from fleettrio.transports.text import sanitise

    return sanitise.clean_with_changes(data)


def clean_unframed(data: bytes | str) -> str:
    if (text := _harmless(data)) is not None and not _may_imitate(text):
        return text
    from fleettrio.transports.text import sanitise

    return sanitise.clean_unframed(data)


def one_line(data: bytes | str, limit: int) -> str:
    head = data[: limit * 8 + 64]
    line = " ".join(clean_unframed(head).split())
    return line if len(line) <= limit and len(head) == len(data) else line[: max(0, limit - 1)].rstrip() + "…"


def _may_imitate(text: str) -> bool:
    """Return whether `text` has a trigger, or a `[` that the first letter of `fleettrio` may follow."""
    starts = "".join([part.lstrip()[:1] for part in text.split("[")[1:]])
    if "f" in starts.lower() or not starts.isascii():
        return True
    return any(map(text.casefold().__contains__, _UNFRAMED_TRIGGERS))


def _harmless(data: bytes | str) -> str | None:
    """Return `data` as text without its final newline, or None if the sanitiser might change anything else."""
    text = data.decode("utf-8", "surrogateescape") if isinstance(data, bytes) else data
    if text.endswith("\n\n") or any(map(text.__contains__, _TRIGGERS)):
        return None
    if not text.replace("\n", "").replace("\t", "").isprintable():
        return None
    if any(map(_may_name_control_tag, text.split("<")[1:])) or (not text.isascii() and _has_run_of_marks(text)):
        return None
    return text.removesuffix("\n")


def _may_name_control_tag(text: str) -> bool:
    """Return whether the text after a `<` starts with one of `_TAG_WORDS`, a compound name or a name beyond ASCII."""
    name = text.lstrip(" \t\n/").encode().lower()
    after_word = name.lstrip(b"abcdefghijklmnopqrstuvwxyz0123456789")[:1]
    return name.decode().startswith(_TAG_WORDS) or not after_word.isascii() or after_word in b"- _ : . |".split()


def _has_run_of_marks(text: str) -> bool:
    """Return whether three non-spacing marks, a category that includes the variation selectors, are adjacent."""
    from unicodedata import category

    marks = [char for char in set(text) if category(char) == "Mn"]
    return bool(marks) and "\0\0\0" in text.translate(dict.fromkeys(map(ord, marks), 0))
