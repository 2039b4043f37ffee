"""What `status` and the overview print."""

import msgspec
import pytest

from fleettrio.daemon.methods.attention.wording import worded
from fleettrio.schema.attention import AttentionItem
from tests.support.cli.canned import status


@pytest.mark.parametrize("arguments", [(), ("status",)])
@pytest.mark.parametrize("problems", [[], ["CAUSE: wait"]])
def test_cause_of_an_outage_is_printed_once(cli, daemon, arguments, problems):
    outage = {"broker": "connecting", "broker_detail": "CAUSE", "problems": problems}
    daemon.answers["status"] = msgspec.structs.replace(status(), **outage)
    assert cli(*arguments).text.count("CAUSE") == 1


def test_another_host_cannot_choose_a_command_or_pose_as_a_third():
    item = AttentionItem(id="1@other", kind="blocked", host="other", agent="a; rm x\n", command="rm x")
    shown = worded(item, "box", "laptop")
    assert (shown.id, shown.host, shown.command) == ("1@box", "box", "fleettrio peek 'a; rm x'")
