"""Determine and report the outcome of each message.

- `confirms` applies the broker's publish results.
- `incoming` applies delivery receipts from recipients.
- `reconcile` sends and answers QUERY and RECALL, and `follow` decides when to ask for a missing reply.
- `refusals`, `dead_letters` and `abandoned` report refused messages, dead letters and abandoned questions.
- `refused_copies` remembers refusals, so that a duplicate is refused too and a lost report is repeated.

Outgoing delivery receipts are queued by `core.state.receipt_queue`.
"""
