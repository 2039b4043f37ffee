"""The receiving side: queue incoming messages and deliver them to local recipients.

- `inbox` ties the components together; `intake` records new messages.
- `deduplication` and `tombstones` catch messages that were already received, recalled or superseded.
- `gate` decides whether a message is deliverable, using policies such as `loop_guard`, `rate_limit` and `drift_check`.
- `exchanges`, `repeats` and `budgets` keep the loop guard's counts.
- `push`, `pull` and `hook_delivery` are the three delivery paths; `selection` chooses messages for the last two.
- `trust` applies changes to the fleet file; `control_summary` describes control requests for display.
"""
