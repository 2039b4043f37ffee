"""`fleettrio doctor` detects injected faults and suggests a fix for each."""

import errno
import os
import re
from collections.abc import Iterator

import pytest

from fleettrio._accel import IMPLEMENTATION
from fleettrio.daemon.broker.amqp import FAST_PATH_DISABLED
from fleettrio.daemon.broker.library_compat import library_fallback_reason
from fleettrio.identity.private_files import write_private
from fleettrio.testing.broker_node import BrokerNode
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import Host
from fleettrio.testing.ports import held_port
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.calls import failing_checks, wait_ping

IS_COMPILED = IMPLEMENTATION == "compiled"
"""Without the compiled extension, the `extension` check always fails."""


@pytest.fixture
def pair(broker: BrokerNode) -> Iterator[Fleet]:
    with Fleet(broker, "alpha", "beta") as fleet:
        yield fleet


def _failures(host: Host, env: dict[str, str] | None = None) -> dict[str, dict[str, str]]:
    """Run `doctor` and return the failing checks by name."""
    done = host.cli("doctor", "--json", env=env)
    failures = {check["name"]: check for check in done.json()["checks"] if not check["ok"]}
    assert done.code == (3 if failures else 0)
    return failures


def test_healthy_host_passes_and_each_injected_fault_is_detected(pair: Fleet) -> None:
    alpha, beta = pair["alpha"], pair["beta"]
    assert list(_failures(alpha)) == ([] if IS_COMPILED else ["extension"])
    assert alpha.cli("doctor").code == (0 if IS_COMPILED else 3)

    # tmux or the compiled extension is missing.
    assert "apt-get install tmux" in _failures(alpha, {"PATH": "/nonexistent"})["tmux"]["fix"]
    assert "compiler" in _failures(alpha, {"FLEETTRIO_NO_EXTENSIONS": "1"})["extension"]["fix"]

    # Other users can read the host key.
    alpha.paths.key_file.chmod(0o644)
    key = _failures(alpha)["host key"]
    assert "0644" in key["detail"]
    assert f"chmod 600 {alpha.paths.key_file}" in key["fix"]
    alpha.paths.key_file.chmod(0o600)

    # A peer's clock is wrong.
    beta.stop()
    beta.up({"FLEETTRIO_CLOCK_OFFSET_MS": "120000"})
    wait_until("alpha detects the clock offset", lambda: "clock beta" in [each.name for each in failing_checks(alpha)])
    clock = _failures(alpha)["clock beta"]
    assert re.search(r" 1[012]\d s ahead", clock["detail"]), clock  # 120 s minus the heartbeat's transit time
    assert "timedatectl set-ntp true" in clock["fix"]
    beta.stop()
    beta.up()

    # The broker refuses the login.
    alpha.stop()
    write_private(alpha.password_file, b"wrong\n", replace=True)
    alpha.up(broker=("refused-login",))
    assert "password_file" in _failures(alpha)["broker"]["fix"]
    alpha.stop()
    write_private(alpha.password_file, pair.logins["alpha"][1].encode(), replace=True)

    # The broker is not listening. This is detected with and without a daemon.
    with held_port() as closed:
        port = closed.getsockname()[1]
        alpha.configure(pair.uri(port), *pair.logins["alpha"])
        alpha.up(broker=("connecting",))
        with_daemon = _failures(alpha)
        alpha.stop()
        without_daemon = _failures(alpha)
    for failures in (with_daemon, without_daemon):
        assert f"{port}: {os.strerror(errno.ECONNREFUSED)}" in failures["broker port"]["detail"]
        assert "uris" in failures["broker port"]["fix"]
    assert without_daemon["daemon"]["fix"] == "fleettrio up"


@pytest.mark.release
def test_fast_and_standard_paths_are_reported_and_both_carry_messages(pair: Fleet) -> None:
    alpha, beta = pair["alpha"], pair["beta"]
    for settings, lane in (
        ({}, "stock" if library_fallback_reason() else "fast"),
        ({"FLEETTRIO_BROKER_FAST_LANE": "no"}, "stock"),
    ):
        beta.stop()
        beta.up(settings)
        assert beta.ok("status", "--json").json()["lane"] == lane
        assert {"fast": "fast path", "stock": "standard path"}[lane] in beta.ok("status").text
        (check,) = (each for each in beta.cli("doctor", "--json").json()["checks"] if each["name"] == "lane")
        assert check["ok"]
        assert check["detail"].startswith(lane)
        assert f'"lane": "{lane}"' in beta.log
        wait_ping(alpha, "beta")
    assert check["detail"] == f"stock: {FAST_PATH_DISABLED}"
