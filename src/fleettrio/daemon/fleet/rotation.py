"""Carry out this host's key rotation (`identity.rotation`) and, on the owner's host, grant the requests of others."""

import contextlib
import math
from collections.abc import Awaitable, Callable

import msgspec
import trio

from fleettrio._util.observe import get_logger
from fleettrio.config.paths import Paths
from fleettrio.core.model.requests import RepublishRequested
from fleettrio.core.model.topology import CONTROL
from fleettrio.daemon.broker.port import Lanes
from fleettrio.daemon.fleet.owner_requests import serve_requests
from fleettrio.daemon.runtime.calls import NEW_CALL, CallFailed
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.errors import ConfigError
from fleettrio.identity.host import Identity
from fleettrio.identity.keys import HostKeyFile, Rotation, public_key, read_host_key, read_rotation, write_rotation
from fleettrio.identity.rotation import (
    accept_request,
    is_replaced,
    next_key,
    pending_request,
    reissue_key,
    relist_key,
    switch_key,
    unlisted_key,
)
from fleettrio.ids import FleetId
from fleettrio.schema.rotation import Rotate, RotationStatus
from fleettrio.wire.fleet import Fleet
from fleettrio.wire.rotation import ROTATE_KEY, apply_request, from_line, read_request, to_line
from fleettrio.wire.sealing import Opener
from fleettrio.wire.signing import Signer

BUSY_INTERVAL_S = 1.0
IDLE_INTERVAL_S = 60.0
"""The interval between checks for an old key that is due to be revoked."""
RESEND_S = 5.0
PUBLISH_LIMIT_S = 5.0
REQUEST_LIFETIME_MS = 60_000

log = get_logger("rotation")


