"""Advice and warnings follow the software that the broker announces."""

import pytest

from fleettrio.core.model.broker_software import BrokerSoftware
from fleettrio.core.model.topology import inbox_name
from fleettrio.daemon.fleet import inboxes
from fleettrio.errors import USAGE
from fleettrio.testing.waiting import wait_until
from tests.support.broker_model.session import MemoryLink
from tests.support.e2e.calls import call, failing_checks
from tests.support.in_process import InProcessFleet

RABBITMQ, OLD_LAVINMQ = BrokerSoftware("RabbitMQ", "2.8.2"), BrokerSoftware("LavinMQ", "2.8.2")


@pytest.fixture(scope="module", params=[RABBITMQ, OLD_LAVINMQ], ids=lambda software: software.product)
def software(request):
    return request.param


@pytest.fixture(scope="module")
def fleet(software):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(MemoryLink, "software", software)
        patch.setattr(inboxes, "lock_wait_s", lambda _: -1)
        with InProcessFleet("alpha", later=("beta",)) as fleet:
            yield fleet


def programs(outcome):
    return {word for word in outcome.text.split() if word.endswith("mqctl")}


def test_printed_commands_name_the_brokers_control_program(fleet, software):
    alpha, expected = fleet["alpha"], {f"{software.product.lower()}ctl"}
    fleet.add(fleet["beta"])
    assert programs(alpha.ok("broker", "permissions", "beta")) == expected
    assert programs(alpha.ok("broker", "plan", "--policy")) == expected
    assert programs(alpha.ok("host", "remove", "beta", "--yes")) == expected
    assert programs(alpha.ok("broker", "permissions", "beta", "--link")) == {"rabbitmqctl"}
    assert programs(alpha.ok("broker", "plan", "--policy", "--lavinmq")) == {"lavinmqctl"}
    assert alpha.cli("broker", "plan", "--lavinmq").code == USAGE


def test_doctor_only_warns_about_a_broker_that_confirms_before_it_syncs(fleet, software):
    found = [check for check in call(fleet["alpha"], "doctor").checks if check.reason == "confirms-before-sync"]
    assert [(check.ok, check.warning) for check in found] == ([(True, True)] if software is OLD_LAVINMQ else [])


def test_long_lock_is_blamed_on_another_daemon_only_on_rabbitmq(fleet, software):
    alpha, locked = fleet["alpha"], fleet.memory_broker.model.locked
    [human] = alpha.status().fleet.agents
    alpha.stop()
    locked.add(inbox_name("alpha", human.gid))
    alpha.up()
    [check] = wait_until("the lock is overdue", lambda: [c for c in failing_checks(alpha) if "owned" in c.reason])
    assert ("keeps retrying" in check.fix, "stop the other" in check.fix) == (software.is_lavinmq, software is RABBITMQ)
    assert any(check.fix in problem for problem in alpha.status().problems)
    locked.clear()
    wait_until("the inbox is open", lambda: not failing_checks(alpha))
