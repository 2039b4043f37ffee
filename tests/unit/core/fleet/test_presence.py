"""Presence announcements, roster synchronisation and address resolution."""

import re
from collections.abc import Callable

import msgspec

from fleettrio.core.fleet.presence import entry_of
from fleettrio.core.fleet.roster import MAX_ENTITIES, MAX_REMOVED_NAMES, Target, UnknownRecipient
from fleettrio.core.model import actions as do
from fleettrio.core.model import events as ev
from fleettrio.core.model.envelopes import control, presence
from fleettrio.core.model.requests import AttachRequested, DetachRequested
from fleettrio.core.model.rows import Entity
from fleettrio.ids import Gid
from fleettrio.wire.bodies import EntityPresence, GatewayPresence, RosterPart
from fleettrio.wire.envelope import Kind
from fleettrio.wire.gids import derive_gid
from fleettrio.wire.signing import Parsed
from tests.support.core.builders import FLEET, TRACE, Host, World, agent, fleet_of, gid_of, pair, salt_of, summarise


def heartbeat(host: Host) -> Parsed:
    host.run(ev.HeartbeatDue())
    return host.signed([p for p in host.pop_publishes() if p.envelope.to.endswith("_gateway")][-1])


def entry(
    host: Host, name: str, *, lives_on: str = "", rev: int = 0, gid: Gid | None = None, renamed: bytes = b""
) -> Parsed:
    """Build an entity's presence entry, signed by `host`."""
    where = lives_on or str(host.name)
    body = EntityPresence(
        gid=gid or gid_of(name, where),
        salt=salt_of(name),
        name=name,
        takes="push",
        status="idle",
        since=host.clock.now.wall,
        rev=rev or host.gateway.roster.rev + 1,
    )
    me = host.gateway.settings.me
    envelope = presence(me, body.gid, trace_id=TRACE, now=host.clock.now)
    data = body.to_bytes().replace(name.encode(), renamed) if renamed else body.to_bytes()
    return host.sign(msgspec.structs.replace(envelope, msg_id=host.new_id()), data)


def names(host: Host) -> list[str]:
    return sorted(e.name for e in host.gateway.roster.remote_entities.values())


def test_two_hosts_learn_of_each_others_agents() -> None:
    _, alpha, beta = pair()
    assert names(alpha) == ["human", "worker"]
    assert names(beta) == ["human", "lead"]
    assert alpha.gateway.roster.peers[beta.name].roster_rev == beta.gateway.roster.rev


def test_replayed_heartbeat_changes_nothing() -> None:
    _, alpha, beta = pair()
    old = heartbeat(beta)
    alpha.receive(old)
    alpha.receive(heartbeat(beta))
    before = alpha.gateway.roster.peers[beta.name]
    assert summarise(alpha.receive(old)) == ["note refused stale-epoch", "publish FAILED beta", "ack"]
    assert alpha.gateway.roster.peers[beta.name] == before


def test_restarted_host_is_accepted_although_its_seq_restarts() -> None:
    _, alpha, beta = pair()
    beta.clock.advance(1)
    beta.start()
    beta.open()
    assert summarise(alpha.receive(heartbeat(beta)))[0] == "peer beta"


def test_new_agent_is_announced_within_a_second_without_a_roster_request() -> None:
    world, alpha, beta = pair()
    beta.run(AttachRequested(beta.call(), agent("second", "beta")))
    assert summarise(beta.wait(1.01)) == ["publish PRESENCE agent"]
    world.settle()
    assert names(alpha) == ["human", "second", "worker"]
    assert alpha.gateway.roster.peers[beta.name].roster_rev == beta.gateway.roster.rev
    assert summarise(alpha.receive(heartbeat(beta))) == ["ack"]
    alpha.wait(4)
    assert [p for p in alpha.pop_publishes() if p.envelope.kind == "ROSTER_ASK"] == []