class KeyRotator:
    """Creates the daemon's signers and moves them all to the next key at once. `reload` applies the fleet files.

    `opener` is given the current key, the next one, which peers use as soon as it is listed, and the unretired ones.
    """

    def __init__(
        self,
        paths: Paths,
        identity: Identity,
        executor: Executor,
        opener: Opener,
        reload: Callable[[], Awaitable[object]],
    ) -> None:
        self._opener = opener
        self._seeds: list[bytes] = []
        self._paths = paths
        self._identity = identity
        self._executor = executor
        self._reload = reload
        self._signers: dict[FleetId, Signer] = {}
        self._lock = trio.Lock()
        self._woken = trio.Event()
        self._sent, self._resend_at = b"", -math.inf
        self._is_owner_unreachable = False

    def signer(self, fleet_id: FleetId) -> Signer:
        """Return this host's signer in a fleet."""
        if fleet_id not in self._signers:
            key, rotation = self._read()
            self._open_with(key, rotation)
            signer = self._signers[fleet_id] = Signer(fleet_id, self._identity.host, key.gen, key.seed_bytes)
            for old in rotation.old:
                signer.add_key(old.key.gen, old.key.seed_bytes)
        return self._signers[fleet_id]

    async def run(self) -> None:
        """Advance the rotation until cancelled."""
        while True:
            self._woken, is_busy = trio.Event(), False
            try:
                async with self._lock:
                    is_busy = (await self._advance()).state not in ("idle", "overlap")
            except (ConfigError, OSError) as error:
                log.error("key rotation failed", problem=str(error))
            with trio.move_on_after(BUSY_INTERVAL_S if is_busy else IDLE_INTERVAL_S):
                await self._woken.wait()

    async def rotate(self, params: Rotate) -> RotationStatus:
        """Record the operator's request, and advance the rotation as far as possible. May raise `ConfigError`."""
        async with self._lock:
            key, before = self._read()
            reissues = params.start and self._is_owner() and is_replaced(key, before, self._executor.gateway.fleet)
            if reissues:
                await trio.to_thread.run_sync(reissue_key, self._paths, key, before, self._executor.clock.now().wall)
                await self._reload()
                key, before = self._read()
            rotation = before
            if params.start and rotation.next is None and not (params.retire and rotation.old):
                if self._identity.is_solo:
                    raise ConfigError(
                        ["cannot rotate the key: this host is not in a fleet"], hint="fleettrio host list"
                    )
                rotation = msgspec.structs.replace(rotation, next=next_key(key))
            if params.start and rotation.next is not None:
                self._request(key, rotation, self._executor.gateway.fleet)  # fail now if the owner would refuse
            rotation = msgspec.structs.replace(
                rotation,
                force=rotation.force or (params.force and rotation.next is not None),
                retire=rotation.retire or params.retire,
            )
            if rotation != before:
                write_rotation(self._paths, rotation)
                self._woken.set()
            status = await self._advance()
            if reissues:
                await self._reload()  # clears what the previous reload found wrong with the old key
            return status

    async def serve_owner(self, lanes: Lanes) -> None:
        """Grant other hosts' requests until cancelled. Returns at once unless this is the owner's host."""
        if self._is_owner():
            await serve_requests(lanes, self._identity.host, ROTATE_KEY, self._serve)

    async def _serve(self, request: bytes) -> None:
        try:
            await self._accept(request)
        except (ConfigError, OSError) as error:
            log.warning("rotation request refused", problem=str(error))

    async def _accept(self, data: bytes) -> None:
        request, now = read_request(data), self._executor.clock.now().wall
        fleet, is_new = await trio.to_thread.run_sync(accept_request, self._paths, request, now)
        if is_new:
            log.info("rotation request granted", host=request.key.host, gen=request.key.gen, retired=request.retire)
        if fleet.rev != self._executor.gateway.fleet.rev:
            await self._reload()

    def _is_owner(self) -> bool:
        return self._paths.owner_key_file.exists()

    def _read(self) -> tuple[HostKeyFile, Rotation]:
        key = read_host_key(self._paths)
        if key is None:
            raise ConfigError([f"{self._paths.key_file} is missing"], hint="restore it from a backup")
        return key, read_rotation(self._paths, key)

    async def _advance(self) -> RotationStatus:
        """Take every step that is possible now, and return the resulting state."""
        while True:
            key, rotation = self._read()
            self._open_with(key, rotation)
            self._use(key)
            if unlisted_key(key, rotation, self._executor.gateway.fleet) and self._is_owner():
                await trio.to_thread.run_sync(relist_key, self._paths, key, rotation, self._executor.clock.now().wall)
                await self._reload()
            status = self._status(key, rotation)
            if status.request and self._is_owner():
                await self._accept(from_line(status.request))
                if self._status(key, rotation).request == status.request:
                    return status  # the daemon has not applied that revision
            elif status.request:
                await self._send(from_line(status.request))
                return msgspec.structs.replace(status, owner_unreachable=self._is_owner_unreachable)
            elif not self._step(key, rotation, status):
                return status

    def _step(self, key: HostKeyFile, rotation: Rotation, status: RotationStatus) -> bool:
        """Take the next step that needs no owner. Return False if there is none."""
        if status.state == "distributing" and not rotation.listed_in:
            write_rotation(self._paths, msgspec.structs.replace(rotation, listed_in=self._executor.gateway.fleet.rev))
        elif status.state == "distributing" and (
            rotation.force or not (status.waiting_for or status.coordinator_request)
        ):
            switch_key(self._paths, key, rotation, self._executor.clock.now().wall)
            log.info("signing key switched", gen=status.next_generation, not_reported=status.waiting_for)
        elif len(status.old_generations) < len(rotation.old):
            valid = tuple(old for old in rotation.old if old.key.gen in status.old_generations)
            write_rotation(self._paths, msgspec.structs.replace(rotation, old=valid))
        else:
            return False
        return True

    def _open_with(self, key: HostKeyFile, rotation: Rotation) -> None:
        seeds = [each.seed_bytes for each in (key, rotation.next, *(old.key for old in rotation.old)) if each]
        if seeds != self._seeds:
            self._seeds = seeds
            self._opener.set_seeds(seeds)

    def _use(self, key: HostKeyFile) -> None:
        """Sign new messages with `key`."""
        settings = self._executor.gateway.settings
        if key.gen <= settings.me.key_gen:
            return
        for signer in self._signers.values():
            signer.add_key(key.gen, key.seed_bytes)
        settings.me.switch_key(key.gen)
        if settings.coordinator is not None:
            settings.coordinator.me.switch_key(key.gen)

    def _status(self, key: HostKeyFile, rotation: Rotation) -> RotationStatus:
        gateway, host = self._executor.gateway, self._identity.host
        fleet = gateway.fleet
        leads = [gateway.leads.fleet] if gateway.settings.coordinator else []
        request = coordinator_request = problem = ""
        try:
            request = self._request(key, rotation, fleet)
        except ConfigError as error:
            problem = f"{error}; {error.hint}" if error.hint else str(error)
        with contextlib.suppress(ConfigError):  # then that fleet refuses this host whichever key it uses
            coordinator_request = self._request(key, rotation, leads[0]) if leads else ""
        valid = [
            old
            for old in rotation.old
            if any(one.key(host, old.key.gen) == public_key(old.key).key for one in (fleet, *leads))
        ]
        waiting_for: list[str] = []
        if rotation.next is None:
            state = "requested" if request or coordinator_request else "overlap" if valid else "idle"
        elif request or problem:
            state = "requested"
        else:
            state, rev = "distributing", rotation.listed_in or fleet.rev
            current = {peer.host for peer in gateway.roster.peers.values() if peer.trust_rev >= rev}
            waiting_for = sorted(other for other in fleet.hosts.keys() - current - {host} if fleet.trusts(other))
        return RotationStatus(
            state=state,
            generation=key.gen,
            next_generation=rotation.next.gen if rotation.next else 0,
            old_generations=[old.key.gen for old in valid],
            retire_at=max((old.retire_at for old in valid), default=0),
            waiting_for=waiting_for,
            request=request,
            coordinator_request=coordinator_request,
            problem=problem,
        )

    def _request(self, key: HostKeyFile, rotation: Rotation, fleet: Fleet) -> str:
        """Return the line for the change that `fleet` lacks, if any. Raise `ConfigError` if its owner would refuse."""
        request = pending_request(key, rotation, fleet, self._executor.clock.now().wall)
        return to_line(request) if request and apply_request(fleet, read_request(request)) is not fleet else ""

    async def _send(self, request: bytes) -> None:
        """Publish a request, unless it was just sent. It is unroutable while the owner's daemon is not connected."""
        if request == self._sent and trio.current_time() < self._resend_at:
            return
        self._sent, self._resend_at = request, trio.current_time() + RESEND_S
        result = None
        with contextlib.suppress(CallFailed, trio.TooSlowError):
            event = RepublishRequested(NEW_CALL, CONTROL, ROTATE_KEY, False, REQUEST_LIFETIME_MS, {}, request)
            result = await self._executor.request(event, object, limit_s=PUBLISH_LIMIT_S)
        self._is_owner_unreachable = result != "confirmed"
