"""Tasks at their recipient: delivered messages that want a reply, from their first turn to their answer.

- `states`: the state table.
- `open_tasks`: the open tasks, their ledger rows and their results.
- `turns`, `tracker`, `completion`: the agents' turns, the tasks that each belongs to, and its result for them.
- `pending`, `requests`, `waiting`: the work that keeps a task open after a turn.
- `auto_reply`: the reply that is made from an agent's final message.
"""
