"""Attach agents, exchange messages and read a host's state through its socket.

A call takes a millisecond and a command half a second, so use these unless the command is under test. They also work
with released daemons. A `token` of None means the operator.
"""

import os

from fleettrio.cli.common.wait import worst_exit
from fleettrio.client.connection import CallFailed
from fleettrio.testing.fleet import FleetHost
from fleettrio.testing.settling import wait_reachable
from fleettrio.testing.waiting import HostTrouble, wait_until

AFTER_INJECTED = ("answered", "ended")
"""States that follow `injected`. A message may reach one of them before a test polls it."""


def call(host, method, token=None, /, **params):
    """Call a socket method. Only the given parameters are sent, because a release refuses those that it lacks."""
    with host.client(token) as client:
        return client.call(method, params)


def attach(host, name, *, seen_from=None, **fields):
    """Attach an agent with these fields of `schema.Attach`, and return its token.

    Wait until every connected host of its `Fleet` can reach it, and until the further host `seen_from` lists it.
    """
    token = call(host, "attach", name=name, cwd=os.getcwd(), **fields).token
    wait_reachable(host, name, host.fleet if isinstance(host, FleetHost) else ())
    if seen_from:
        wait_until(f"{seen_from.name} lists {name}", lambda: seen_from.agent(f"{name}@{host.name}"))
    return token


def send(host, to, body="hello", *, token=None, **fields):
    """Send a message with these fields of `schema.Send`, and return its view. The send must not fail."""
    data = body.encode() if isinstance(body, str) else body
    views = call(host, "send", token, to=[to], body=data, cwd=os.getcwd(), **fields).messages
    assert worst_exit(views) == 0, views
    return views[0]


def take(host, token, count=1):
    """Acknowledge and return the queued messages, waiting until there are at least `count`."""
    taken = []
    with host.client(token) as client:

        def has_enough():
            pulled = client.call("pull", {"wait_s": 1.0 if count else 0.0, "limit": 200})
            if pulled.messages:
                client.call("confirm", {"cursor": pulled.cursor})
            taken.extend(pulled.messages)
            return len(taken) >= count

        wait_until(f"{count} messages arrive on {host.name}", has_enough)
    return taken


def take_ids(host, token, count=1):
    return [message.msg_id for message in take(host, token, count)]


def take_texts(host, token, count=1):
    """Take messages whose texts all differ, and return the id of each by its text."""
    taken = take(host, token, count)
    ids = {message.body.decode(): message.msg_id for message in taken}
    assert len(ids) == len(taken), taken
    return ids


def inbox(host, token=None, **fields):
    """List messages without taking them. `fields` are those of `schema.Inbox`."""
    return call(host, "inbox", token, **fields).messages


def view(host, msg_id, token=None):
    return call(host, "show", token, id=msg_id).messages[0]


def outcome(host, msg_id, token=None):
    found = view(host, msg_id, token)
    return found.state, found.reason


def _arrived(host, msg_id, token=None):
    """Return the views of a message, or none if it has yet to arrive."""
    try:
        return call(host, "show", token, id=msg_id).messages
    except CallFailed as error:
        if error.reason != "no-such-message":
            raise
        return []


def wait_state(host, msg_id, *states, token=None):
    """Wait until a message is in one of `states`, and return its view."""
    try:
        return wait_until(
            f"{msg_id} is {' or '.join(states)} on {host.name}",
            lambda: (views := _arrived(host, msg_id, token)) and views[0].state in states and views[0],
        )
    except HostTrouble as error:
        raise HostTrouble(f"{error}; it is {view(host, msg_id, token)}\n{host.last_words()}") from None


def wait_injected(host, msg_id):
    """Wait until a message has been injected, even if its turn has ended since."""
    return wait_state(host, msg_id, "injected", *AFTER_INJECTED)


def wait_status_text(host, msg_id, text):
    """Wait until `text` is in the status of a message, on either side of a local one."""

    def is_shown():
        views = _arrived(host, msg_id)
        return any(text in field for each in views for field in (each.sentence, each.reason, each.detail))

    wait_until(f"the status of {msg_id} has {text!r}", is_shown)


def wait_ping(host, target):
    def is_answered():
        try:
            return call(host, "ping", target=target).trusts_us
        except CallFailed:
            return False

    wait_until(f"{target} answers {host.name}", is_answered)


def failing_checks(host):
    """Return the daemon's failing checks. The `doctor` command adds those that need no daemon."""
    return [check for check in call(host, "doctor").checks if not check.ok]


def claim_holders(host):
    return [claim.holder for claim in call(host, "claims").claims]
