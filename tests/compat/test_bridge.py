"""The bridge's keys, settings, spool, exported files and rendezvous store of release 0.2.0 work after an upgrade."""

import shutil

import pytest

from fleettrio.errors import FAILED
from fleettrio.testing.bridge import bridge_command, carry_files, connect, couriers, root_of
from fleettrio.testing.rendezvous import BRIDGE, RendezvousProcess
from fleettrio.testing.waiting import wait_until
from tests.compat.releases import ReleasedFleet, restart_with
from tests.support.bridge import pair
from tests.support.e2e.calls import send, take_texts, view, wait_state
from tests.support.rendezvous import SMALL_STORE, rendezvous_with


def test_parcels_at_every_stage_survive_an_upgrade_and_reach_a_released_peer(release_0_2, current, tmp_path):
    def spool(host, to, text):
        msg_id = send(host, to, text).msg_id
        wait_until("it is spooled", lambda: view(host, msg_id).bridge)
        return msg_id

    installed = tmp_path / "installed"
    installed.symlink_to(release_0_2)
    with (
        ReleasedFleet(None, "alpha", "beta", env={"PYTHONPATH": str(release_0_2)}) as fleet,
        RendezvousProcess(tmp_path / "rendezvous", program=["env", f"PYTHONPATH={installed}", *BRIDGE]) as rendezvous,
    ):
        alpha, beta = fleet["alpha"], fleet["beta"]
        connect(alpha, beta)
        for host in (alpha, beta):
            restart_with(host, release_0_2)
        carry_files(beta, alpha)
        carry_files(alpha, beta)
        wait_until("each knows the other", lambda: alpha.agent("human@beta") and beta.agent("human@alpha"))
        sent = {"exported": spool(alpha, "human@beta", "exported")}
        bridge_command(alpha, "export", "beta", "--out", str(tmp_path / "stick"))
        sent["pushed"] = spool(alpha, "human@beta", "pushed")
        for host in (alpha, beta):
            bridge_command(host, "init", "--rendezvous", rendezvous.url, "--ca-file", str(rendezvous.ca_file))
        bridge_command(alpha, "push")
        spooled = spool(beta, "human@alpha", "spooled")

        rendezvous.kill()
        installed.unlink()
        installed.symlink_to(current)
        rendezvous.start()
        restart_with(beta, current)

        shutil.copytree(tmp_path / "stick", root_of(beta).drop, dirs_exist_ok=True)
        bridge_command(beta, "apply-file")
        bridge_command(beta, "poll")
        assert take_texts(beta, None, 2) == sent
        with couriers(rendezvous, alpha, beta):
            assert take_texts(alpha, None) == {"spooled": spooled}
            beta.ok("reply", sent["pushed"], "done")
            wait_state(alpha, sent["pushed"], "answered")
            wait_state(beta, spooled, "drained")
        assert (alpha.status().refused, beta.status().refused) == ({}, {})


@pytest.mark.release
def test_released_courier_keeps_what_the_quota_refuses(release_0_2, tmp_path):
    def released(host, command):
        process = host.start(command, env={"PYTHONPATH": str(release_0_2)})
        process.communicate(timeout=120)
        return process.returncode

    with RendezvousProcess(tmp_path / "rendezvous", program=rendezvous_with(SMALL_STORE)) as rendezvous:
        near, far = pair(tmp_path, "--rendezvous", rendezvous.url, "--ca-file", rendezvous.ca_file)
        bodies = [b"%d" % number * 180_000 + b"\n" for number in range(5)]
        for body in bodies:
            near.spool(body)
        assert [released(near, "push"), released(far, "poll")] == [FAILED, 0]
        assert (far.bodies(), "quota" in rendezvous.log.read_text()) == (bodies[:3], True)
        assert [released(near, "push"), released(far, "poll")] == [0, 0]
        assert far.bodies() == bodies


@pytest.mark.release
def test_courier_works_with_a_released_rendezvous_which_cannot_purge(release_0_2, tmp_path):
    with RendezvousProcess(
        tmp_path / "rendezvous", program=["env", f"PYTHONPATH={release_0_2}", *BRIDGE]
    ) as rendezvous:
        near, far = pair(tmp_path, "--rendezvous", rendezvous.url, "--ca-file", rendezvous.ca_file)
        for _ in range(3):
            near.spool()
        near.json("push")
        assert near("purge", "far/claude", "--yes").code == FAILED
        far.json("poll")
        assert far.bodies() == [b"hello\n"] * 3
