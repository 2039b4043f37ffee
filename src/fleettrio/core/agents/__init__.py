"""Life cycle of the agents on this host.

- `registry`: attaching and detaching agents, and tracking their status.
- `spawn`, `stop`: serving SPAWN and STOP requests.
- `spawn_client`: sending those requests for local clients.
- `steering`: seeing, interrupting and answering agents.
- `cascade`: ending the requests of an interrupted task.
"""
