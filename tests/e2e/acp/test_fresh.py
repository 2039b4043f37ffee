"""Tasks that start a new conversation, and the setting that makes every task do so."""

import pytest

from fleettrio._util.observe import FAILPOINT_EXIT
from fleettrio.errors import FAILED, USAGE


@pytest.mark.release
def test_the_setting_outlasts_a_crash_after_clearing_and_a_new_start(make, host):
    agent = make("resume").started("--fresh")
    assert agent.task("say one")() == (0, "one")
    host.ok("pause", agent.name)
    task = agent.task("history")
    host.stop()
    host.up({"FLEETTRIO_FAILPOINT": "R3-conversation-cleared"})
    host.cli("resume", agent.name)
    assert host.wait_end() == FAILPOINT_EXIT
    host.up()
    assert task() == (0, "history")
    assert agent.started("--take").task("history")() == (0, "history")
    assert agent.started("--take", "--no-fresh").task("history")() == (0, "history,history")


@pytest.mark.release_variants
@pytest.mark.parametrize("options", [(), ("--stream", "--command", "sh -c 'cat; claude -p --continue'")])
def test_an_agent_without_new_conversations_refuses_the_setting_and_the_option(host, options):
    assert host.cli("attach", "--name", "plain", "--fresh", *options).code == USAGE
    host.ok("attach", "--name", "plain", *options)
    assert host.cli("send", "plain", "task", "--fresh").code == FAILED
    host.ok("detach", "plain", "--forget")
