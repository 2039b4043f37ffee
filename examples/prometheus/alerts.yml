# Alert rules for fleettrio. Each `runbook` names the section of the manual that explains the alert.
groups:
  - name: fleettrio
    rules:
      - alert: FleettrioDaemonDown
        expr: up{job="fleettrio", sleeps!="true"} == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The daemon at {{ $labels.instance }} cannot be scraped."
          runbook: docs/operations.md#fleettriodaemondown

      - alert: FleettrioHostFault
        expr: fleettrio_fault == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has the fault {{ $labels.fault }}."
          runbook: docs/operations.md#fleettriohostfault

      - alert: FleettrioBrokerDisconnected
        expr: fleettrio_broker_state{state="connected", sleeps!="true"} == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot use the {{ $labels.broker }} broker."
          runbook: docs/operations.md#fleettriobrokerdisconnected

      - alert: FleettrioSshLinkStopped
        expr: fleettrio_ssh_link_state{state=~"needs-login|host-key|broken"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The ssh link from {{ $labels.instance }} to {{ $labels.peer }} needs you ({{ $labels.state }})."
          runbook: docs/operations.md#fleettriosshlinkstopped

      - alert: FleettrioAgentUnavailable
        expr: fleettrio_agents_unavailable{reason=~"login|credit"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "An agent at {{ $labels.instance }} cannot use its model ({{ $labels.reason }})."
          runbook: docs/operations.md#fleettrioagentunavailable

      - alert: FleettrioInboxFull
        expr: fleettrio_agent_inbox_full == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The inbox of {{ $labels.agent }} at {{ $labels.instance }} is full."
          runbook: docs/operations.md#fleettrioinboxfull

      - alert: FleettrioOverflow
        expr: increase(fleettrio_sent_outcomes_total{reason=~"inbox-full|nacked|overflow|bridge-full|busy"}[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "Messages from {{ $labels.instance }} failed at a full queue ({{ $labels.reason }})."
          runbook: docs/operations.md#fleettriooverflow

      - alert: FleettrioDeadLetters
        expr: increase(fleettrio_dead_letters_total{reason!="expired"}[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} reports new dead letters ({{ $labels.reason }})."
          runbook: docs/operations.md#fleettriodeadletters

      - alert: FleettrioRefusals
        expr: >-
          increase(fleettrio_refusals_total{
            reason!~"expired|recipient-gone|stale-epoch|older-fleet-file|not-authorised|not-a-person|not-an-agent"
          }[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} refused messages ({{ $labels.reason }})."
          runbook: docs/operations.md#fleettriorefusals

      - alert: FleettrioBridgeBacklog
        expr: fleettrio_bridge_backlog_parcels > 0.8 * 10000 or fleettrio_bridge_backlog_bytes > 0.8 * 64 * 2^20
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The spool for {{ $labels.peer }} at {{ $labels.instance }} is nearly full."
          runbook: docs/operations.md#fleettriobridgebacklog

      - alert: FleettrioRelayLinkDown
        expr: fleettrio_relay_link_up == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The link from {{ $labels.instance }} to {{ $labels.region }} is down."
          runbook: docs/operations.md#fleettriorelaylinkdown

      - alert: FleettrioRelayBacklog
        expr: fleettrio_relay_backlog_messages > 1000
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has a {{ $labels.lane }} backlog for {{ $labels.region }}."
          runbook: docs/operations.md#fleettriorelaybacklog
