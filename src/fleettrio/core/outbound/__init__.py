"""The sending side: turn requests from local clients into messages.

- `send` validates and builds messages and replies, and handles retry and cancellation.
- `router` delivers each message locally or publishes it to a broker.
- `broadcast` sends one message to a group.
- `idempotency` maps a repeated request to the messages that it first created.
- `scheduler` runs delayed sends and reminders.
"""
