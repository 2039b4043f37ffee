"""Read the daemon's metrics from its state at the time of a scrape.

`docs/reference/metrics.md` is generated from this file, so each metric's name, help and labels must be literals.

Invariants:
1. The state is read on the Trio thread, without a checkpoint, so a scrape is consistent.
2. The cost grows with the number of agents and hosts, but not with the number of stored or queued messages. An inbox
   whose oldest message has left since the last scrape adds one row for each of its senders.
3. A label's values come from a fixed list, the configuration or the signed fleet file. The exceptions are local agents
   and a relay's regions, of which only the `MAX_NAMED` with the largest backlogs are named.
4. Every counter is present from the start, because `increase()` misses the event that creates a series.
"""

import contextlib
import heapq
import itertools
import shutil
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping

import trio

from fleettrio import _accel
from fleettrio._util.observe import COUNTERS
from fleettrio.core.fleet.epochs import STALE_EPOCH
from fleettrio.core.gateway import Gateway
from fleettrio.core.model.events import Backlog
from fleettrio.core.model.outage import REASONS
from fleettrio.daemon.doctor.checks import broker_status
from fleettrio.daemon.fleet.dead_letters import CAUSES
from fleettrio.daemon.fleet.trust import TrustReloader
from fleettrio.daemon.metrics.model import Histogram, Metric
from fleettrio.daemon.regions.service import RelayService
from fleettrio.daemon.runtime.broker_survey import BrokerSurvey
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.runtime.outcomes import BUCKETS_MS, OTHER, Durations, OutcomeStats
from fleettrio.daemon.store.store import Store
from fleettrio.daemon.views.outages import unavailable_view
from fleettrio.daemon.views.reasons import REFUSALS
from fleettrio.ids import Now, WallMs
from fleettrio.schema import KEPT_OFF
from fleettrio.states import LINK_STATES
from fleettrio.wire.signing import REFUSAL_REASONS

MAX_NAMED = 50
"""The maximum number of agents, and of regions, that have series of their own in one scrape."""

_REFUSALS = sorted({*REFUSAL_REASONS, *REFUSALS, STALE_EPOCH, "forged-fleet-file", "older-fleet-file"})
_AGENT_STATUSES = ("starting", "idle", "working", "blocked", "away", "stopping")
_BROKER_STATES = ("connected", "connecting", "suspect", "blocked", "refused-login", KEPT_OFF)
_EVENTS = {
    "dead-discarded": ("dead_letters_discarded_total", "Dead-lettered receipts and control messages, all discarded."),
    "not-taken": ("stalled_batches_total", "Batches of deliveries left to the broker after a process stall."),
    "store-failed": ("store_write_failures_total", "Transactions that could not be committed."),
    "internal-error": ("internal_errors_total", "Unexpected exceptions in a request or a task."),
    "notified": ("notifications_sent_total", "Operator notifications sent, once for each channel."),
    "notify-failed": ("notifications_failed_total", "Operator notifications that a channel failed to send."),
    "notify-dropped": ("notifications_dropped_total", "Operator notifications dropped because too many were queued."),
    "join-refused": ("joins_refused_total", "Requests to join the fleet that this host refused."),
    "hook-failed": ("hook_failures_total", "Hook events that could not be applied."),
    "relay-dropped": ("relay_dropped_packets_total", "Packets that the relay dropped on a congested connection."),
}
"""The name and help of the metric for each of `COUNTERS`, which is summed over its labels."""

_Metrics = Iterator[Metric | Histogram]


class Collector:
    """Collects the metrics of one daemon."""

    def __init__(self, executor: Executor, trust: TrustReloader, relay: RelayService | None) -> None:
        self._executor = executor
        self._trust = trust
        self._relay = relay

    async def scrape(self) -> bytes:
        """Return the current metrics in the Prometheus text format."""
        return await trio.to_thread.run_sync(_format, [*self._collect()])

    def _collect(self) -> _Metrics:
        gateway, store, now = self._executor.gateway, self._executor.store, self._executor.clock.now()
        me = gateway.settings.me
        build = {(gateway.settings.version, _accel.IMPLEMENTATION, me.fleet_id, me.host): 1}
        yield Metric("build_info", "The daemon's version and identity.", build, "version implementation fleet host")
        yield from _outcomes(self._executor.outcomes)
        yield Metric(
            "outbox_messages",
            "Sent messages and requests without an outcome.",
            sum(1 for _ in gateway.outbox.open_rows()),
        )
        yield from _inboxes(gateway, now.wall)
        yield from _events(gateway, self._trust.distributor.refused)
        yield from _brokers(gateway)
        if self._executor.session:
            yield from _survey(self._executor.session.survey)
        yield from _peers(gateway, now.wall)
        yield from _health(gateway, store, now)
        yield Metric("files_size_bytes", "The space that stored attachments use.", self._executor.files_bytes())
        if gateway.ssh.links:
            yield _ssh_links(gateway)
        if gateway.roster.bridged:
            yield from _bridge(gateway)
        if self._relay is not None:
            yield from _relay(self._relay)


