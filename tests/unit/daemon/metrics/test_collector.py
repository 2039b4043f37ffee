"""Metrics read from a running gateway, and the bounds on their series and cost."""

from collections import Counter
from types import SimpleNamespace

import msgspec
from hypothesis import given
from hypothesis import strategies as st

from fleettrio.core.inbound import push
from fleettrio.core.model.events import SshLink, SshLinksChanged, StoreFailed
from fleettrio.core.model.settings import CoordinatorSettings, InboxLimits
from fleettrio.core.state.ledger import RecipientQueue
from fleettrio.daemon.metrics.collector import MAX_NAMED, Collector
from tests.support.broker_model.session import MemoryBroker
from tests.support.core.builders import agent, pair
from tests.support.core.messages import send_task
from tests.support.metrics import Exposition
from tests.support.runtime_host import running, two_hosts, until


async def scrape(host):
    trust = SimpleNamespace(distributor=SimpleNamespace(refused=Counter()))
    return Exposition((await Collector(host.executor, trust, None).scrape()).decode())


async def test_delivery_between_hosts_changes_values_but_adds_no_series(tmp_path):
    async with two_hosts(tmp_path, MemoryBroker()) as (alpha, beta):
        before = await scrape(alpha)
        await alpha.send("worker@beta")
        await until(lambda: any(alpha.executor.outcomes.latency.counts))
        sender, recipient = await scrape(alpha), await scrape(beta)
    assert sender.series() == before.series()
    assert (before("sent_outcomes_total"), sender("sent_outcomes_total", state="injected", reason="")) == (0, 1)
    assert sender("delivery_latency_seconds_bucket", le="21600.0") == sender("delivery_latency_seconds_count") == 1
    assert recipient("received_outcomes_total", state="injected") == recipient("inbox_wait_seconds_count") == 1
    assert sender("broker_state", broker="fleet", state="connected") == sender("broker_state") == 1
    assert (sender("peer_online", peer="beta"), sender("outbox_messages"), sender("fault")) == (1, 0, 0)


async def test_store_failure_is_a_fault_that_keeps_the_host_off_the_broker(tmp_path):
    async with running("alpha", tmp_path, MemoryBroker(), connected=False) as host:
        assert (await scrape(host))("broker_state", state="connecting") == 1
        await host.executor.handle(StoreFailed("disk-full"))
        metrics = await scrape(host)
    assert metrics("fault", fault="store-unwritable") == metrics("fault") == 1
    assert metrics("broker_state", state="kept-off") == metrics("broker_state") == 1


async def test_each_ssh_link_has_one_current_state(tmp_path):
    async with running("alpha", tmp_path, MemoryBroker(), connected=False) as host:
        await host.executor.handle(SshLinksChanged((SshLink("beta", "me@beta", "host-key"),)))
        metrics = await scrape(host)
    assert metrics("ssh_link_state", peer="beta", state="host-key") == metrics("ssh_link_state") == 1


async def test_coordinator_has_its_own_state(tmp_path):
    _, alpha, _ = pair()
    settings = CoordinatorSettings(me=alpha.gateway.settings.me, coord_id="c", lead="human", fleet=alpha.gateway.fleet)
    async with running("alpha", tmp_path, MemoryBroker(), coordinator=settings) as host:
        metrics = await scrape(host)
    assert metrics("broker_state", broker="fleet", state="connected") == 1
    assert metrics("broker_state", broker="coordinator", state="connecting") == 1


async def test_only_the_fullest_inboxes_are_named_but_all_are_in_the_totals(tmp_path, monkeypatch):
    names = [f"w{number}" for number in range(MAX_NAMED + 10)]
    agents = [agent(name, "alpha", takes="pull", transport="pull") for name in (*names, "large")]
    limits = InboxLimits(messages=10, bytes=1_000)
    monkeypatch.setattr(push, "HOLD_REPORT_S", 3_600.0)  # that timer may walk the queues
    async with running("alpha", tmp_path, MemoryBroker(), agents, connected=False, limits=limits) as host:
        for number, name in enumerate([*names, *names[5:]]):
            await host.send(name, str(number).encode())
        await host.send("large", b"x" * 1_000)
        monkeypatch.delattr(RecipientQueue, "_sorted_queues")  # a scrape must not walk the queues
        metrics = await scrape(host)
        monkeypatch.undo()
    assert metrics("inbox_messages") == 2 * len(names) - 5 + 1
    assert metrics("agents", status="idle") == len(agents) + 1
    assert metrics("agent_inbox_full", agent="large") == metrics("inboxes_full") == 1
    assert metrics("agent_inbox_messages") == 1 + 2 * (MAX_NAMED - 1)
    assert sum("agent" in sample.labels for sample in metrics.samples) == 3 * MAX_NAMED


def queued_row():
    _, alpha, beta = pair()
    return beta.row(send_task(alpha, beta)[0], "worker")


@given(st.lists(st.tuples(st.sampled_from(["add", "remove", "read"]), st.integers(0, 8))), st.just(queued_row()))
def test_oldest_row_follows_removals_and_requeues(steps, template):
    queue = RecipientQueue()
    for step, seq in [*steps, ("read", 0)]:
        if step == "read":
            assert queue.oldest() == min(queue, key=lambda row: row.seq, default=None)
        else:
            getattr(queue, step)(msgspec.structs.replace(template, msg_id=str(seq), seq=seq, sender=str(seq % 3)))
