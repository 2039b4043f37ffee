"""Consume a local AMQ inbox, for hosts that do not have `amq`."""

import contextlib
from collections.abc import Callable
from pathlib import Path

import msgspec

from fleettrio._util.files import list_messages, locked, make_folder, sync_folder
from fleettrio.bridge.amq.names import source_host_of
from fleettrio.bridge.amq.root import Root
from fleettrio.bridge.apply import make_mailbox
from fleettrio.bridge.receipts import write_drained
from fleettrio.bridge.refusals import Refusal, Refused, read_message
from fleettrio.bridge.retention import prune_folder


class Drained(msgspec.Struct, frozen=True):
    """A received message. Only `source_host` is authenticated; it is empty for a local message."""

    id: str
    source_host: str
    sender: str
    thread: str
    subject: str
    created: str
    body: bytes


def drain_inbox(root: Root, handle: str, consume: Callable[[Drained], None]) -> tuple[int, list[Refusal]]:
    """Pass each new message to `consume` in id order, and only then move it to `cur`.

    Return the number of messages, and the invalid files, which are moved to the dead letters.
    """
    inbox, count = root.inbox(handle), 0
    make_mailbox(root, handle)
    with locked(inbox):
        paths, refusals = _sort_inbox(root, handle)
        for path in paths:
            with contextlib.suppress(FileNotFoundError):  # `amq` does not take the lock
                _, header, body = read_message(path)
                host = source_host_of(path.name)
                consume(Drained(header.id, host, header.sender, header.thread, header.subject, header.created, body))
                count += 1
                path.rename(inbox / "cur" / path.name)
                write_drained(root, handle, header)
        if count:
            sync_folder(inbox / "new")
            prune_folder(root.consumer_receipts(handle))
    return count, refusals


def _sort_inbox(root: Root, handle: str) -> tuple[list[Path], list[Refusal]]:
    new, dead = root.inbox(handle) / "new", root.dead_letters(handle) / "new"
    ids, refusals = {}, []
    for name in list_messages(new):
        with contextlib.suppress(FileNotFoundError):
            try:
                ids[new / name] = read_message(new / name)[1].id
            except Refused as error:
                make_folder(dead)
                refusals.append(error.of((new / name).rename(dead / name)))
    return sorted(ids, key=ids.__getitem__), refusals