def test_changed_roster_revision_triggers_a_roster_request() -> None:
    world, alpha, beta = pair()
    beta.run(AttachRequested(beta.call(), agent("second", "beta")))
    beta.wait(1.01)
    beta.pop_publishes()  # the announcement is lost
    alpha.receive(heartbeat(beta))
    assert summarise(alpha.wait(3.1)) == ["publish ROSTER_ASK beta"]
    world.settle()
    assert names(alpha) == ["human", "second", "worker"]


def test_unanswered_roster_request_is_retried() -> None:
    _, alpha, beta = pair()
    beta.clock.advance(1)
    beta.start()
    beta.open()
    beta.pop_publishes()
    alpha.receive(heartbeat(beta))
    assert summarise(alpha.wait(3.1)) == ["publish ROSTER_ASK beta"]
    alpha.pop_publishes()
    alpha.receive(heartbeat(beta))
    alpha.wait(3)
    alpha.receive(heartbeat(beta))
    assert summarise(alpha.wait(4)) == ["publish ROSTER_ASK beta"]


def test_removed_agent_is_deleted_from_the_peers_store() -> None:
    world, alpha, beta = pair()
    beta.run(DetachRequested(beta.call(), beta.gid("worker"), forget=True))
    world.settle()
    assert names(alpha) == ["human"]
    assert sorted(e.name for e in alpha.remote_entities.values()) == ["human"]
    assert alpha.gateway.roster.peers[beta.name].roster_rev == beta.gateway.roster.rev


def test_replayed_entry_does_not_restore_a_removed_agent() -> None:
    world, alpha, beta = pair()
    old = entry(beta, "worker", rev=beta.gateway.roster.rev)
    beta.run(DetachRequested(beta.call(), beta.gid("worker"), forget=True))
    world.settle()
    assert summarise(alpha.receive(old)) == ["ack"]
    assert names(alpha) == ["human"]


def test_an_agent_of_another_host_cannot_be_announced() -> None:
    _, alpha, beta = pair()
    for forged in (
        entry(beta, "lead", lives_on="alpha"),
        entry(beta, "spy", gid=gid_of("other", "beta")),
        entry(beta, "human", gid=gid_of("x", "beta")),
    ):
        assert summarise(alpha.receive(forged)) == ["ack"]
    assert names(alpha) == ["human", "worker"]


def test_a_roster_cannot_name_an_agent_of_another_host() -> None:
    _, alpha, beta = pair()
    listed = [entry_of(e) for e in beta.gateway.roster.entities.values()]
    foreign = entry_of(alpha.gateway.roster.entities[alpha.gid("lead")])
    part = RosterPart(roster_rev=beta.gateway.roster.rev + 1, part=0, parts=1, entities=(*listed, foreign))
    me, now = beta.gateway.settings.me, beta.clock.now
    envelope = control(me, Kind.ROSTER, alpha.name, trace_id=TRACE, now=now)
    alpha.receive(beta.sign(msgspec.structs.replace(envelope, msg_id=beta.new_id()), part.to_bytes()))
    assert names(alpha) == ["human", "worker"]


def test_entry_with_a_reserved_name_is_refused() -> None:
    _, alpha, beta = pair()
    assert summarise(alpha.receive(entry(beta, "harmles", renamed=b"gateway"))) == ["note refused malformed", "ack"]
    assert names(alpha) == ["human", "worker"]


def test_entities_kept_in_memory_are_limited_per_host() -> None:
    _, alpha, beta = pair()
    roster = alpha.gateway.roster
    template = next(e for e in roster.remote_entities.values() if e.host == beta.name)
    first = roster.peers[beta.name].roster_rev + 1
    for number in range(MAX_ENTITIES + 10):
        roster.apply_entry(msgspec.structs.replace(template, gid=Gid(f"g{number}"), rev=first + number))
    assert len(roster.of_host(beta.name)) == MAX_ENTITIES


