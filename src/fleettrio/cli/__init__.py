"""The `fleettrio` command line.

`main` holds the command table and error handling. The commands are in `runs`, `messages`, `agents`, `fleet`, `ssh`,
`admin` and `stop`, and their shared code is in `common`. Without loading click, `quick` runs the most frequent commands
and `usage` prints the top-level help. `bridge` holds the commands of `fleettrio-bridge`.
"""
