"""Hosts that exchange messages through `fleettrio-bridge`."""

from fleettrio.testing.bridge import carry_files, connect
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.waiting import wait_until


class BridgedFleet(Fleet):
    """A fleet whose hosts `near` and `far` exchange bridge keys before they start, which saves their restart."""

    def _join(self):
        super()._join()
        connect(self["near"], self["far"])


def add_far_worker(fleet):
    """Attach an agent on far that repeats each message, make it known on near, and return both hosts."""
    near, far = fleet["near"], fleet["far"]
    far.attach_filter("worker", "cat")
    carry_files(far, near)
    wait_until("near knows the worker", lambda: near.agent("worker@far"))
    return near, far
