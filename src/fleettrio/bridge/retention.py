"""Delete the bridge's old records. `seen`, `staged`, inboxes and unsent messages are never pruned."""

import contextlib
import time
from pathlib import Path

from fleettrio._util.files import delete_old
from fleettrio.bridge.amq.root import FLEET_HANDLE, Root
from fleettrio.bridge.outgoing import spool_handles

_DAY_S = 86_400
RETENTION_S = 30 * _DAY_S


def prune(root: Root) -> None:
    """Prune the root, at most once a day. Other calls cost one `stat`. Never fails."""
    stamp = root.bridge / "pruned"
    with contextlib.suppress(OSError):
        if stamp.exists() and abs(time.time() - stamp.stat().st_mtime) < _DAY_S:
            return
        archives = [root.outbox(handle) / "sent" for handle in spool_handles(root) if handle != FLEET_HANDLE]
        for folder in (root.receipts, root.quarantine, root.uncertain, root.tmp, *archives):
            prune_folder(folder)
        stamp.touch(0o600)


def prune_folder(folder: Path) -> None:
    """Delete the files that have been in `folder` for longer than the retention period."""
    delete_old(folder, RETENTION_S, by_ctime=True)
