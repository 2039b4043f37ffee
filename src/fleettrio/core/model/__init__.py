"""Types and helpers shared by all core components.

- `events`, `requests`: the core's inputs. `actions`: its outputs.
- `rows`: persistent records. `settings`: configuration and the state restored at start-up.
- `handlers`, `timers`, `calls`: dispatch tables, deadlines and pending client calls.
- `envelopes`, `topology`, `namespace`: message headers, and the broker's exchanges, queues and permissions.
- `tiers`: the priority and the lane of each message kind.
- `depth`, `drift`: hop counting for loop detection, and worktree changes since a message was written.
"""
