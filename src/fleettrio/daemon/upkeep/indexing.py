"""Keep the history's search index up to date in the background."""

import trio

from fleettrio._util.observe import get_logger
from fleettrio.daemon.store.history.archive import Archive
from fleettrio.errors import StoreError

RETRY_S = 60.0

log = get_logger("store")


async def run_indexing(archive: Archive) -> None:
    """Index until cancelled. A failure, such as a full disk, only makes searches slower until the next attempt."""
    while True:
        try:
            await archive.update_index()
            await archive.wait_for_changes()
        except StoreError as error:
            log.error("indexing failed", reason=str(error))
            await trio.sleep(RETRY_S)
