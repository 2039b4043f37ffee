"""Let a host that has run standalone join a fleet through the manual commands."""

import base64
import json

from fleettrio.testing.waiting import wait_until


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


def call(host, *arguments, **options):
    return host.ok(*arguments, "--json", **options).json()


def attach(host, name):
    return call(host, "attach", "--name", name)["token"]


def send(host, token, to, text, *options):
    return call(host, "send", to, text, *options, token=token)["messages"][0]["msg_id"]


def take(host, token, count=1):
    """Take at least `count` messages, and return the id of each by its text."""
    taken = {}
    while len(taken) < count:
        messages = call(host, "inbox", "--take", "--wait", "50", token=token)["messages"]
        taken.update((base64.b64decode(message["body"]).decode(), message["msg_id"]) for message in messages)
    return taken


def shown(host, token, msg_id):
    return host.cli("show", msg_id, "--json", token=token).json()["messages"][0]


def wait_state(host, token, msg_id, state):
    wait_until(f"{msg_id} is {state}", lambda: shown(host, token, msg_id)["state"] == state)


def addresses(host):
    """Return the addresses of the host's own entities."""
    return sorted(agent.address for agent in host.status().fleet.agents if agent.address.endswith(f"@{host.name}"))