def _format(metrics: list[Metric | Histogram]) -> bytes:
    from fleettrio.daemon.metrics.exposition import format_metrics  # the first scrape loads the library, in its thread

    return format_metrics(metrics)


def _bounded(counts: Mapping[str, int], known: Iterable[str]) -> dict[str, int]:
    """Return a count for every known label value, and the sum of the rest as `OTHER`."""
    bounded = {value: counts.get(value, 0) for value in known}
    return {**bounded, OTHER: sum(counts.values()) - sum(bounded.values())}


def _flatten(outcomes: Mapping[str, Mapping[str, int]]) -> dict[tuple[str, str], int]:
    return {(state, reason): count for state, reasons in outcomes.items() for reason, count in reasons.items()}


def _outcomes(stats: OutcomeStats) -> _Metrics:
    yield Metric("sent_outcomes_total", "Outcomes of sent messages.", _flatten(stats.sent), "state reason")
    yield Metric("received_outcomes_total", "Outcomes of received messages.", _flatten(stats.received), "state reason")
    yield Metric("received_messages_total", "Messages stored in a local inbox.", stats.arrivals)
    yield _histogram("delivery_latency_seconds", "From sending a message to learning of its delivery.", stats.latency)
    yield _histogram("inbox_wait_seconds", "From a message's arrival on this host to its delivery.", stats.inbox_wait)


def _histogram(name: str, text: str, durations: Durations) -> Histogram:
    bounds = [*(str(ms / 1000) for ms in BUCKETS_MS), "+Inf"]
    buckets: list[tuple[str, float]] = [*zip(bounds, itertools.accumulate(durations.counts), strict=True)]
    return Histogram(name, text, buckets, durations.total_ms / 1000)


def _inboxes(gateway: Gateway, wall: WallMs) -> _Metrics:
    roster, ledger = gateway.roster, gateway.ledger
    statuses = Counter(entity.listed_status for entity in (*roster.entities.values(), *roster.starting.values()))
    yield Metric("agents", "Local agents, scripts and the operator.", _bounded(statuses, _AGENT_STATUSES), "status")
    outages = (unavailable_view(entity, gateway, wall) for entity in roster.entities.values() if entity.unavailable)
    reasons = _bounded(Counter(outage.reason for outage in outages if outage), REASONS)
    yield Metric("agents_unavailable", "Local agents whose model cannot be used.", reasons, "reason")
    queues = {entity.name: ledger.queue(gid) for gid, entity in roster.entities.items()}
    full = {entity.name for gid, entity in roster.entities.items() if ledger.is_full(gid)}
    oldest = {name: queue.oldest() for name, queue in queues.items()}
    ages = {name: max(0, wall - row.arrived_at) / 1000 if row else 0 for name, row in oldest.items()}
    yield Metric("inbox_messages", "Messages queued on this host.", sum(queue.count for queue in queues.values()))
    yield Metric("inbox_bytes", "The size of the queued bodies.", sum(queue.bytes for queue in queues.values()))
    yield Metric("inbox_oldest_age_seconds", "The age of the oldest queued message.", max(ages.values(), default=0))
    yield Metric("inboxes_full", "Inboxes that reached a limit and have not drained to 80% of it.", len(full))
    named = heapq.nlargest(MAX_NAMED, queues, key=lambda name: (name in full, queues[name].count))
    yield Metric("agent_inbox_messages", "Messages queued for an agent.", {n: queues[n].count for n in named}, "agent")
    named_ages = {name: ages[name] for name in named}
    yield Metric("agent_inbox_oldest_age_seconds", "The age of an agent's oldest queued message.", named_ages, "agent")
    yield Metric("agent_inbox_full", "Whether an agent's inbox is full.", {n: n in full for n in named}, "agent")
    yield Metric("pauses", "Active pauses of delivery.", sum(1 for _ in gateway.pauses))


def _events(gateway: Gateway, refused_fleet_files: Counter[str]) -> _Metrics:
    refused = gateway.refusal_counts + gateway.coordination.refusals.by_reason + refused_fleet_files
    yield Metric("refusals_total", "Deliveries that this host refused.", _bounded(refused, _REFUSALS), "reason")
    dead = _bounded(COUNTERS.labels("dead"), (*CAUSES, "unverified"))
    yield Metric("dead_letters_total", "Dead letters that this host processed as the reporter.", dead, "reason")
    for counter, (name, text) in _EVENTS.items():
        yield Metric(name, text, sum(COUNTERS.labels(counter).values()))


def _brokers(gateway: Gateway) -> _Metrics:
    is_kept_off = bool(gateway.offline_reason)
    current = {}
    if not gateway.link.is_standalone:
        is_declaring = bool(gateway.undeclared_inboxes)
        current["fleet"] = broker_status(gateway.link, is_kept_off=is_kept_off, is_declaring=is_declaring)
    if gateway.leads.is_configured:
        current["coordinator"] = broker_status(gateway.coordination.link, is_kept_off=is_kept_off)
    states = {(broker, state): state == current[broker] for broker in current for state in _BROKER_STATES}
    yield Metric("broker_state", "1 for the current state of each configured broker.", states, "broker state")
    unconfirmed = gateway.link.pending_count + gateway.coordination.link.pending_count
    yield Metric("pending_confirms", "Publishes that a broker has yet to confirm.", unconfirmed)


