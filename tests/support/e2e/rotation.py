"""Rotate a host's key, and follow the rotation."""

from fleettrio.schema.rotation import Rotate
from fleettrio.testing.waiting import wait_until


def progress(host, **params):
    with host.client() as client:
        return client.call("rotate", Rotate(**params))


def wait_progress(host, **expected):
    def matches():
        status = progress(host)
        return all(getattr(status, name) == value for name, value in expected.items()) and status

    return wait_until(f"the rotation on {host.name} has {expected}", matches)


def cut(fleet):
    """Take down the link between the regions east and west, so that a new key cannot cross it."""
    fleet.proxy("east", "west").refuse()
    for region in ("east", "west"):
        wait_until("the link is down", lambda region=region: fleet.status(region).links[0].state == "down")


def rotate(host, *, retire=False):
    progress(host, start=True, force=True, retire=retire)
    wait_progress(host, state="idle" if retire else "overlap", generation=2)
