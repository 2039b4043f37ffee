"""`status`, `doctor`, `list` and `ping` report the cause of each problem and a fix."""

import contextlib
import tempfile
from collections.abc import AsyncIterator
from pathlib import Path

import msgspec
import pytest
import trio

from fleettrio import schema
from fleettrio._util.versions import FLOOR
from fleettrio.config.settings import Config, load_config
from fleettrio.core.model import events as ev
from fleettrio.core.model.requests import DetachRequested
from fleettrio.core.model.settings import InboxLimits
from fleettrio.daemon.broker.port import ConsumerLocked
from fleettrio.daemon.doctor.ssh import BRIEF_S
from fleettrio.daemon.fleet.close_cause import session_closed
from fleettrio.daemon.fleet.trust import TrustReloader
from fleettrio.daemon.methods.admin.status import StatusMethods
from fleettrio.daemon.notify import Notifier
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.socket.auth.callers import Caller
from fleettrio.daemon.socket.jsonrpc import CallError
from fleettrio.daemon.socket.service import Connection
from fleettrio.daemon.store.store import open_store
from fleettrio.daemon.views.messages import inbox_view, sent_view
from fleettrio.daemon.views.reasons import REVOKED
from fleettrio.errors import NO_BROKER, ConfigError
from fleettrio.identity.host import load_identity
from fleettrio.ids import Now, WallMs
from fleettrio.schema.links import LinkView
from fleettrio.transports.base import AgentState
from fleettrio.wire.fleet import Fleet, FleetHost
from tests.support.core.builders import Clock, Host, fleet_of, pair
from tests.support.core.messages import send_task
from tests.support.core.ssh import LINK_DOWN, linked, set_link

ANYBODY = Caller()
QUEUE_IN_USE = "consumer of control.beta: ACCESS_REFUSED - queue 'control.beta' in vhost '/' in exclusive use"


class _Clock:
    """Adapts the simulated clock for the executor."""

    def __init__(self, world: Clock) -> None:
        self._world = world

    def now(self) -> Now:
        return self._world.now


class _Links:
    """Shows the links that the core was told of, as `SshLinks` does."""

    def __init__(self, host: Host) -> None:
        self._host, self.problem, self.is_outdated = host, None, False

    def views(self) -> list[LinkView]:
        return [
            LinkView(*msgspec.structs.astuple(one), self.is_outdated) for one in self._host.gateway.ssh.links.values()
        ]


class StatusApi:
    """Calls the status methods of one simulated host."""

    def __init__(self, host: Host, config: Config, executor: Executor) -> None:
        identity = load_identity(config.paths, config)
        self.host, self.agent_states = host, executor.agent_states
        self.trust = TrustReloader(config, identity, host.verifier, executor)
        notifier = Notifier(config.notify, executor, {})
        self.links = _Links(host)
        self._methods = StatusMethods(
            executor, config, WallMs(host.clock.wall), self.trust, lambda: None, notifier, {}, None, self.links
        )
        self._connection = Connection(pid=1, uid=0)

    async def status(self) -> schema.Status:
        return await self._methods.status(schema.Empty(), ANYBODY, self._connection)

    async def host_view(self, name: str) -> schema.HostView:
        return next(host for host in (await self.status()).fleet.hosts if host.host == name)

    async def doctor(self) -> dict[str, schema.Check]:
        """Return the failing checks by name."""
        report = await self._methods.doctor(schema.Empty(), ANYBODY, self._connection)
        return {check.name: check for check in report.checks if not check.ok}

    async def connection_checks(self) -> dict[str, str]:
        """Return the verdict on each check of the broker or an ssh link that has a reason."""
        report = await self._methods.doctor(schema.Empty(), ANYBODY, self._connection)
        found = (check for check in report.checks if check.reason and check.name.startswith(("ssh", "broker")))
        return {check.reason: "problem" if not check.ok else "warning" if check.warning else "ok" for check in found}

    async def refused_ping(self, target: str) -> CallError:
        with pytest.raises(CallError) as refused:
            await self._methods.ping(schema.Ping(target), ANYBODY, self._connection)
        return refused.value


@contextlib.asynccontextmanager
async def status_api(host: Host, home: Path, env: dict[str, str] | None = None) -> AsyncIterator[StatusApi]:
    config = load_config({"FLEETTRIO_HOME": str(home)} if env is None else env)
    async with open_store(config.paths.store) as store:
        watches, watched = trio.open_memory_channel[object](16)
        with watches, watched:
            executor = Executor(host.gateway, store, _Clock(host.clock), watches, watches)
            yield StatusApi(host, config, executor)


