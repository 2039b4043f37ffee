"""Keep a host's agents and messages when it joins or founds a fleet, which changes every local gid.

This runs at start-up, before the gateway is built. The files that are named after gids are moved first, and the store
follows in one transaction. After a crash in between, the next start derives the same changes from the unchanged store.

A machine that replaces another keeps the host id, but does not know what the other delivered. Like a restored store,
it therefore reports every earlier message as `unconfirmed(ledger-lost)`, and it removes the other machine's inboxes.
"""

import contextlib
from collections.abc import Mapping
from pathlib import Path

import trio

from fleettrio._util.files import sync_folder
from fleettrio._util.observe import get_logger
from fleettrio._util.wallclock import WallClock
from fleettrio.config.paths import Paths
from fleettrio.config.settings import default_host_id
from fleettrio.core.model.actions import CloseInbox, RecordSetting
from fleettrio.core.model.envelopes import human_of
from fleettrio.core.model.topology import InboxQueue, inbox_name
from fleettrio.core.state.clock_guard import CREATED_SETTING, RESTORED_SETTING
from fleettrio.daemon.broker.port import ConsumerLocked, Lanes
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.store.rekey import INBOXES_SETTING, HostIds
from fleettrio.daemon.store.store import Store
from fleettrio.errors import QueueUnavailable, StoreError
from fleettrio.identity.host import Identity
from fleettrio.identity.joining import read_progress
from fleettrio.identity.keys import read_host_key
from fleettrio.ids import FleetId, Gid, WallMs
from fleettrio.wire.fleet import series_of

_FOLDERS = ("environments", "launches", "output", "streams")
"""The state directories whose entries have names that start with a gid."""
_SERIES_SETTING = "key-series"

log = get_logger("adoption")


async def adopt_identity(store: Store, identity: Identity, paths: Paths) -> None:
    """Move this host's state to the fleet id, host id and key series of `identity`. May raise `StoreError`."""
    await _adopt_ids(store, identity, paths)
    await adopt_series(store, identity, paths, WallClock().wall())


async def adopt_series(store: Store, identity: Identity, paths: Paths, now: WallMs) -> None:
    """Record once that this machine has replaced another."""
    series = series_of(identity.key_gen)
    if series <= int(await store.setting(_SERIES_SETTING) or 0):
        return
    progress, contents = read_progress(paths), await store.load(now)
    gids = {*contents.settings.get(INBOXES_SETTING, "").split(), *(progress.former_gids if progress else ())}
    gids -= {human_of(identity.fleet_id, identity.host), *(entity.gid for entity in contents.entities)}
    settings = {CREATED_SETTING: str(now), INBOXES_SETTING: " ".join(sorted(gids)), _SERIES_SETTING: str(series)}
    settings[RESTORED_SETTING] = "1"
    await store.submit([RecordSetting(*item) for item in settings.items()], now).done()


async def _adopt_ids(store: Store, identity: Identity, paths: Paths) -> None:
    key = read_host_key(paths)
    assert key is not None  # `identity` was loaded from it
    plan = await store.plan_rekeying(HostIds(identity.fleet_id, identity.host), FleetId(key.solo), [default_host_id()])
    if plan is None:
        return
    if plan.gids:  # a large store can take longer than `fleettrio up` waits
        log.info("moving agents and messages to new gids", fleet=identity.fleet_id, host=identity.host)
    moved = {old: new for old, new in plan.gids.items() if old not in plan.merged}
    for name in _FOLDERS if moved else ():
        _move_entries(paths.state_dir / name, moved)
    await store.rekey(plan)


async def remove_former_inboxes(executor: Executor, _lanes: Lanes) -> None:
    """Remove the queues of a replaced machine, or of gids that changed, which would keep collecting broadcasts.

    This is a task of each broker session. A queue is forgotten once a session finds it missing, so the next one
    makes up for any failure.
    """
    store, session, host = executor.store, executor.session, executor.gateway.settings.me.host
    with contextlib.suppress(StoreError, ConsumerLocked, QueueUnavailable, trio.WouldBlock):
        gids = [Gid(gid) for gid in (await store.setting(INBOXES_SETTING) or "").split()]
        if not gids or session is None:
            return
        found = [gid for gid in gids if await session.broker.message_count(inbox_name(host, gid)) is not None]
        for gid in found:
            session.inboxes.send_nowait(CloseInbox(InboxQueue(gid, broadcast=True)))
        await store.submit([RecordSetting(INBOXES_SETTING, " ".join(found))], executor.clock.now().wall).done()


def _move_entries(folder: Path, gids: Mapping[Gid, Gid]) -> None:
    """Rename the entries of `folder` to the new gids. A running program keeps the files that it has open."""
    try:
        moves = [(entry, old) for old in gids for entry in folder.glob(f"{old}*")]
        for entry, old in moves:
            entry.rename(folder / (gids[old] + entry.name.removeprefix(old)))
        if moves:
            sync_folder(folder)
    except OSError as error:
        raise StoreError(
            f"cannot rename the agents' files in {folder}: {error.strerror}",
            reason="io",
            hint="make the directory writable, then start the daemon again",
        ) from error
