# Alert rules for fleettrio. Each `description` gives the remedy, and `runbook` names a related section of the manual.
groups:
  - name: fleettrio
    rules:
      - alert: FleettrioDaemonDown
        expr: up{job="fleettrio", sleeps!="true"} == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The daemon at {{ $labels.instance }} cannot be scraped."
          description: >-
            Run `fleettrio status` on its host. If the daemon is down, read `fleettrio logs` and run `fleettrio up`.
            Otherwise check `[metrics] listen` and the network.
          runbook: docs/operations.md#check-a-host

      - alert: FleettrioHostFault
        expr: fleettrio_fault == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has the fault {{ $labels.fault }}."
          description: >-
            Run `fleettrio doctor` on the host, which describes the fault and its fix.
          runbook: docs/operations.md#alerts

      - alert: FleettrioBrokerDisconnected
        expr: fleettrio_broker_state{state="connected", sleeps!="true"} == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot use the {{ $labels.broker }} broker."
          description: >-
            Run `fleettrio doctor` on the host for the cause, such as a refused login or a resource alarm.
          runbook: docs/how-to/troubleshooting.md#the-broker-is-unreachable

      - alert: FleettrioBrokerTopologyBroken
        expr: fleettrio_broker_topology_broken == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The broker lacks an exchange or queue that {{ $labels.instance }} cannot restore."
          description: >-
            Run `fleettrio doctor` on the host, which names it. An administrator restores the shared ones with
            `fleettrio broker plan --apply --user admin`.
          runbook: docs/operations.md#check-the-broker

      - alert: FleettrioBrokerBacklog
        expr: fleettrio_broker_waiting_messages > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Messages for {{ $labels.instance }} keep waiting at the broker."
          description: >-
            Run `fleettrio doctor` on the host, and look for a full inbox or disk, or a queue that it cannot read.
          runbook: docs/how-to/troubleshooting.md#my-message-has-not-arrived

      - alert: FleettrioSshLinkStopped
        expr: fleettrio_ssh_link_state{state=~"needs-login|host-key|broken"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The ssh link from {{ $labels.instance }} to {{ $labels.peer }} needs you ({{ $labels.state }})."
          description: >-
            Run `fleettrio doctor` on the host, which says how to open the link again.
          runbook: docs/how-to/troubleshooting.md#an-ssh-link-is-down

      - alert: FleettrioAgentUnavailable
        expr: fleettrio_agents_unavailable{reason=~"login|credit"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "An agent at {{ $labels.instance }} cannot use its model ({{ $labels.reason }})."
          description: >-
            Find it with `fleettrio list`. Log in to its client or add credit, then run `fleettrio resume AGENT`.
          runbook: docs/how-to/troubleshooting.md#an-agent-is-unavailable

      - alert: FleettrioInboxFull
        expr: fleettrio_agent_inbox_full == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The inbox of {{ $labels.agent }} at {{ $labels.instance }} is full."
          description: >-
            Local messages to it fail, and remote ones wait at the broker. Check that the agent is running and not
            paused. If it is slower than its senders, add workers or raise `[limits] inbox_messages`.
          runbook: docs/how-to/troubleshooting.md#an-idle-agent-receives-nothing

      - alert: FleettrioOverflow
        expr: increase(fleettrio_sent_outcomes_total{reason=~"inbox-full|nacked|overflow|bridge-full|busy"}[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "Messages from {{ $labels.instance }} failed at a full queue ({{ $labels.reason }})."
          description: >-
            For inbox-full, check the local recipient. For nacked and overflow, check whether the recipient's host is
            offline or its inbox is full. For bridge-full, start the courier. For busy, look for a flood of sends or a
            slow network. `fleettrio inbox --sent --all` lists your failed messages.
          runbook: docs/how-to/troubleshooting.md#my-message-has-not-arrived

      - alert: FleettrioDeadLetters
        expr: increase(fleettrio_dead_letters_total{reason!="expired"}[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} reports new dead letters ({{ $labels.reason }})."
          description: >-
            Run `fleettrio dlq list` on the host, fix the cause, and retry or drop them. Unverified ones were not
            signed by a trusted host, so find their publisher at the broker.
          runbook: docs/operations.md#dead-letters

      - alert: FleettrioDeadLettersUnreported
        expr: fleettrio_dead_letters_stored{state="unreported"} > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} sees dead letters that no host has reported to their senders."
          description: >-
            Run `fleettrio doctor` on each host that has the report grant, and `fleettrio dlq list` to see them.
          runbook: docs/operations.md#dead-letters

      - alert: FleettrioRefusals
        expr: >-
          increase(fleettrio_refusals_total{
            reason!~"expired|recipient-gone|stale-epoch|older-fleet-file|not-authorised|not-a-person|not-an-agent"
          }[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} refused messages ({{ $labels.reason }})."
          description: |-
            The "refused" lines of `fleettrio logs` name the host that claims to have sent them.
            - unknown-host, key-generation, wrong-fleet: compare `fleettrio host list` on both hosts.
            - undecryptable: do the same or, if a key was retired, have the sender use `send --retry`.
            - revoked: stop that host's daemon and delete its broker login.
            - not-encrypted: upgrade the sending host.
            - version, unknown-kind: upgrade this host.
            - future: correct the clocks.
            - signature, conflict, malformed, wrong-host, forged-fleet-file: something publishes forged or damaged
              messages. Find its connection at the broker.
            - internal-error, crash-suspect: read the error in the log.
          runbook: docs/operations.md#logs

      - alert: FleettrioBridgeBacklog
        expr: fleettrio_bridge_backlog_parcels > 0.8 * 10000 or fleettrio_bridge_backlog_bytes > 0.8 * 64 * 2^20
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The spool for {{ $labels.peer }} at {{ $labels.instance }} is nearly full."
          description: >-
            Sends fail when it is full. Start the courier, or carry the files.
          runbook: docs/how-to/bridge.md#follow-a-message

      - alert: FleettrioRelayLinkDown
        expr: fleettrio_relay_link_up == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The link from {{ $labels.instance }} to {{ $labels.region }} is down."
          description: >-
            Messages take another route, or wait. Run `fleettrio regions` on the relay.
          runbook: docs/how-to/regions.md#handle-failures

      - alert: FleettrioRelayBacklog
        expr: fleettrio_relay_backlog_messages > 1000
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has a {{ $labels.lane }} backlog for {{ $labels.region }}."
          description: >-
            If `fleettrio regions` shows no route, repair the link that is down, which may belong to another relay.
            Otherwise the route is too slow for the traffic.
          runbook: docs/how-to/regions.md#limits
