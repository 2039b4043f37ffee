"""Harness settings written by the released `setup` are recognised by the current `doctor`, `setup` and `uninstall`."""

import pytest

from fleettrio.testing.fleet import Fleet
from tests.compat.releases import RELEASES, sampled


@pytest.mark.parametrize(
    ("released", "is_set_up_again"),
    [pytest.param("0.1", False, marks=pytest.mark.release), *sampled(RELEASES, True)],
    indirect=["released"],
)
def test_released_setup_is_recognised(released, wheel, tmp_path, is_set_up_again):
    with Fleet(None, "alpha", env={"PYTHONPATH": str(released), "HOME": str(tmp_path)}) as fleet:
        alpha = fleet["alpha"]
        for harness in ("claude", "codex", "opencode"):
            alpha.ok("setup", harness, "--yes")
        approved = (tmp_path / ".codex/hooks.json").read_bytes()
        alpha.env["PYTHONPATH"] = str(wheel)

        def healthy():
            return {check["name"] for check in alpha.cli("doctor", "--json").json()["checks"] if check["ok"]}

        assert "codex" in healthy()  # the others may have an outdated skill or plugin
        if is_set_up_again:
            alpha.ok("doctor", "--fix", "setup")
            assert {"claude", "codex", "opencode"} <= healthy()
            assert (tmp_path / ".codex/hooks.json").read_bytes() == approved
        alpha.ok("uninstall", "--yes")
        assert list(tmp_path.iterdir()) == []