def _survey(survey: BrokerSurvey) -> _Metrics:
    yield Metric(
        "broker_topology_broken",
        "Whether the broker lacks an exchange, queue or binding that this host cannot restore.",
        survey.is_broken,
    )
    if survey.waiting is not None:
        yield Metric("broker_waiting_messages", "Messages that wait at the broker for this host.", survey.waiting)
    counts = {"unreported": survey.unreported, "reported": survey.reported}
    if known := {state: count for state, count in counts.items() if count is not None}:
        yield Metric("dead_letters_stored", "Dead letters at the broker, if this host may report them.", known, "state")


def _peers(gateway: Gateway, wall: WallMs) -> _Metrics:
    """Describe the hosts in the fleet file. The roster's are not used, because a refused message can add one."""
    roster, fleet = gateway.roster, gateway.fleet
    hosts = [host for host in fleet.hosts if not roster.is_local(host) and not fleet.is_revoked(host)]
    online = {host: not roster.is_offline(host, wall) for host in hosts if host not in roster.bridged}
    yield Metric("peer_online", "Whether a host's heartbeats are arriving. Absent for bridged hosts.", online, "peer")
    peers = {host: roster.peers[host] for host in hosts if host in roster.peers}
    seen = {host: peer.heard_at / 1000 for host, peer in peers.items() if peer.heard_at}
    yield Metric("peer_last_seen_timestamp_seconds", "When a host was last seen.", seen, "peer")
    offsets = {host: peer.offset_ms / 1000 for host, peer in peers.items()}
    yield Metric("peer_clock_offset_seconds", "A host's clock minus this host's.", offsets, "peer")
    refusing = {host: bool(peer.refuses_us) for host, peer in peers.items()}
    yield Metric("peer_refusing", "Whether a host distrusts this host's messages.", refusing, "peer")
    receipts = {host: gateway.components.receipts.pending_count(host) for host in hosts}
    yield Metric("peer_pending_receipts", "Receipts for a host that are unsent or unconfirmed.", receipts, "peer")


def _health(gateway: Gateway, store: Store, now: Now) -> _Metrics:
    me = gateway.settings.me
    faults = {
        "store-unwritable": bool(gateway.store_error),
        "store-incident": bool(store.health.incidents()),
        "safe-mode": bool(gateway.safe_mode_reason),
        "cloned-key": bool(gateway.clone_error),
        "revoked-key": gateway.fleet.key(me.host, me.key_gen) == "revoked",
        "clock-behind": gateway.clock_guard.is_clock_behind(now),
    }
    yield Metric("fault", "Whether the host has a fault that needs the operator.", faults, "fault")
    yield Metric("store_commits_total", "Commits to the store.", store.commits)
    yield Metric("store_pending_transactions", "Transactions that await their commit.", store.pending_count)
    with contextlib.suppress(OSError):  # the state folder may have been deleted
        yield Metric("store_size_bytes", "The size of the store with its write-ahead log.", store.size_bytes())
        yield Metric("store_disk_free_bytes", "Free space on the store's disk.", shutil.disk_usage(store.path).free)


def _ssh_links(gateway: Gateway) -> Metric:
    states = {(host, state): state == link.state for host, link in gateway.ssh.links.items() for state in LINK_STATES}
    return Metric(
        "ssh_link_state", "1 for the current state of each ssh link that this host opens.", states, "peer state"
    )


def _bridge(gateway: Gateway) -> _Metrics:
    status = gateway.links.bridge.status
    backlogs = {host: status.backlog.get(host, Backlog()) for host in sorted(gateway.roster.bridged)}
    yield Metric("bridge_courier_connected", "Whether the courier is connected to the rendezvous.", status.is_live)
    parcels = {host: backlog.count for host, backlog in backlogs.items()}
    yield Metric("bridge_backlog_parcels", "Parcels that are neither pushed nor exported.", parcels, "peer")
    sizes = {host: backlog.bytes for host, backlog in backlogs.items()}
    yield Metric("bridge_backlog_bytes", "The size of the parcels in the backlog.", sizes, "peer")


def _relay(relay: RelayService) -> _Metrics:
    status = relay.status()
    links = {link.region: link.state == "up" for link in status.links}
    yield Metric("relay_link_up", "Whether the link to a neighbouring region is up.", links, "region")
    times = {link.region: link.rtt_ms / 1000 for link in status.links if link.state == "up"}
    yield Metric("relay_link_rtt_seconds", "The average round-trip time of a link.", times, "region")
    backlogs: dict[tuple[str, ...], float] = {}
    for backlog in heapq.nlargest(MAX_NAMED, status.backlogs, key=lambda each: each.messages + each.control):
        backlogs |= {(backlog.region, "data"): backlog.messages, (backlog.region, "control"): backlog.control}
    yield Metric("relay_backlog_messages", "Messages that a region has not acknowledged.", backlogs, "region lane")
    yield Metric("relay_problems", "Problems that `fleettrio regions` reports.", len(status.problems))
