"""Deferred notifications, and those for the items of managed hosts."""

import pytest

from fleettrio.config.settings import NotifySection
from fleettrio.core.model import events as ev
from fleettrio.core.notify.attention import MAX_AT_ONCE, AttentionListed, Listed
from tests.support.core.builders import pair


@pytest.fixture
def beta():
    _, _, beta = pair(notify_on=[what for what in NotifySection().on if what != "host"])
    return beta


def item(host="alpha", kind="blocked", name="worker", number=0, since=1):
    agent = f"{name}@{host}"
    fields = {"kind": kind, "host": host, "agent": agent, "reason": "", "cause": f"{kind} {agent}", "text": agent}
    return Listed(id=f"{name}{number}@{host}", since=since, **fields)


def notified(host, *items, after_s=0):
    host.wait(after_s)
    host.notified.clear()
    host.run(AttentionListed(items, frozenset({"alpha"}), host.clock.now.mono))
    return [notification.what for notification in host.notified]


def block_twice(host):
    for status in ("blocked", "working", "blocked"):
        host.run(ev.AgentSeen(host.gid("worker"), status, observed=True))
    assert len(host.notified) == 1


def test_suppressed_notification_is_sent_once_after_the_interval(beta):
    block_twice(beta)
    assert notified(beta, item("beta"), after_s=599) == []
    assert notified(beta, item("beta"), after_s=1) == ["blocked"]
    assert notified(beta, item("beta"), after_s=600) == []


def test_suppressed_notification_is_dropped_once_it_no_longer_holds(beta):
    block_twice(beta)
    assert notified(beta, item("beta", name="other"), after_s=600) == []
    assert not beta.gateway.components.alerts.limit.deferred


def test_item_of_a_managed_host_is_notified_once_each_time_that_it_begins(beta):
    assert notified(beta, item()) == ["blocked"]
    assert notified(beta, item(since=2), after_s=10) == []
    assert notified(beta, item(since=2), after_s=590) == ["blocked"]
    assert notified(beta, item(kind="unreached"), after_s=600) == []
    assert notified(beta, item(since=2)) == []


def test_many_items_are_combined_by_agent_and_spread_over_several_lists(beta):
    tasks = [item(kind="task", name=f"w{agent}-", number=n) for agent in range(MAX_AT_ONCE + 2) for n in range(3)]
    assert [len(notified(beta, *tasks, after_s=5)) for _ in range(3)] == [MAX_AT_ONCE, 2, 0]
