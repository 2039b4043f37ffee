"""Diagnose the store and its disk. The daemon and the offline `doctor` share these checks."""

import shutil
from pathlib import Path

from fleettrio.daemon.store.errors import REPAIR_FIX, SPACE_FIX
from fleettrio.daemon.store.health import IncidentKind, StoreHealth
from fleettrio.errors import StoreError
from fleettrio.schema import Check

DISK_LOW = 200 * 1024 * 1024
_INCIDENT_FIXES: dict[IncidentKind, str] = {
    "corrupt": REPAIR_FIX,
    "rolled-back": "check the agents in `fleettrio list`, then confirm with `fleettrio doctor --fix store`",
    "recreated": (
        "run `fleettrio down` and `fleettrio restore FILE`, or keep the new store with `fleettrio doctor --fix store`"
    ),
}


def store_problem(error: StoreError, name: str = "store") -> Check:
    return Check(name, False, str(error), error.hint or "read the log: fleettrio logs", error.reason)


def incident_problems(health: StoreHealth) -> list[Check]:
    """Report damage and data loss that the operator has not dealt with yet."""
    return [Check("store", False, detail, _INCIDENT_FIXES[kind], kind) for kind, detail in health.incidents().items()]


def disk_problems(folder: Path) -> list[Check]:
    """Report a disk that is nearly full, or a state folder that has disappeared."""
    try:
        free = shutil.disk_usage(folder).free
    except OSError as error:
        fix = "put the folder back, then run `fleettrio restart`"
        return [Check("disk", False, f"{folder}: {error.strerror}", fix, "io")]
    detail = f"only {free // (1024 * 1024)} MiB are free on the disk that holds the store"
    return [Check("disk", False, detail, SPACE_FIX, "disk-low")] if free < DISK_LOW else []
