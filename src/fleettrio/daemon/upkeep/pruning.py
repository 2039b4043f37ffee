"""Delete records that are past their retention time, at start-up and then every hour."""

import msgspec
import trio

from fleettrio._util.observe import get_logger
from fleettrio.config.settings import Config
from fleettrio.daemon.clock import Clock
from fleettrio.daemon.store.store import Store
from fleettrio.errors import StoreError

PRUNE_EVERY_S = 3600.0
RETRY_S = 60.0

log = get_logger("store")


async def run_pruning(store: Store, clock: Clock, config: Config) -> None:
    """Prune until cancelled. After a failure, such as a full disk, try again in a minute."""
    while True:
        try:
            pruned = await store.prune(clock.now().wall, config.bridge.hosts, config.store.retention_days)
        except StoreError as error:
            log.error("pruning failed", reason=str(error))
            await trio.sleep(RETRY_S)
        else:
            if not pruned.is_empty:
                log.info("pruned", **msgspec.structs.asdict(pruned))
            await trio.sleep(PRUNE_EVERY_S)
