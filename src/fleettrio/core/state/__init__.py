"""In-memory message state, backed by the store.

- `ledger`: inbound messages that await delivery. `receipt_queue`: the receipts to send for them.
- `outbox`: outbound messages that await an outcome. `outcomes`: how a receipt changes them.
- `open_requests`: delivered requests that await their reply.
- `recent`, `loader`: access to finished rows, from a cache or from the store.
- `clock_guard`: detection of a wall clock that has moved backwards.
"""