def _revoking(*names: str, of: tuple[str, ...] = ("alpha", "beta")) -> Fleet:
    return fleet_of(of, revoked=names, rev=2)


# --- ssh links


@pytest.mark.parametrize("opener", ["alpha", "beta"])
@pytest.mark.parametrize(
    ("state", "down_s", "verdict"),
    [
        ("needs-login", 0, "problem"),
        ("host-key", 0, "problem"),
        ("broken", 0, "problem"),
        ("retrying", BRIEF_S, "warning"),
        ("retrying", BRIEF_S + 1, "problem"),
        ("off", BRIEF_S + 1, "ok"),
    ],
)
async def test_opener_of_a_link_has_one_check_for_its_outage(tmp_path, opener, state, down_s, verdict) -> None:
    world, alpha, beta = linked(opener)
    host, other = (alpha, "beta") if opener == "alpha" else (beta, "alpha")
    set_link(host, state)
    beta.run(LINK_DOWN)
    world.clock.advance(down_s)
    set_link(host, state, "another detail")
    async with status_api(host, tmp_path) as api:
        assert await api.connection_checks() == {f"ssh-{state}": verdict}
        status, view, refused = await api.status(), await api.host_view(other), await api.refused_ping(other)
    assert (f"me@{other}" in status.next_step) == (verdict == "problem")
    assert (view.link, refused.exit_code, refused.hint) == (state, NO_BROKER, view.link_fix)


@pytest.mark.parametrize(
    ("opener", "expected"), [("alpha", {"ssh-down": "problem"}), ("beta", {"ssh-elsewhere": "warning"})]
)
async def test_other_end_of_a_link_says_which_host_opens_it(tmp_path, opener, expected) -> None:
    world, alpha, beta = linked(opener)
    beta.run(LINK_DOWN)
    world.clock.advance(3_600)
    async with status_api(beta if opener == "alpha" else alpha, tmp_path) as api:
        assert await api.connection_checks() == expected
        view = await api.host_view(opener)
    assert (view.link, opener in view.link_problem, opener in view.link_fix) == ("", True, True)


async def test_outdated_host_and_unreadable_links_are_reported(tmp_path) -> None:
    _, alpha, _ = linked()
    async with status_api(alpha, tmp_path) as api:
        assert await api.connection_checks() == {}
        api.links.is_outdated = True
        assert "fleettrio connect me@beta" in (await api.status()).next_step
        api.links.problem = ConfigError(["damaged"])
        assert await api.connection_checks() == {"ssh-outdated": "warning", "ssh-unreadable": "problem"}


# --- encryption


@pytest.mark.parametrize(("version", "fixes"), [("0.5.0", ["update fleettrio on beta"]), (FLOOR, [])])
async def test_peer_below_the_floor_is_a_problem(tmp_path, version, fixes) -> None:
    _, alpha, _ = pair()
    peers = alpha.gateway.roster.peers
    peers["beta"] = msgspec.structs.replace(peers["beta"], version=version)
    async with status_api(alpha, tmp_path) as api:
        assert [check.fix for check in (await api.doctor()).values() if check.reason == "host-outdated"] == fixes
        assert [(await api.host_view(name)).encryption for name in ("alpha", "beta")] == ["", "encrypted"]


# --- revocation


async def test_revoked_host_is_advised_to_rejoin_under_a_new_id(tmp_path: Path) -> None:
    _, _, beta = pair()
    beta.trust(_revoking("beta"))
    async with status_api(beta, tmp_path) as api:
        found = await api.doctor()
        assert found["own key"].detail == REVOKED
        status = await api.status()
        assert status.problems == [REVOKED]
        assert status.next_step == REVOKED
        assert not any("host import" in line for line in (*status.problems, status.next_step))
        assert (await api.host_view("beta")).status == "revoked"
        assert (await api.refused_ping("alpha")).hint == REVOKED


async def test_revocation_reported_by_a_peer_gets_the_same_advice(tmp_path: Path) -> None:
    _, alpha, beta = pair()
    beta.gateway.roster.note_refusal(alpha.name, by_them="revoked")
    async with status_api(beta, tmp_path) as api:
        found = await api.doctor()
        assert list(found) == ["own key"]
        assert found["own key"].detail.startswith(REVOKED)
        assert "alpha" in found["own key"].detail


