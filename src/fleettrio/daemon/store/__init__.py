"""The host's persistent state, in one SQLite file.

`open_store` returns a `Store`, through which the daemon reads and writes. Behind it:

- `schema` and `tables` define the tables, migrations and row codecs.
- `writer` and `statements` commit changes in groups; `retention` deletes old rows.
- `reader`, `queries`, `snapshot` and `journal` read; `cache` avoids reading recent writes.
- `history` lists and searches the text of messages.
- `rekey` moves local rows to a new fleet id or host id, and `former_gids` remembers their earlier gids.
- `lock` keeps out a second daemon, `crash_guard` detects poison messages, and `errors` translates SQLite errors.
"""

from fleettrio.daemon.store.handoff import Ticket
from fleettrio.daemon.store.retention import Pruned
from fleettrio.daemon.store.snapshot import StoreContents
from fleettrio.daemon.store.store import Store, open_store
from fleettrio.daemon.store.tables import StoredMessage

__all__ = ("Pruned", "Store", "StoreContents", "StoredMessage", "Ticket", "open_store")
