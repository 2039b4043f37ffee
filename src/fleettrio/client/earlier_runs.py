"""Compare a batch with the earlier runs that had its keys.

A rerun must repeat no finished work. It is refused as a whole if none of its keys is known, or one has another text.
"""

from collections.abc import Container, Iterable, Iterator, Sequence

from fleettrio.client.batch import MAX_BYTES, MAX_MESSAGES
from fleettrio.client.errors import CallFailed
from fleettrio.errors import USAGE
from fleettrio.schema.keys import CheckKeys, Keyed, KeysChecked, OpenTask

_MAX_NOTES = 20
_BYTES_PER_KEY_CHARACTER = 6
"""The longest escape in JSON."""


def key_checks(items: Iterable[tuple[str, bytes]]) -> Iterator[CheckKeys]:
    """Divide pairs of a key and a body into requests. One that is too large to be sent is left out."""
    part, room = list[Keyed](), MAX_BYTES
    for key, body in items:
        if (size := _BYTES_PER_KEY_CHARACTER * len(key) + len(body) * 4 // 3 + 32) > MAX_BYTES:
            continue
        if len(part) == MAX_MESSAGES or size > room:
            yield CheckKeys(part)
            part, room = [], MAX_BYTES
        part.append(Keyed(key, body))
        room -= size
    if part:
        yield CheckKeys(part)


def require_known(results: Sequence[KeysChecked]) -> None:
    """Raise `CallFailed` if the `key_checks` of a rerun have found no earlier message."""
    if results and not any(result.known for result in results):
        raise unknown_key()


def unknown_key() -> CallFailed:
    text = "there is nothing to rerun: you have no message with this key and text, or it was pruned; nothing was sent"
    hint = "use the key and the sender of the first run, or send it all as new work, without the option to rerun"
    return CallFailed(text, hint=hint, reason="unknown-key", exit_code=USAGE)


def dropped_notes(tasks: Iterable[OpenTask], keys: Container[str], how_to_cancel: str) -> list[str]:
    """Describe the open tasks that a batch with these keys has dropped. `how_to_cancel` has a field `{id}`."""
    notes = [
        f"task {task.short}{task.preview and f' ({task.preview})'} of this key is no longer in the batch, but is still"
        f" open; to cancel it: {how_to_cancel.format(id=task.short)}"
        for task in tasks
        if task.key not in keys
    ]
    if more := notes[_MAX_NOTES:]:
        notes[_MAX_NOTES:] = [f"{len(more)} more such tasks are open"]
    return notes
