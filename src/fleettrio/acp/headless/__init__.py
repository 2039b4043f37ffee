"""Drive the client of a run's built-in profile through its own non-interactive protocol.

Each client has a module of its name, whose `run` continues a saved conversation, if any, until that raises `Failure`.
The daemon sees an ACP agent. Nobody is asked anything: the client is inside the run's boundary, so the adapter approves
nearly every request. It records denials, tokens and quota in the run's journal (`integrations.harnesses.journal`).
"""
