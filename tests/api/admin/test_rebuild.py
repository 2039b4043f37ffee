"""`doctor` names the way back for a host whose backup predates the rotation of its key."""

import shutil

import pytest

from fleettrio.identity.host import load_fleet
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.calls import call
from tests.support.e2e.diagnoses import problems
from tests.support.e2e.restored_owner import assert_exchange
from tests.support.e2e.rotation import progress, wait_progress
from tests.support.in_process import InProcessFleet


def failing(host):
    return {check.reason or check.name for check in call(host, "doctor").checks if not check.ok}


def lose_and_restore(host, file):
    host.stop()
    shutil.rmtree(host.paths.config_dir)
    host.ok("restore", file)
    host.up()


@pytest.mark.release_variants
@pytest.mark.parametrize("retire", [False, True])
@pytest.mark.parametrize("name", ["alpha", "beta"])
def test_doctor_names_a_key_from_before_a_rotation_and_its_advice_works(tmp_path, name, retire):
    older, newer = str(tmp_path / "older.db"), str(tmp_path / "newer.db")
    with InProcessFleet("alpha", "beta") as fleet:
        host = fleet[name]
        host.ok("backup", older)
        progress(host, start=True, retire=retire)
        wait_progress(host, state="idle" if retire else "overlap", generation=2)
        assert not failing(host)
        host.ok("backup", newer)

        lose_and_restore(host, older)
        if retire:  # the other host refuses its heartbeats, and so sends it no fleet file
            reason = "fleet-file-conflict" if name == "alpha" else "fleet-file-outdated"
            wait_until("doctor asks for an import", lambda: reason in failing(host))
            (tmp_path / "fleet.cbor").write_bytes(
                fleet["beta" if name == "alpha" else "alpha"].ok("host", "export").out
            )
            host.ok("host", "import", str(tmp_path / "fleet.cbor"))
        wait_until("doctor reports", lambda: "key-replaced" in failing(host))
        advice = problems(host)["key-replaced"]
        if name == "alpha":  # the owner
            assert "fleettrio host rotate" in advice
            host.ok("host", "rotate")
            wait_until("beta has it", lambda: load_fleet(fleet["beta"].paths).key(name, 2) == "revoked")
        else:
            assert "fleettrio invite beta --replace" in advice
            host.stop()
            host.ok("restore", newer)
            host.up()
        assert_exchange(fleet["alpha"], fleet["beta"])
        wait_until("doctor finds nothing", lambda: not failing(host))