def test_entities_stored_from_an_oversized_roster_are_limited() -> None:
    """Only the entities kept in memory are stored, however many parts the roster has."""
    _, alpha, beta = pair()
    me, now, template = (
        beta.gateway.settings.me,
        beta.clock.now,
        entry_of(beta.gateway.roster.entities[gid_of("worker", "beta")]),
    )
    parts = MAX_ENTITIES // 1_000 + 2
    recorded: set[Gid] = set()
    for part in range(parts):
        salts = [(part * 1_000 + number).to_bytes(16, "big") for number in range(2, 1_002)]
        named = [msgspec.structs.replace(template, gid=derive_gid(FLEET, me.host, salt), salt=salt) for salt in salts]
        body = RosterPart(roster_rev=beta.gateway.roster.rev + 1, part=part, parts=parts, entities=tuple(named))
        envelope = control(me, Kind.ROSTER, alpha.name, trace_id=TRACE, now=now)
        done = alpha.receive(beta.sign(msgspec.structs.replace(envelope, msg_id=beta.new_id()), body.to_bytes()))
        recorded |= {e.gid for action in done if isinstance(action, do.RecordPeerEntities) for e in action.entities}
    assert len(recorded) == MAX_ENTITIES
    assert recorded == {entity.gid for entity in alpha.gateway.roster.of_host(beta.name)}


def test_host_that_misses_three_heartbeats_is_offline_but_keeps_its_agents() -> None:
    _, alpha, beta = pair()
    alpha.receive(heartbeat(beta))
    alpha.clock.advance(14)
    assert not alpha.gateway.roster.is_offline(beta.name, alpha.clock.now.wall)
    alpha.clock.advance(2)
    assert alpha.gateway.roster.is_offline(beta.name, alpha.clock.now.wall)
    assert names(alpha) == ["human", "worker"]


def test_session_ends_when_own_heartbeats_are_not_echoed() -> None:
    _, alpha, _ = pair()
    alpha.clock.advance(16)
    assert summarise(alpha.run(ev.HeartbeatDue())) == ["endsession"]


def test_heartbeat_echo_timeout_is_suspended_while_the_broker_is_blocked() -> None:
    _, alpha, _ = pair()
    alpha.run(ev.LinkBlocked("memory"))
    alpha.clock.advance(60)
    assert summarise(alpha.run(ev.HeartbeatDue())) == ["publish PRESENCE gateway"]
    alpha.run(ev.LinkUnblocked())
    assert summarise(alpha.run(ev.HeartbeatDue())) == ["publish PRESENCE gateway"]


def test_multipart_roster_is_complete_only_after_its_last_part() -> None:
    world = World("alpha", "beta")
    alpha, beta = world.hosts
    for number in range(70):
        beta.run(AttachRequested(beta.call(), agent(f"a{number}", "beta")))
    alpha.open(), beta.open()
    alpha.pop_publishes(), beta.pop_publishes()
    alpha.receive(heartbeat(beta))
    alpha.wait(0)
    (ask,) = [p for p in alpha.pop_publishes() if p.envelope.kind == "ROSTER_ASK"]
    beta.receive(alpha.signed(ask))
    first, second = [beta.signed(p) for p in beta.pop_publishes() if p.envelope.kind == "ROSTER"]
    assert summarise(alpha.receive(second)) == ["ack"]
    alpha.receive(first)
    assert alpha.gateway.roster.peers[beta.name].roster_rev == -1
    alpha.receive(second)
    assert alpha.gateway.roster.peers[beta.name].roster_rev == beta.gateway.roster.rev
    assert len(names(alpha)) == 72
    assert len(alpha.remote_entities) == 72


def test_a_full_inbox_is_announced() -> None:
    _, alpha, _ = pair()
    entity = alpha.gateway.roster.entities[alpha.gid("lead")]
    alpha.gateway.roster.put(msgspec.structs.replace(entity, full=True))
    alpha.gateway.components.presence.changed(entity.gid, alpha.clock.now)
    alpha.wait(1.01)
    (publish,) = [p for p in alpha.pop_publishes() if not p.envelope.to.endswith("_gateway")]
    assert EntityPresence.from_bytes(publish.body).full


