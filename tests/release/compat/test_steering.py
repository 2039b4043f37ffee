"""Releases before 0.3.0 accept fleet files and invitations with the steering grants, but cannot be steered."""

from fleettrio.errors import FAILED, USAGE
from fleettrio.identity.host import load_fleet
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.waiting import wait_until
from fleettrio.wire.fleet import DEFAULT_GRANTS, OWN_GRANTS
from tests.compat.releases import ReleasedFleet, before, mixed_fleet, restart_with
from tests.support.e2e.calls import attach, call, send, take_ids, view, wait_ping, wait_state
from tests.support.e2e.fleet_files import host_rows, revision, wait_revision
from tests.support.e2e.machines import invite, machine
from tests.support.e2e.steering import refusal


@before("0.3")
def test_released_host_keeps_working_with_the_grants_and_is_steered_once_updated(broker, released, current):
    with mixed_fleet(broker, released) as fleet:
        alpha, beta = fleet["alpha"], fleet["beta"]
        alpha.ok("host", "grant", "beta", "peek", "interrupt", "approve", "--own")
        fleet.carry(beta)
        wait_revision(alpha, "beta", revision(alpha))
        assert set(host_rows(beta)["beta"]["grants"]) == DEFAULT_GRANTS | {"pause", "stop"}

        token = attach(beta, "reader", seen_from=alpha)
        task = send(alpha, "reader@beta").msg_id
        assert take_ids(beta, token) == [task]
        wait_state(alpha, task, "drained")
        agent = {"agent": "reader@beta"}
        calls = {"peek": agent, "interrupt": agent, "deny": {**agent, "request": "1"}}
        for method, params in {**calls, "cancel": {"id": task, "interrupt": True}}.items():
            error = refusal(alpha, method, **params)
            assert (error.reason, "update" in error.hint, "beta" in error.hint) == ("unknown-kind", True, True)

        beta.ok("pause", "alpha")  # alpha's heartbeats now list a pause
        held = send(alpha, "human@alpha").msg_id
        assert view(alpha, held).reason == "paused"
        attach(alpha, "later", seen_from=beta)
        beta.ok("resume", "alpha")
        assert beta.status().refused == {}

        restart_with(beta, current)
        wait_until("alpha knows", lambda: call(alpha, "ping", target="beta").version == alpha.status().version)
        fleet.wait_heard()
        assert call(alpha, "peek", **agent).may == ["interrupt", "approve", "stop"]


@before("0.3")
def test_downgraded_owner_signs_a_revision_without_the_grants(broker, released, current):
    with ReleasedFleet(broker, "alpha", "beta", later=("gamma",), env={"PYTHONPATH": str(current)}) as fleet:
        alpha, beta = fleet["alpha"], fleet["beta"]
        alpha.ok("host", "grant", "beta", "--own")
        fleet.carry(beta)
        assert load_fleet(beta.paths).may_steer("alpha", "beta", "peek")
        alpha.stop()
        alpha.env["PYTHONPATH"] = str(released)
        fleet.add(fleet["gamma"])
        fleet.carry(beta)
        signed = load_fleet(beta.paths)
        assert (signed.trusts("gamma"), signed.conflicts) == (True, ())
        assert signed.grants("beta") == DEFAULT_GRANTS | {"pause", "stop"}


def test_release_joins_as_own_machine_but_its_daemon_cannot_invite_one(broker, release_0_2, current):
    with (
        ReleasedFleet(broker, "alpha", later=("old",), env={"PYTHONPATH": str(release_0_2)}) as fleet,
        machine("old") as old,
    ):
        alpha, uri = fleet["alpha"], fleet.uri().replace("//", "//{}:{}@".format(*fleet.logins["old"]))
        alpha.env["PYTHONPATH"], old.env["PYTHONPATH"] = str(current), str(release_0_2)
        for options in (["--own"], ["--grants", "send,peek"]):
            refused = alpha.cli("invite", "old", "--broker", uri, *options)
            assert (refused.code, refused.text, "fleettrio restart" in refused.err) == (FAILED, "", True)
        restart_with(alpha, current)
        old.ok("join", invite(alpha, "old", "--broker", uri, "--own", "--grants", "send,reply,peek"))
        wait_ping(old, "alpha")
        assert load_fleet(old.paths).grants("old") == {"send", "reply", "peek", "manage:alpha"} | OWN_GRANTS


@before("0.3")
def test_released_daemon_pauses_and_cancels_but_asks_for_a_restart_to_steer(released, current):
    with Fleet(None, "alpha", env={"PYTHONPATH": str(released)}) as fleet:
        host = fleet["alpha"]
        host.env["PYTHONPATH"] = str(current)
        host.ok("attach", "--name", "worker")
        host.ok("pause", "worker")
        task = host.ok("send", "worker", "hello", "--json").json()["messages"][0]["msg_id"]
        for command in (
            *([verb, "worker"] for verb in ("peek", "interrupt", "approve")),
            ["cancel", task, "--interrupt"],
        ):
            refused = host.cli(*command)
            assert (refused.code, "fleettrio restart" in refused.err) == (USAGE, True), refused
        for command in (["status"], ["trace", task], ["cancel", task], ["resume", "worker"]):
            host.ok(*command)
        assert view(host, task).state == "recalled"
