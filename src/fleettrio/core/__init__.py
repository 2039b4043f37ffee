"""The gateway's state machine: events in, actions out. It does no I/O, reads no clock and starts no tasks.

Start with `gateway`, the entry point, and `wiring`, which constructs and connects the components. `inbound.push` is a
typical component.

Subpackages:
- `model`: events, requests, actions, stored rows and other shared types.
- `state`: the in-memory ledger (inbound messages), the outbox (outbound messages) and the queue of unsent receipts.
- `fleet`: the broker link, heartbeats, peer tracking and the roster of hosts and agents.
- `inbound`: deduplication, delivery policies, and push, pull and hook delivery.
- `outbound`: sending, routing, broadcasts, idempotency keys and scheduling.
- `receipts`: broker confirms, incoming receipts, refusals, dead letters and reconciliation.
- `files`: the transfer of attachments.
- `asks`: questions, answers and long polls.
- `control`: requests between gateways, including RPC, claims, pauses and traces.
- `agents`: attaching, spawning and stopping agents, and tracking their replies.
- `notify`: operator alerts, failure reports and reminders of queued messages.

Other modules:
- `dispatch`: routes each verified message to the handler for its kind.
- `coordinator`: exchanges messages with other fleets.
- `store_failure`: rolls back and recovers when the store fails.
"""
