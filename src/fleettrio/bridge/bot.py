"""The bot client: spool a plain AMQ message, and write the wrapper that restricts a bot to doing so."""

import os
import secrets
import shlex
import sys
from pathlib import Path

import fleettrio
from fleettrio._util.files import list_messages, sync_folder
from fleettrio.bridge.amq.message import Header, format_message, timestamp
from fleettrio.bridge.amq.root import FLEET_HANDLE, Root
from fleettrio.bridge.amq.spool import enqueue
from fleettrio.bridge.envelope import Envelope, sign
from fleettrio.bridge.keys import read_identity
from fleettrio.bridge.receipts import now_ms
from fleettrio.bridge.settings import Bridge
from fleettrio.errors import FleetTrioError
from fleettrio.identity.private_files import write_private

MAX_WAITING = 10_000
_WRAPPER = """\
#!/bin/sh
# Written by `fleettrio-bridge init`, which overwrites any changes.
case $# in
1) exec {command} "$1" ;;
*) echo 'usage: bot-send HOST/HANDLE < MESSAGE' >&2; exit 2 ;;
esac
"""


def check_destination(bridge: Bridge, host: str, handle: str) -> None:
    """Raise `FleetTrioError` unless the bot may write to `handle` on `host`."""
    if handle == FLEET_HANDLE:
        raise FleetTrioError(f"the handle {handle} is reserved for the daemon", hint=f"fleettrio send AGENT@{host}")
    if handle not in bridge.peer(host).bot_may_send:
        raise FleetTrioError(
            f"sending to {host}/{handle} is not allowed",
            hint=f"the operator can add it to bot_may_send under [peers.{host}] in {bridge.root.settings_file}",
        )


def spool_message(
    bridge: Bridge, host: str, handle: str, body: bytes, *, subject: str = "", thread: str = ""
) -> Envelope:
    """Durably spool a message to a checked destination, and return the envelope that will carry it."""
    sender, created = bridge.settings.bot_handle, timestamp(now_ms())
    outbox = bridge.root.outbox(sender)
    if len(list_messages(outbox / "new")) >= MAX_WAITING:
        raise FleetTrioError(
            f"the spool of {sender} is full ({MAX_WAITING} messages)",
            hint="run `fleettrio-bridge push` or `fleettrio-bridge export`",
        )
    header = Header(
        schema=1,
        id=f"{created.replace(':', '-')}_pid{os.getpid()}_{secrets.token_hex(4)}",
        sender=sender,
        to=(handle,),
        thread=thread or "p2p/" + "__".join(sorted((sender, handle))),
        subject=subject,
        created=created,
    )
    message = format_message(header, body)
    # Signing now refuses a message that the wire cannot carry, while its sender is still there to see the error.
    envelope = sign(read_identity(bridge.root), bridge.peer(host).wire, sender, f"{host}/{handle}", header, message)
    enqueue(outbox, header.id, envelope.dest_alias, message)
    sync_folder(outbox / "new")
    return envelope


def write_wrapper(root: Root) -> None:
    """Write `bot-send`. It pins the interpreter, the package and the root, and ignores the working directory."""
    python = ["/usr/bin/env", "-i", f"PYTHONPATH={Path(fleettrio.__file__).parents[1]}", sys.executable, "-P"]
    command = shlex.join([*python, "-m", "fleettrio.bridge", "send", "--root", str(root.path), "--"])
    path = root.bridge / "bot-send"
    write_private(path, os.fsencode(_WRAPPER.format(command=command)), replace=True)
    path.chmod(0o700)
