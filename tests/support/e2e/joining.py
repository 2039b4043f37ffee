"""Let a host that has run standalone join a fleet through the manual commands."""

import json


def join(fleet, host, name, more=""):
    """Stop `host`, change its id to `name`, add it to the fleet and start it with the broker login of `name`."""
    host.stop()
    key = json.loads(host.paths.key_file.read_bytes())
    host.paths.key_file.write_text(json.dumps({**key, "host": name}))
    host.name = name
    host.configure(fleet.uri(), *fleet.logins[name], more=more)
    fleet.add(host)
    fleet.carry(host)
    host.up()


def addresses(host):
    """Return the addresses of the host's own entities."""
    return sorted(agent.address for agent in host.status().fleet.agents if agent.address.endswith(f"@{host.name}"))
