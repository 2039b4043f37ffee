"""Limits that several layers must agree on. `cli.quick` loads this module, so it has no imports."""

CLOCK_WARN_MS = 5_000
"""A clock offset above this is reported as a problem."""
MAX_ATTEMPTS = 10
"""The largest number of attempts that a pool task can have."""
MAX_BUDGET = 100_000
"""The largest budget of exchanges that a trace can have."""
MAX_FETCH = 64
"""The most messages in a response to `watch` or `work`, so that a client accepts it even if all are large."""
MAX_POLL_S = 50.0
"""The longest time for which the daemon lets one socket call block."""
MAX_ROOM = 256
"""The largest number of tasks that a pool member can hold for one host."""
DEFAULT_APPROVAL_S = 3_600.0
"""How long an ACP agent's permission request waits for a decision."""
MAX_APPROVAL_S = 86_400.0
