"""A pull agent in a thread that replies to each task, also across restarts of its daemon."""

import contextlib
import itertools
import threading

import fleettrio
from tests.support.e2e.calls import attach

_NUMBERS = itertools.count(1)


def new_agent(host, prefix="peer", **fields):
    """Attach a pull agent with a new name, and return the name and its token."""
    name = f"{prefix}{next(_NUMBERS)}"
    return name, attach(host, name, **fields)


@contextlib.contextmanager
def responding(host, token):
    """Reply to each message with its text in upper case. Yield a dict of the texts received, by message id."""
    received = {}

    def serve():
        with contextlib.suppress(fleettrio.ClientClosed):
            for message in client.inbox():
                received[message.id] = message.text
                message.reply(message.text.upper(), key=message.id)

    client = fleettrio.connect(home=host.env["FLEETTRIO_HOME"], token=token)
    thread = threading.Thread(target=serve)
    thread.start()
    try:
        yield received
    finally:
        client.close()
        thread.join()
