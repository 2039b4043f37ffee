"""The hook's benchmark and count run the installed command line, and fail if the daemon gets no event."""

import pytest

from fleettrio.bench.installed_hook import HOOK, EventLost, InstalledHook
from fleettrio.testing.costs import cost_of
from fleettrio.testing.fleet import Fleet


def test_only_a_hook_that_reaches_the_daemon_is_measured(tmp_path):
    with Fleet(None, "alpha", more="") as fleet:
        hook = InstalledHook(fleet["alpha"], tmp_path)
        for _ in range(3):
            assert hook.report(lambda env, event: cost_of(HOOK, env, event)).cpu > 0
        (tmp_path / ".local/state/fleettrio/launchers/claude/fleettrio-hook").write_text("#!/bin/sh\ncat\n")
        with pytest.raises(EventLost):
            hook.report(lambda env, event: cost_of(HOOK, env, event))
