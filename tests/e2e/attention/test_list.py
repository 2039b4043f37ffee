"""The laptop lists a prompt in a pane on the box, and what needs the operator when the box crashes or hangs."""

from fleettrio.errors import FAILED, UNKNOWN
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.attention import fail_task, items, notified, run_command, wait_item, wait_none
from tests.support.e2e.calls import wait_ping
from tests.support.e2e.steering import address_of, asking_agent, open_request


def complete_list(host):
    """Return the items once every host has responded in time."""
    return wait_until(
        "no host is silent", lambda: (found := items(host)) and all(one.kind != "unreached" for one in found) and found
    )


def test_second_permission_prompt_on_the_box_is_notified_on_the_laptop(laptop, box, room):
    agent = asking_agent(room, box, laptop)
    first = wait_item(laptop, "blocked")
    assert (first.host, first.agent) == ("box", address_of(agent))
    wait_until("the first prompt is notified", lambda: notified(laptop, "blocked"))
    run_command(laptop, first)
    laptop.ok("status", "--dismiss", first.id)
    laptop.ok("approve", first.agent)
    agent.wait_status("working")

    open_request(agent)
    assert wait_item(laptop, "blocked").id == first.id
    for host in (laptop, box):
        wait_until("the second prompt is notified", lambda host=host: len(notified(host, "blocked")) == 2)
    assert laptop.ok("wait", "--agent", first.agent, "--until", "blocked").text == "blocked\n"
    run_command(laptop, first)
    laptop.ok("approve", first.agent)
    wait_none(laptop)
    agent.end()


def test_failed_task_stays_until_it_is_dismissed_also_after_a_restart(fleet, laptop, box):
    task, other = fail_task(box), fail_task(box, "test it")
    listed = complete_list(laptop)
    assert [(each.kind, each.msg_id, each.state) for each in listed] == [
        ("task", one, "ended") for one in (task, other)
    ]
    wait_until("it is notified", lambda: notified(laptop, "failed"))
    assert listed[0].id in laptop.cli(*listed[0].command.split()[1:]).text
    assert laptop.cli("status", "--dismiss", task[-8:]).code == FAILED, "without a host, the id is the laptop's"

    laptop.ok("status", "--dismiss", listed[0].id)
    box.kill()
    box.up()
    assert [each.msg_id for each in complete_list(laptop)] == [other]
    assert laptop.ok("status", "--dismiss", "task", "--json").json()["count"] == 1
    assert items(box) == []


def test_silent_or_offline_host_is_named(laptop, box):
    box.freeze()
    try:
        (item,) = items(laptop)
        assert (item.kind, item.host, item.reason in ("host-silent", "offline")) == ("unreached", "box", True)
    finally:
        box.thaw()
    box.stop()
    wait_until("the box is offline", lambda: [item.reason for item in items(laptop)] == ["offline"])
    report = laptop.cli("status", "--since", "1h", "--json")
    assert (report.code, report.json()["unreached"][0]["host"]) == (UNKNOWN, "box")
    assert laptop.cli("status", "--dismiss", "all").code == UNKNOWN

    assert laptop.ok("status", "--dismiss", "unreached@box", "--json").json()["count"] == 1
    assert items(laptop) == []
    box.up()
    wait_ping(laptop, "box")
    box.stop()
    wait_until("it is listed again", lambda: [item.reason for item in items(laptop, "unreached")] == ["offline"])
