"""What needs the operator, on this host and the hosts that it manages.

- `items`: decides what is on this host's list.
- `runs`: the items and notifications of runs.
- `wording`: the sentence and the command of each item.
- `managed`: calls socket methods on managed hosts, and serves such calls.
- `methods`: merges the lists of the hosts, dismisses items, and passes the list to the core for notifications.
- `report`: every task of a period, with its outcome.
- `agent_state`: the state that `wait --agent` waits for.
"""