def test_heartbeat_carries_the_roster_revision_and_supported_kinds() -> None:
    _, alpha, _ = pair()
    body = GatewayPresence.from_bytes(heartbeat(alpha).body)
    assert body.roster_rev == alpha.gateway.roster.rev
    assert {"SEND", "REPLY", "RECALL", "QUERY"} <= set(body.kinds)
    assert "COORD" not in body.kinds


def test_startup_watches_every_agent_and_a_new_session_opens_every_inbox() -> None:
    world = World("beta")
    (beta,) = world.hosts
    assert summarise(beta.start())[1:] == ["watch human", "watch worker"]
    actions = beta.open()
    assert summarise(actions) == [*["open inbox"] * 3, "publish PRESENCE gateway"]  # the last is for chunks
    assert not [a for a in actions if isinstance(a, do.RecordPeer)]


# --- entities that cannot be encoded


def unencodable_agent() -> Entity:
    return agent("odd", "beta", role="r" * 70_000)


def test_unencodable_agent_is_skipped_without_affecting_the_others() -> None:
    _, alpha, beta = pair()
    beta.run(AttachRequested(beta.call(), unencodable_agent()))
    assert summarise(beta.wait(1.01)) == ["note unsaid malformed"]
    beta.pop_publishes()
    alpha.receive(heartbeat(beta))
    alpha.wait(3.1)
    (request,) = [p for p in alpha.pop_publishes() if p.envelope.kind == "ROSTER_ASK"]
    beta.receive(alpha.signed(request))
    (answer,) = beta.pop_publishes()
    alpha.receive(beta.signed(answer))
    assert names(alpha) == ["human", "worker"]


def test_an_agent_that_cannot_be_announced_can_be_forgotten() -> None:
    _, _, beta = pair()
    beta.run(AttachRequested(beta.call(), unencodable_agent()))
    actions = summarise(beta.run(DetachRequested(beta.call(), beta.gid("odd"), True)))
    assert "note unsaid malformed" in actions
    assert actions[-1] == "resolve attached odd gone"
    assert beta.gid("odd") not in beta.gateway.roster.entities


# --- unseen hosts and address resolution


def test_unseen_fleet_host_is_distinguished_from_an_unknown_host() -> None:
    alpha, _ = World("alpha", "beta").hosts
    for host, is_in_fleet in (("beta", True), ("gamma", False)):
        unknown = alpha.gateway.roster.resolve(f"worker@{host}")
        assert isinstance(unknown, UnknownRecipient)
        assert host in unknown.message
        assert (f"fleettrio ping {host}" in unknown.hint) is is_in_fleet


def test_host_added_to_the_fleet_file_is_recognised_immediately() -> None:
    _, alpha, _ = pair()
    alpha.trust(fleet_of(("alpha", "beta", "gamma"), rev=2))
    unknown = alpha.gateway.roster.resolve("worker@gamma")
    assert isinstance(unknown, UnknownRecipient)
    assert "fleettrio ping gamma" in unknown.hint


def test_only_existing_addresses_are_suggested() -> None:
    _, alpha, _ = pair()
    for wrong in ("worker@betta", "lead@beta", "wrker@beta"):
        unknown = alpha.gateway.roster.resolve(wrong)
        assert isinstance(unknown, UnknownRecipient)
        suggested = re.findall(r"\w+@\w+", unknown.hint)
        assert suggested, unknown
        assert all(isinstance(alpha.gateway.roster.resolve(address), Target) for address in suggested), unknown


def test_roster_of_an_unseen_host_is_requested_when_the_session_opens() -> None:
    world = World("alpha", "beta")
    alpha, beta = world.hosts
    beta.open()
    beta.pop_publishes()
    assert summarise(alpha.open())[-1] == "publish ROSTER_ASK beta"
    world.settle()
    assert names(alpha) == ["human", "worker"]
    assert isinstance(alpha.gateway.roster.resolve("worker@beta"), Target)


