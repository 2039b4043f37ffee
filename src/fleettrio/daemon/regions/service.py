"""Run the relay of a region beside this host's gateway.

The relay has its own broker sessions, so it does not pass through the gateway's executor. One task feeds it events and
executes its actions in order. If the home broker is lost, all sessions close and a new `Relay` starts.
"""

import contextlib
import functools
import secrets
from collections.abc import Mapping

import trio

from fleettrio._util.observe import get_logger
from fleettrio.config.broker import BrokerSettings
from fleettrio.config.paths import Paths
from fleettrio.config.regions import RegionsSection
from fleettrio.core.model.actions import Ack, AppendJournal, RecordSetting, Reject, StoreAction
from fleettrio.core.model.tiers import Lane
from fleettrio.core.model.topology import EXCHANGES, fleet_file_queues
from fleettrio.daemon.broker.port import BrokerSession, OpenSession
from fleettrio.daemon.fleet.backoff import MAX_RETRY_S, SESSION_ERRORS, Backoff
from fleettrio.daemon.fleet.distribution import Distributor
from fleettrio.daemon.regions.monitor import QueueMonitor
from fleettrio.daemon.regions.routing import model, topology
from fleettrio.daemon.regions.routing.bindings import KEEP_S
from fleettrio.daemon.regions.routing.context import Context
from fleettrio.daemon.regions.routing.relay import Relay
from fleettrio.daemon.regions.routing.status import describe_relay, describe_route
from fleettrio.daemon.regions.sessions import RelaySession, RelaySessions
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.runtime.isolation import isolated
from fleettrio.errors import ConfigError, StoreError, first_of
from fleettrio.identity.private_files import FLEET_FILE_LIMIT, read_private
from fleettrio.schema.regions import RegionRoute, Regions, RelayProblem
from fleettrio.wire.fleet import Fleet
from fleettrio.wire.signing import Signer, Verifier

GATEWAY_POLL_S = 0.05

log = get_logger("relay")


