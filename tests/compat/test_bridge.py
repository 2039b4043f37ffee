"""The bridge's keys, settings, spool, exported files and rendezvous store of a release work after an upgrade."""

import shutil

import pytest

from fleettrio.testing.bridge import bridge_command, carry_files, connect, couriers, root_of
from fleettrio.testing.rendezvous import BRIDGE, RendezvousProcess
from fleettrio.testing.waiting import wait_until
from tests.compat.releases import LATEST, ReleasedFleet, each_of, restart_with
from tests.support.e2e.calls import send, take_texts, view, wait_state


@each_of(pytest.param("0.2", marks=pytest.mark.release), LATEST)
def test_parcels_at_every_stage_survive_an_upgrade(released, current, tmp_path):
    def spool(host, to, text):
        msg_id = send(host, to, text).msg_id
        wait_until("it is spooled", lambda: view(host, msg_id).bridge)
        return msg_id

    installed = tmp_path / "installed"
    installed.symlink_to(released)
    with (
        ReleasedFleet(None, "alpha", "beta", env={"PYTHONPATH": str(released)}) as fleet,
        RendezvousProcess(tmp_path / "rendezvous", program=["env", f"PYTHONPATH={installed}", *BRIDGE]) as rendezvous,
    ):
        alpha, beta = fleet["alpha"], fleet["beta"]
        connect(alpha, beta)
        for host in (alpha, beta):
            restart_with(host, released)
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
        for host in (alpha, beta):
            restart_with(host, current)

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
