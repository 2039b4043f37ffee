"""Tell the operator when another host gains a right over this one. Only the fleet's owner decides on grants.

The known rights are stored with the notice, so a change is reported once, even if the daemon was stopped at the time.
The first fleet file of a host causes no notice, because `join` lists its rights.
"""

from collections.abc import Callable, Mapping, Sequence

import msgspec

from fleettrio.core.inbound.trust import Trust
from fleettrio.core.model.actions import Action, RecordSetting
from fleettrio.core.model.depth import HopContext
from fleettrio.core.model.settings import Settings
from fleettrio.ids import FleetId, Gid, HostId, Now

NEW_RIGHTS = "new rights over the agents on "
"""How a notice begins."""
_REMEDY = (
    "`fleettrio doctor` lists all such rights; "
    "[host] remote_steering = false refuses peek, interrupt, approve and manage"
)


def setting_name(fleet_id: FleetId) -> str:
    return f"rights:{fleet_id}"


def describe_rights(rights: Mapping[HostId, Sequence[str]]) -> str:
    """Format each host's rights on one line."""
    return "; ".join(f"{host}: {', '.join(each)}" for host, each in rights.items())


class RightsNotices:
    """Compares the rights in force with the known ones."""

    def __init__(
        self, settings: Settings, trust: Trust, *, warn: Callable[[Gid, str, str, HopContext, Now], list[Action]]
    ) -> None:
        self._settings = settings
        self._trust = trust
        self._warn = warn
        self._known = settings.known_rights

    def update(self, now: Now) -> list[Action]:
        """Put any new rights in the operator's inbox. Call this at start-up and when the fleet file changes."""
        me, rights = self._settings.me, self._trust.rights()
        before, current = self._known, msgspec.json.encode(rights).decode()
        if before in (None, current) or self._trust.fleet.fleet_id != me.fleet_id:  # joining restarts the daemon
            return []
        self._known = current
        known = msgspec.json.decode(before or current)
        added = {host: [one for one in each if one not in known.get(host, ())] for host, each in rights.items()}
        actions: list[Action] = [RecordSetting(setting_name(me.fleet_id), current)]
        if gained := describe_rights({host: each for host, each in added.items() if each}):
            text = f"{NEW_RIGHTS}{me.host} ({gained}). {_REMEDY}"
            actions += self._warn(me.human, f"rights {current}", text, HopContext(1, self._settings.trace_id), now)
        return actions