def test_untrusted_host_learns_agent_names_and_then_gets_a_refusal() -> None:
    world, alpha, _ = pair()
    gamma = Host("gamma", world.clock, fleet_of(("alpha", "beta", "gamma"), rev=2))
    gamma.open()
    (ask,) = [p for p in gamma.pop_publishes() if p.envelope.to == alpha.name]
    assert summarise(alpha.receive(gamma.signed(ask))) == ["note refused unknown-host", "peer gamma", "reject"]
    alpha.wait(1.1)
    for publish in alpha.pop_publishes():
        gamma.receive(alpha.signed(publish))
    assert names(gamma) == ["human", "lead"]
    msg_id = gamma.send("lead@alpha")
    (publish,) = gamma.pop_publishes()
    gamma.write_publish(publish)
    alpha.receive(gamma.signed(publish))
    (receipt,) = [p for p in alpha.pop_publishes() if p.envelope.kind == "FAILED"]
    gamma.receive(alpha.signed(receipt))
    assert gamma.sent_state(msg_id) == "failed(refused: unknown-host at alpha)"


def test_untrusted_hosts_trigger_at_most_one_reannouncement_a_minute() -> None:
    world, alpha, _ = pair()
    gamma = Host("gamma", world.clock, fleet_of(("alpha", "beta", "gamma"), rev=2))
    gamma.open()
    (ask,) = [p for p in gamma.pop_publishes() if p.envelope.to == alpha.name]
    for _ in range(20):
        alpha.receive(gamma.signed(ask))
        alpha.wait(1.1)
    assert len([p for p in alpha.pop_publishes() if not p.envelope.to.endswith("_gateway")]) == 2


def test_local_resolution_never_matches_a_remote_agent_by_bare_name() -> None:
    _, alpha, beta = pair()
    roster = alpha.gateway.roster
    remote = roster.resolve("worker")
    assert isinstance(remote, Target)
    assert remote.host == beta.name
    unknown = roster.resolve_local("worker")
    assert isinstance(unknown, UnknownRecipient)
    assert "worker@beta" in unknown.hint
    for explicit in ("worker@beta", remote.gid, "human"):
        assert roster.resolve_local(explicit) == roster.resolve(explicit)


def test_address_with_an_empty_host_does_not_resolve() -> None:
    """An empty shell variable must not select a local agent with the same name."""
    _, alpha, _ = pair()
    for address in ("human@", "worker@", "role:lead@", "session:s-1@"):
        found = alpha.gateway.roster.resolve(address)
        assert isinstance(found, UnknownRecipient)
        assert address in found.message
        assert f"{address}HOST" in found.hint
        assert alpha.gateway.roster.resolve_local(address) == found


def test_session_address_resolves_only_locally_and_follows_session_changes() -> None:
    _, alpha, _ = pair()
    roster = alpha.gateway.roster
    lead = alpha.gid("lead")
    assert isinstance(roster.resolve("session:s-1"), UnknownRecipient)
    actions = alpha.run(ev.SessionSeen(lead, "s-1"))
    assert summarise(actions) == ["agent lead idle", "watch lead"], "another transport may be available now"
    assert alpha.run(ev.SessionSeen(lead, "s-1")) == []
    for address in ("session:s-1", "session:s-1@alpha"):
        assert roster.resolve(address).gid == lead  # type: ignore[union-attr]
    assert isinstance(roster.resolve("session:s-1@beta"), UnknownRecipient)
    alpha.run(ev.SessionSeen(lead, "s-2"))
    assert isinstance(roster.resolve("session:s-1"), UnknownRecipient)
    assert roster.resolve("session:s-2").gid == lead  # type: ignore[union-attr]


def test_session_id_does_not_change_the_roster_revision() -> None:
    _, alpha, _ = pair()
    rev = alpha.gateway.roster.rev
    alpha.run(ev.SessionSeen(alpha.gid("lead"), "s-1"))
    assert alpha.gateway.roster.rev == rev


def test_shared_session_id_resolves_to_the_agent_that_is_not_away() -> None:
    _, alpha, _ = pair()
    for name in ("lead", "human"):
        alpha.run(ev.SessionSeen(alpha.gid(name), "s-1"))
    alpha.run(ev.AgentSeen(alpha.gid("human"), "away"))
    assert alpha.gateway.roster.of_session("s-1").name == "lead"  # type: ignore[union-attr]


