"""Read messages from the store in order to deliver them."""

from collections.abc import Sequence

from fleettrio.core.model.events import MessagesUnreadable
from fleettrio.core.model.rows import Key
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.store.tables import StoredMessage


async def load_for_delivery(keys: Sequence[Key], executor: Executor) -> list[StoredMessage | None]:
    """Return the message for each key. A damaged one is None and fails, so that it does not block its inbox."""
    stored = await executor.store.messages(keys) if keys else []
    if not all(stored):
        await executor.handle(MessagesUnreadable(tuple(key for key, one in zip(keys, stored, strict=True) if not one)))
    return stored
