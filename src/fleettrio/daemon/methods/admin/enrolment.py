"""Answer join requests on the owner's host, and close the invitations that are finished."""

from collections.abc import Awaitable, Callable

import trio

from fleettrio._util.observe import COUNTERS, get_logger
from fleettrio.config.paths import Paths
from fleettrio.core.model.requests import RepublishRequested
from fleettrio.core.model.topology import CONTROL
from fleettrio.daemon.broker.port import Lanes
from fleettrio.daemon.fleet.owner_requests import serve_requests
from fleettrio.daemon.fleet.trust import TrustReloader
from fleettrio.daemon.runtime.calls import NEW_CALL, CallFailed
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.deploy.broker.admin import find_broker
from fleettrio.deploy.broker.logins import set_host_login
from fleettrio.errors import ConfigError, FleetTrioError
from fleettrio.identity import invitations
from fleettrio.identity.invitations import InvitationRecord
from fleettrio.identity.owner import owned_fleet
from fleettrio.ids import HostId
from fleettrio.wire.enrolment import JOIN_KEY, JoinRequest, JoinResponse, read_request, sign_response
from fleettrio.wire.invitation import JoinRefused

_SWEEP_INTERVAL_S = 2.0
_RESPONSE_LIFE_MS = 60_000

log = get_logger("enrolment")


class Enrolment:
    """The owner's side of `fleettrio join`."""

    def __init__(self, paths: Paths, executor: Executor, trust: TrustReloader) -> None:
        self._paths = paths
        self._executor = executor
        self._trust = trust
        self._lock = trio.Lock()

    @property
    def tasks(self) -> tuple[Callable[[Lanes], Awaitable[None]], ...]:
        """The tasks for each broker session. There are none unless this host is the owner."""
        return (self._serve, self._sweep) if self._paths.owner_key_file.exists() else ()

    async def _serve(self, lanes: Lanes) -> None:
        await serve_requests(lanes, self._executor.gateway.settings.me.host, JOIN_KEY, self._answer)

    async def _sweep(self, _lanes: Lanes) -> None:
        """Close each invitation once its host is online, or it has expired or been replaced."""
        while True:
            try:
                async with self._lock:
                    await self._close_finished()
            except (FleetTrioError, OSError) as error:
                log.error("invitation not closed", problem=str(error))
            await trio.sleep(_SWEEP_INTERVAL_S)

    async def _answer(self, data: bytes) -> None:
        if (received := read_request(data)) is None:
            COUNTERS.count("join-refused", "malformed")
            return
        request, mac = received
        try:
            owner = owned_fleet(self._paths)[0]
        except ConfigError as error:
            log.error("join request not answered", problem=str(error))
            return
        try:
            async with self._lock:
                response = await self._admit(request, mac)
        except (FleetTrioError, OSError) as error:
            reason = error.reason if isinstance(error, JoinRefused) else "owner-failed"
            COUNTERS.count("join-refused", reason)
            log.warning("join refused", invitation=request.invitation, reason=reason, detail=str(error))
            detail = str(error) if isinstance(error, JoinRefused) else "the owner's host failed; see its daemon's log"
            response = JoinResponse(nonce=request.nonce, reason=reason, detail=detail)
        body, key = sign_response(response, owner.seed_bytes), request.reply_key
        try:
            await self._executor.request(RepublishRequested(NEW_CALL, CONTROL, key, False, _RESPONSE_LIFE_MS, {}, body))
        except CallFailed as error:
            log.warning("join response not sent", invitation=request.invitation, problem=str(error))

    async def _admit(self, request: JoinRequest, mac: bytes) -> JoinResponse:
        """Add the host and create its login.

        The new password comes before the publication, or a replaced machine could push the file out of the queues.
        """
        record = invitations.admit(self._paths, request, mac, self._epochs(), self._executor.clock.now().wall)
        try:
            if record.login and (broker := find_broker(self._paths)):
                await _in_thread(lambda: set_host_login(self._paths, broker, record.host, request.password_hash))
        finally:
            fleet = await self._trust.reload()
        log.info("host joined", host=record.host, invitation=record.id, rev=fleet.rev)
        former = self._executor.gateway.roster.of_host(record.host) if record.new_gen else ()
        gids = tuple(agent.gid for agent in former)
        return JoinResponse(nonce=request.nonce, fleet_file=self._paths.fleet_file.read_bytes(), former_gids=gids)

    async def _close_finished(self) -> None:
        now = self._executor.clock.now().wall
        for record in list(invitations.list_invitations(self._paths)):
            if record.is_closed:
                invitations.prune(self._paths, record, now)
            elif not record.is_open(now) or self._has_joined(record):
                await self._close(record)

    async def _close(self, record: InvitationRecord) -> None:
        if record.login and (broker := find_broker(self._paths)):
            await _in_thread(lambda: broker.remove_logins(record.login))
        invitations.close(self._paths, record)

    def _has_joined(self, record: InvitationRecord) -> bool:
        return bool(record.used_by) and self._epochs().get(record.host, 0) > record.epoch

    def _epochs(self) -> dict[HostId, int]:
        return {host: peer.epoch for host, peer in self._executor.gateway.roster.peers.items()}


async def _in_thread[T](function: Callable[[], T]) -> T:
    """Run a repeatable broker administration command, without delaying the end of the session."""
    return await trio.to_thread.run_sync(function, abandon_on_cancel=True)
