"""`fleettrio demo`: run two hosts, a broker and scripted agents on one machine, and verify what they do.

- `main` runs the scenarios in `stories`, and `narrate` prints their progress.
- `stage` sets up the fleet from `hosts`, `pane` and `repository`, and `shop` is the project with the plan.
- `lead` sends tasks, `worker` replies to them, and `workers` reads the workers' logs to verify the replies.
- `examples` loads the sample message bodies, and `forger` publishes messages that must be refused.
"""