async def test_message_refused_for_a_revoked_key_advises_a_new_host_id() -> None:
    _, alpha, beta = pair()
    beta.trust(_revoking("alpha"))
    msg_id, _ = send_task(alpha, beta)
    (receipt,) = beta.pop_publishes()
    alpha.receive(beta.signed(receipt))
    sentence = sent_view(alpha.sent(msg_id), alpha.gateway, WallMs(alpha.clock.wall)).sentence
    assert REVOKED.lower() in sentence.lower()
    assert "host add" not in sentence


async def test_revoked_peer_is_not_reported_as_a_problem(tmp_path: Path) -> None:
    _, alpha, beta = pair()
    beta.trust(_revoking("alpha"))
    send_task(alpha, beta)
    assert beta.gateway.roster.peers[alpha.name].we_refuse == "revoked"
    async with status_api(beta, tmp_path) as api:
        assert await api.doctor() == {}
        assert (await api.status()).problems == []
        assert (await api.host_view("alpha")).status == "revoked"


# --- ping


async def test_ping_to_a_revoked_host_fails_immediately(tmp_path: Path) -> None:
    _, _, beta = pair()
    beta.trust(_revoking("alpha"))
    async with status_api(beta, tmp_path) as api:
        refused = await api.refused_ping("alpha")
        assert (refused.exit_code, refused.reason) == (3, "revoked")
        assert "alpha" in str(refused)


async def test_ping_with_an_unreachable_broker_points_to_the_configuration(tmp_path: Path) -> None:
    _, _, beta = pair()
    beta.run(ev.SessionClosed(1, "127.0.0.1:5672: connection refused, no broker listens there"))
    async with status_api(beta, tmp_path) as api:
        refused = await api.refused_ping("alpha")
        assert (refused.exit_code, refused.reason) == (8, "broker-unreachable")
        assert "[broker] uris" in refused.hint


async def test_ping_from_a_standalone_host_suggests_configuring_a_broker(tmp_path: Path) -> None:
    solo = Host("beta", Clock(), fleet_of(("alpha", "beta")), standalone=True)
    async with status_api(solo, tmp_path) as api:
        refused = await api.refused_ping("alpha")
        assert refused.exit_code == 8
        assert "fleettrio init --broker URI" in refused.hint


# --- broker connection


async def test_locked_control_queue_is_first_blamed_on_an_earlier_connection(tmp_path: Path) -> None:
    _, _, beta = pair()
    beta.run(session_closed(1, ConsumerLocked(QUEUE_IN_USE, in_use=True), QUEUE_IN_USE))
    async with status_api(beta, tmp_path) as api:
        assert (await api.doctor())["broker"].reason == "lock-pending"


async def test_other_broker_errors_are_not_diagnosed_as_a_second_daemon(tmp_path: Path) -> None:
    _, _, beta = pair()
    for detail in (
        "login.example: connection refused",
        "access to queue 'control.beta' in vhost '/' refused for user 'x'",
    ):
        beta.run(session_closed(1, ConsumerLocked(detail), detail))
        async with status_api(beta, tmp_path / str(len(detail))) as api:
            assert "[broker] uris" in (await api.doctor())["broker"].fix


# --- agents


async def test_delivery_path_starts_with_hook_once_a_hook_has_run(tmp_path: Path) -> None:
    _, _, beta = pair()
    async with status_api(beta, tmp_path) as api:

        async def path() -> str:
            return next(one.path for one in (await api.status()).fleet.agents if one.name == "worker")

        assert await path() == "tmux"
        api.agent_states.record_hook(beta.gid("worker"), AgentState.IDLE, beta.clock.now.wall)
        assert await path() == "hook, tmux"
        api.agent_states.forget(beta.gid("worker"))
        assert await path() == "tmux"
        api.agent_states.record_waiting_hook(beta.gid("worker"))
        assert await path() == "hook, tmux"


async def test_away_agent_with_queued_messages_is_reported(tmp_path: Path) -> None:
    _, alpha, beta = pair()
    beta.run(DetachRequested(beta.call(), beta.gid("worker"), forget=False))
    async with status_api(beta, tmp_path) as api:
        assert await api.doctor() == {}, "no messages are queued yet"
        send_task(alpha, beta)
        status = await api.status()
        check = (await api.doctor())["agent worker"]
        assert all(part in check.detail for part in ("worker", "away", " 1 "))
        assert "fleettrio attach --name worker" in check.fix
        assert status.problems == [f"{check.detail}: {check.fix}"]
        assert status.next_step == check.fix


