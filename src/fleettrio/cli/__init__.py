"""The `fleettrio` command line.

`main` holds the command table and error handling. The commands are in `messages`, `agents`, `fleet` and `admin`, and
their shared code is in `common`. `quick` runs the most frequent commands without loading click. `bridge` holds the
commands of `fleettrio-bridge`.
"""