def test_late_status_report_does_not_reattach_a_detached_agent() -> None:
    _, alpha, _ = pair()
    lead = alpha.gid("lead")
    attached = msgspec.structs.replace(
        alpha.gateway.roster.entities[lead], takes="push", wakes=True, pid=40, program=45
    )
    alpha.run(AttachRequested(alpha.call(), attached))
    alpha.run(DetachRequested(alpha.call(), lead, forget=False))
    for late in ("working", "idle"):
        assert alpha.run(ev.AgentSeen(lead, late, observed=True)) == []
    assert alpha.gateway.roster.entities[lead].status == "away"
    alpha.run(AttachRequested(alpha.call(), attached))
    assert alpha.gateway.roster.entities[lead].status == "idle"


def test_removed_agent_keeps_its_display_name_but_does_not_resolve() -> None:
    world, alpha, beta = pair()
    worker = beta.gid("worker")
    beta.run(DetachRequested(beta.call(), worker, forget=True))
    world.settle()
    for host in (alpha, beta):
        assert host.gateway.roster.address(worker, beta.name) == "worker@beta"
        assert not host.gateway.roster.knows(worker)
        assert isinstance(host.gateway.roster.resolve("worker@beta"), UnknownRecipient)


def test_removed_agent_is_shown_by_gid_while_its_name_is_reused() -> None:
    _, _, beta = pair()
    roster, worker = beta.gateway.roster, beta.gid("worker")
    roster.drop(worker)
    roster.put(msgspec.structs.replace(agent("worker", "beta"), gid=Gid("f" * 32)))
    assert roster.address(worker, beta.name) == f"{worker[:8]}@beta"
    assert roster.address(Gid("f" * 32), beta.name) == "worker@beta"


def test_names_of_removed_agents_are_bounded() -> None:
    _, _, beta = pair()
    roster, worker = beta.gateway.roster, beta.gid("worker")
    roster.drop(worker)
    for number in range(MAX_REMOVED_NAMES):
        roster.drop(roster.put(msgspec.structs.replace(agent("x", "beta"), gid=Gid(f"gone{number}"))).gid)
    assert roster.address(worker, beta.name) == f"{worker[:8]}@beta"
    assert roster.address(Gid(f"gone{MAX_REMOVED_NAMES - 1}"), beta.name) == "x@beta"


def test_address_resolves_to_the_current_holder_of_the_name() -> None:
    _, alpha, beta = pair()
    assert alpha.gateway.roster.resolve("worker").gid == beta.gid("worker")  # type: ignore[union-attr]
    alpha.gateway.roster.put(agent("worker", "alpha"))
    assert alpha.gateway.roster.resolve("worker").gid == alpha.gid("worker")  # type: ignore[union-attr]
    assert alpha.gateway.roster.resolve("worker@beta").gid == beta.gid("worker")  # type: ignore[union-attr]
    alpha.gateway.roster.drop(alpha.gid("worker"))
    assert alpha.gateway.roster.resolve("worker").gid == beta.gid("worker")  # type: ignore[union-attr]
    alpha.gateway.roster.forget(beta.name)
    assert isinstance(alpha.gateway.roster.resolve("worker"), UnknownRecipient)


def test_address_error_text(snapshot: Callable[[str, str], None]) -> None:
    _, alpha, _ = pair()
    alpha.trust(fleet_of(("alpha", "beta", "gamma"), rev=2))
    roster = alpha.gateway.roster
    for name in ("one", "two"):
        roster.put(agent(name, "alpha", role="tester"))
    starting = agent("new", "alpha")
    roster.starting[starting.gid] = starting
    lines = []
    for address in ("worker@", "new", "role:tester", "worker@gamma", "x@y", "wrker", "x", "worker"):
        error = roster.resolve_local(address)
        assert isinstance(error, UnknownRecipient)
        lines += [error.message, f"  hint: {error.hint}"]
        if error.tool_hint:
            lines.append(f"  tool hint: {error.tool_hint}")
    snapshot("address_errors", "\n".join(lines) + "\n")
