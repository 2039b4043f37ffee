"""Hook handling for harnesses, the programs that agents run in.

Each harness's dialect (`integrations.harnesses`) parses its hook input into common events. `handler` applies those
events and returns queued messages as hook output. `daemon.turns` reports the end of a turn.
"""
