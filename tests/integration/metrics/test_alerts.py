"""The shipped alert rules, evaluated by promtool."""

import json

import pytest

from tests.support.metrics import ALERTS, EXAMPLES, alert_names, promtool

ON, OFF, ONE_EVENT = "1x30", "0x30", "0x20 1x9"
BRIEFLY_ON, BRIEFLY_OFF = "0x28 1 1", "1x28 0 0"
OVERFLOW = "fleettrio_sent_outcomes_total{{state='failed', reason='{}'}}".format

# Each case is a series with one value a minute, evaluated after 30 minutes.
FIRING = [
    ("DaemonDown", "up{job='fleettrio'}", OFF),
    ("HostFault", "fleettrio_fault{fault='safe-mode'}", ON),
    ("BrokerDisconnected", "fleettrio_broker_state{broker='fleet', state='connected'}", OFF),
    ("BrokerTopologyBroken", "fleettrio_broker_topology_broken", ON),
    ("BrokerBacklog", "fleettrio_broker_waiting_messages", ON),
    ("SshLinkStopped", "fleettrio_ssh_link_state{peer='box', state='needs-login'}", ON),
    *(("AgentUnavailable", f"fleettrio_agents_unavailable{{reason='{why}'}}", ON) for why in ("login", "credit")),
    ("InboxFull", "fleettrio_agent_inbox_full{agent='worker'}", ON),
    *(("Overflow", OVERFLOW(why), ONE_EVENT) for why in ("inbox-full", "nacked", "overflow", "bridge-full", "busy")),
    ("DeadLetters", "fleettrio_dead_letters_total{reason='maxlen'}", ONE_EVENT),
    ("DeadLettersUnreported", "fleettrio_dead_letters_stored{state='unreported'}", ON),
    ("Refusals", "fleettrio_refusals_total{reason='signature'}", ONE_EVENT),
    ("BridgeBacklog", "fleettrio_bridge_backlog_parcels{peer='far'}", "8001x30"),
    ("BridgeBacklog", "fleettrio_bridge_backlog_bytes{peer='far'}", "54000000x30"),
    ("RelayLinkDown", "fleettrio_relay_link_up{region='eu'}", OFF),
    ("RelayBacklog", "fleettrio_relay_backlog_messages{region='eu', lane='data'}", "1001x30"),
]
QUIET = {
    "restart": ("up{job='fleettrio'}", BRIEFLY_OFF),
    "sleeping laptop": ("up{job='fleettrio', sleeps='true'}", OFF),
    "another job": ("up{job='node'}", OFF),
    "no fault": ("fleettrio_fault{fault='safe-mode'}", OFF),
    "passing fault": ("fleettrio_fault{fault='clock-behind'}", BRIEFLY_ON),
    "reconnection": ("fleettrio_broker_state{broker='fleet', state='connected'}", BRIEFLY_OFF),
    "other broker state": ("fleettrio_broker_state{broker='fleet', state='blocked'}", OFF),
    "offline laptop": ("fleettrio_broker_state{broker='fleet', state='connected', sleeps='true'}", OFF),
    "restored exchange": ("fleettrio_broker_topology_broken", BRIEFLY_ON),
    "burst at the broker": ("fleettrio_broker_waiting_messages", "0x20 500x9"),
    "offline peer": ("fleettrio_peer_online{peer='laptop'}", OFF),
    "retrying ssh link": ("fleettrio_ssh_link_state{peer='box', state='retrying'}", ON),
    "usage limit": ("fleettrio_agents_unavailable{reason='usage-limit'}", ON),
    "burst": ("fleettrio_agent_inbox_full{agent='worker'}", "0x20 1x9"),
    "long turn": ("fleettrio_inbox_oldest_age_seconds", "7200+60x30"),
    "old overflow": (OVERFLOW("nacked"), "0x5 1x24"),
    "counter reset": (OVERFLOW("nacked"), "7x20 0x9"),
    "other failure": (OVERFLOW("no-waiter"), ONE_EVENT),
    "expiry": ("fleettrio_dead_letters_total{reason='expired'}", ONE_EVENT),
    "reported dead letter": ("fleettrio_dead_letters_stored{state='reported'}", ON),
    "late heartbeat": ("fleettrio_refusals_total{reason='expired'}", ONE_EVENT),
    "missing grant": ("fleettrio_refusals_total{reason='not-authorised'}", ONE_EVENT),
    "files to carry": ("fleettrio_bridge_backlog_parcels{peer='far'}", "8000x30"),
    "bytes to carry": ("fleettrio_bridge_backlog_bytes{peer='far'}", "53000000x30"),
    "link flap": ("fleettrio_relay_link_up{region='eu'}", BRIEFLY_OFF),
    "busy relay": ("fleettrio_relay_backlog_messages{region='eu', lane='data'}", "1000x30"),
}


def assert_firing(folder, series, values, alerts):
    """Assert that exactly these alerts fire."""
    samples = [{"labels": f"{{alertname='Fleettrio{name}'}}", "value": 1} for name in alerts]
    check = {"expr": "count by (alertname) (ALERTS{alertstate='firing'})", "eval_time": "30m", "exp_samples": samples}
    test = {"interval": "1m", "input_series": [{"series": series, "values": values}], "promql_expr_test": [check]}
    file = folder / "test.yml"
    file.write_text(json.dumps({"rule_files": [str(ALERTS)], "tests": [test]}))
    promtool("test", "rules", file)


def test_promtool_accepts_the_configuration_and_the_rules():
    promtool("check", "config", EXAMPLES / "prometheus.yml")
    promtool("check", "rules", ALERTS)


@pytest.mark.parametrize(("alert", "series", "values"), FIRING)
def test_alert_fires(tmp_path, alert, series, values):
    assert_firing(tmp_path, series, values, [alert])


@pytest.mark.parametrize("situation", QUIET)
def test_normal_situation_raises_no_alert(tmp_path, situation):
    assert_firing(tmp_path, *QUIET[situation], [])


def test_every_alert_is_tested_and_has_a_remedy_and_a_runbook():
    names = alert_names()
    assert {f"Fleettrio{alert}" for alert, _, _ in FIRING} == set(names)
    for rule in ALERTS.read_text().split("- alert: ")[1:]:
        assert "description: " in rule
        assert "runbook: docs/" in rule