class RelayService:
    """Owns a `Relay` and its sessions. `stored` holds the store's settings."""

    def __init__(
        self,
        section: RegionsSection,
        home: BrokerSettings,
        open_session: OpenSession,
        executor: Executor,
        signer: Signer,
        verifier: Verifier,
        stored: Mapping[str, str],
        paths: Paths,
        distributor: Distributor,
    ) -> None:
        self._section = section
        self._home = home
        self._open_session = open_session
        self._executor = executor
        self._signer = signer
        self._verifier = verifier
        self._stored = dict(stored)
        self._paths = paths
        self._distributor = distributor
        self._error = "it is still connecting"
        self._reset()

    def _reset(self) -> None:
        nonce, now = self._executor.new_trace_id(), self._executor.clock.now()
        self._relay = Relay(Context(self._section, self._signer, self._verifier, nonce, now), self._stored)
        self._sessions = RelaySessions(self._open_session, self._post)
        self._events: list[model.Event] = []
        """Bounded by the consumers' prefetch, because only the relay acknowledges deliveries."""
        self._has_events = trio.Event()
        self._monitor = QueueMonitor(self._relay.bindings)
        self._applied: Fleet | None = None
        self._has_fetched = False

    def status(self) -> Regions:
        errors = {connection.region: error for connection, error in self._sessions.errors.items()}
        if self._error:
            errors = {link.region: "the relay is not running" for link in self._section.link}
        status = describe_relay(self._relay, self._monitor.backlogs, errors)
        status.problems += self._monitor.problems
        if self._error:
            hint = f"check the broker, and the login's rights: `fleettrio broker permissions {status.relay} --relay`"
            status.problems.insert(0, RelayProblem("home-broker", f"the relay is not running: {self._error}", hint))
        return status

    def route(self, host: str) -> RegionRoute:
        return describe_route(self._relay, host)

    def reload(self, section: RegionsSection) -> None:
        """Apply new settings without interrupting the links that stay the same."""
        if section.name != self._section.name:
            hint = "restart the daemon: `fleettrio restart`"
            raise ConfigError(["regions.name: cannot change while the daemon runs"], hint=hint)
        self._section = section
        self._post(model.Reconfigured(section))

    async def run(self) -> None:
        """Relay until cancelled. Unfinished messages stay on the broker."""
        backoff = Backoff()
        while True:
            error, delay_s = "", MAX_RETRY_S
            with isolated("relay") as outcome:
                try:
                    await self._run_connected()
                except* SESSION_ERRORS as group:
                    error, delay_s = str(first_of(group)), backoff.next_delay(first_of(group))
            if error and error != self._error:
                log.warning("relay stopped", reason=error)
            self._error = outcome.error or error
            self._reset()
            await trio.sleep(delay_s)

    def _post(self, event: model.Event) -> None:
        self._events.append(event)
        self._has_events.set()

    async def _run_connected(self) -> None:
        async with contextlib.AsyncExitStack() as stack:
            home = {
                lane: await stack.enter_async_context(
                    self._sessions.open(model.Connection(model.HOME, lane), self._home, topology.home_key(lane))
                )
                for lane in Lane
            }
            control = home[Lane.CONTROL]
            await control.broker.declare(EXCHANGES, (), ())
            # The consumer is exclusive, so a second relay on this broker stops here.
            await home[Lane.DATA].subscribe(*topology.dead_letter_queue(), model.DeadLettersArrived)
            await control.subscribe(*topology.presence_queue(secrets.token_hex(4)), model.PresenceArrived)
            await self._wait_for_gateway(control.broker)
            await self._fetch_fleet_file(control.broker)
            self._error = ""
            log.info("relay started", region=self._section.name)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._monitor.run, {lane: session.broker for lane, session in home.items()})
                await self._run_relay(home, nursery)

    async def _wait_for_gateway(self, broker: BrokerSession) -> None:
        """Give the gateway time to connect if fleet files are queued, since only it installs them."""
        (queue, _), _ = fleet_file_queues(self._signer.host, "")
        deadline = trio.current_time() + 2 * MAX_RETRY_S
        while self._executor.session is None and trio.current_time() < deadline:
            if not await broker.message_count(queue.name):
                return
            await trio.sleep(GATEWAY_POLL_S)

    async def _fetch_fleet_file(self, broker: BrokerSession) -> None:
        (queue, _), _ = fleet_file_queues(self._signer.host, "")
        if self._executor.session is not None and await broker.message_count(queue.name) is not None:
            await self._distributor.fetch(broker)
        self._has_fetched = True
        self._has_events.set()

    def _fleet_file_events(self) -> list[model.Event]:
        """Return the event for a fetch or a change of the fleet file, if there was one."""
        if self._applied is self._verifier.fleet and not self._has_fetched:
            return []
        try:
            file = read_private(self._paths.fleet_file, FLEET_FILE_LIMIT) or b""
        except ConfigError as error:
            log.error("fleet file not relayed", problem=str(error))
            file = b""
        self._applied, is_fetched, self._has_fetched = self._verifier.fleet, self._has_fetched, False
        return [model.FleetFileRead(file, is_fetched)]

    async def _run_relay(self, home: Mapping[Lane, RelaySession], nursery: trio.Nursery) -> None:
        dialled, roster_due, paths = None, 0.0, dict[str, str]()
        while True:
            if self._section is not dialled:
                dialled = self._section
                self._sessions.dial(dialled, nursery)
            now = self._executor.clock.now()
            events, self._events, self._has_events = [*self._fleet_file_events(), *self._events], [], trio.Event()
            if now.mono >= roster_due:
                roster_due = now.mono + KEEP_S / 4
                events.insert(0, model.RosterRead.of(self._executor.gateway.roster))
            routes = self._relay.table.routes
            await self._execute(self._relay.handle(events, now), home)
            self._monitor.watch(self._relay.outbound)
            if routes is not self._relay.table.routes:
                paths = self._log_routes(paths)
            with trio.move_on_at(self._relay.next_deadline()):
                await self._has_events.wait()

    def _log_routes(self, before: Mapping[str, str]) -> dict[str, str]:
        paths = {region: " > ".join(route.path) for region, route in self._relay.table.routes.items()}
        for region in sorted({*before, *paths}):
            if before.get(region) != paths.get(region):
                log.info("route changed", region=region, route=paths.get(region, "unreachable"))
        return paths

    async def _execute(self, actions: list[model.Action], home: Mapping[Lane, RelaySession]) -> None:
        records: list[StoreAction] = []
        for action in actions:
            match action:
                case Ack() | Reject():
                    self._sessions.settle(action)
                case AppendJournal():
                    records.append(action)
                case model.Publish():
                    self._sessions.publish(action)
                case model.Declare(queues, bindings):
                    await home[Lane.CONTROL].broker.declare((), queues, bindings)
                case model.Unbind(bindings):
                    await home[Lane.CONTROL].broker.unbind(bindings)
                case model.Consume(region, lane):
                    to_event = functools.partial(model.MessagesArrived, action)
                    await home[lane].consume(topology.outbound_queue(region, lane).name, to_event)
                case model.Release(region, lane):
                    await home[lane].release(topology.outbound_queue(region, lane).name)
                case model.FetchFleetFile():
                    await self._fetch_fleet_file(home[Lane.CONTROL].broker)
                case RecordSetting(key, value):
                    self._stored[key] = value
                    records.append(action)
        if records:
            # Forwarding does not depend on the store: the journal is a diagnostic, and heartbeats repeat the rest.
            with contextlib.suppress(StoreError):
                self._executor.store.submit(records, self._relay.context.now.wall, may_wait=True)
