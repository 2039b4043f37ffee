"""The `fleettrio` command line.

`main` holds the command table and error handling. The commands are in `messages`, `agents`, `fleet` and `admin`, and
their shared code is in `common`. Without loading click, `quick` runs the most frequent commands and `usage` prints the
top-level help. `bridge` holds the commands of `fleettrio-bridge`.
"""
