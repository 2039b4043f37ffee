"""The operator's commands that would signal the daemon's process. `tests/api/admin/test_hints.py` has the others."""

from fleettrio.errors import OPERATOR_COMMANDS
from fleettrio.testing.fleet import Fleet
from tests.support.e2e.calls import attach


def test_down_and_restart_are_refused_to_an_agent():
    with Fleet(None, "solo") as fleet:
        token = attach(fleet["solo"], "lead", role="lead")
        for command in ("down", "restart"):
            assert command in OPERATOR_COMMANDS.split(",")
            refused = fleet["solo"].cli(command, token=token)
            assert (refused.code, "operator" in refused.err) == (3, True), refused
