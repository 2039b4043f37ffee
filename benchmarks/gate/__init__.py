"""Repeatable counts of the work behind a message or a command, for `make gate`, which runs `check`.

`workloads` sends messages through two real daemons, which `lock_step` drives, `stepped_daemon` runs and `amqp_server`
connects. `start_up` counts commands, `reference` calibrates the build of Python, and `cachegrind` runs Valgrind.
`scenarios` counts small cases of the benchmark `growth`. `bounds` reads and derives the limits, and `plants` has the
regressions that must exceed them. `instructions` counts the microbenchmarks, and `show` prints the counts of messages.

The counts do not cover time in the kernel or on the disk, RabbitMQ, TCP and TLS, the hand-over to worker threads, push
transports, the work inside git, or batching that depends on timing. The benchmarks measure those.
"""

import pathlib

ROOT = pathlib.Path(__file__).parents[2]