async def test_agent_stuck_for_a_minute_is_reported_with_the_reason(tmp_path: Path) -> None:
    _, alpha, beta = pair()
    msg_id, _ = send_task(alpha, beta)
    send_task(alpha, beta)
    async with status_api(beta, tmp_path) as api:
        for _ in range(2):
            beta.run(ev.AgentNotReady(beta.gid("worker"), msg_id, "a draft is in its composer", "idle"))
            assert await api.doctor() == {}
            beta.clock.advance(50)
        check = (await api.doctor())["agent worker"]
        assert all(part in check.detail for part in ("worker", "100 s", "a draft is in its composer", " 2 "))
        assert "%1" in check.fix


async def test_new_message_does_not_inherit_the_delay_of_an_expired_one(tmp_path: Path) -> None:
    _, alpha, beta = pair()
    msg_id, _ = send_task(alpha, beta, expires_in_ms=30_000)
    beta.run(ev.AgentNotReady(beta.gid("worker"), msg_id, "a draft", "idle"))
    beta.clock.advance(90)
    beta.expire()
    send_task(alpha, beta)
    async with status_api(beta, tmp_path) as api:
        assert await api.doctor() == {}


async def test_full_inbox_is_reported(tmp_path: Path) -> None:
    _, alpha, beta = pair(limits=InboxLimits(messages=2))
    for _ in range(2):
        send_task(beta, alpha, "lead@alpha")
    async with status_api(alpha, tmp_path) as api:
        check = (await api.doctor())["agent lead"]
        assert all(part in check.detail for part in ("lead", " 2 "))
        assert "fleettrio inbox --take" in check.fix


# --- hosts and homes


async def test_trusted_host_that_was_never_seen_has_its_own_status(tmp_path: Path) -> None:
    _, _, beta = pair()
    beta.trust(fleet_of(("alpha", "beta", "gamma"), rev=2))
    async with status_api(beta, tmp_path) as api:
        gamma = await api.host_view("gamma")
        assert (gamma.status, gamma.heard_at, gamma.trusted) == ("never-heard", 0, True)
        assert (await api.host_view("alpha")).heard_at > 0


async def test_host_missing_from_its_own_fleet_file_is_untrusted(tmp_path: Path) -> None:
    _, _, beta = pair()
    async with status_api(beta, tmp_path) as api:
        assert (await api.host_view("beta")).trusted
        api.trust.problem = "host 'beta' is not in the fleet file"
        assert not (await api.host_view("beta")).trusted


async def test_revoking_an_old_key_does_not_revoke_its_successor(tmp_path: Path) -> None:
    _, alpha, beta = pair()
    fleet = _revoking("alpha")
    first = fleet.hosts[alpha.name]
    second = FleetHost(first.host, (*first.keys, type(first.keys[0])(first.host, 2, b"2" * 32)), first.grants)
    beta.trust(Fleet(fleet.fleet_id, 3, fleet.not_after, {**fleet.hosts, first.host: second}, fleet.revoked, bytes(32)))
    async with status_api(beta, tmp_path) as api:
        assert (await api.host_view("alpha")).status == "up"


async def test_home_is_taken_from_fleettrio_home(tmp_path: Path) -> None:
    _, _, beta = pair()
    async with status_api(beta, tmp_path / "home") as api:
        assert (await api.status()).home == str(tmp_path / "home")


async def test_home_defaults_to_the_state_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    _, _, beta = pair()
    with tempfile.TemporaryDirectory() as short:  # tmp_path is too long for a socket path
        for name in ("CONFIG", "STATE"):
            monkeypatch.setenv(f"XDG_{name}_HOME", f"{short}/{name.lower()}")
        async with status_api(beta, tmp_path, env={}) as api:
            status = await api.status()
            assert status.home == str(load_config({}).paths.state_dir)
            assert Path(status.home).is_relative_to(short)


# --- both sides of one message


async def test_views_of_a_local_message_differ_by_direction() -> None:
    _, _, beta = pair()
    msg_id = beta.send("worker", sender="human")
    sent = sent_view(beta.sent(msg_id), beta.gateway, WallMs(beta.clock.wall))
    received = inbox_view(beta.row(msg_id, "worker"), beta.gateway, WallMs(beta.clock.wall))
    assert (sent.msg_id, sent.gid) == (received.msg_id, received.gid)
    assert (sent.direction, received.direction) == ("out", "in")
