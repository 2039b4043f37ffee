"""The gids that local entities had before this host changed its fleet or its id (`store.rekey`).

Some things cannot be renamed: a token in a running process, a pane's mark, a worktree, a queue and a signed header.
"""

import json
from collections.abc import Iterator, Mapping

from fleettrio.ids import Gid

SETTING = "former-gids"


class FormerGids:
    """Maps former gids to current ones. Iterating yields the former gids."""

    def __init__(self, current: Mapping[Gid, Gid] | None = None) -> None:
        self._current = dict(current or {})
        self._former: dict[Gid, list[Gid]] = {}
        for old, new in self._current.items():
            self._former.setdefault(new, []).append(old)

    @classmethod
    def decode(cls, stored: str | None) -> FormerGids:
        return cls(json.loads(stored or "{}"))

    def encode(self) -> str:
        return json.dumps(self._current)

    def __iter__(self) -> Iterator[Gid]:
        return iter(self._current)

    def current(self, gid: Gid) -> Gid:
        """Return the gid that replaced `gid`, or `gid` itself."""
        return self._current.get(gid, gid)

    def all_of(self, gid: Gid) -> tuple[Gid, ...]:
        """Return every gid that the entity has had, from the first to the current one."""
        return *self._former.get(gid, ()), gid

    def extended(self, changes: Mapping[Gid, Gid]) -> FormerGids:
        """Return the mapping after a further change of gids."""
        earlier = {old: changes.get(new, new) for old, new in self._current.items()}
        return FormerGids({**earlier, **changes})
