"""Put an owner back to an earlier state, and check that a revocation has reached the fleet."""

import secrets
import shutil

from fleettrio.identity.host import load_fleet
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.calls import attach, send, take_texts, wait_state
from tests.support.e2e.fleet_files import revision


def lose_revisions(owner, members, count):
    """Sign `count` revisions that reach `members`, stop every host, and roll the owner's whole home back."""
    home, copy = owner.paths.state_dir, owner.paths.state_dir.with_name("copy")
    owner.stop()
    shutil.copytree(home, copy)
    owner.up()
    for number in range(count):
        owner.ok("host", "grant", members[0].name, f"spawn:lost-{number}")
    wait_until("the members have them", lambda: {revision(member) for member in members} == {revision(owner)})
    for host in (*members, owner):
        host.stop()
    shutil.rmtree(home)
    copy.rename(home)


def wait_for_agreement(revoked, owner, *members):
    """Wait until the members have the owner's file, and return its fleet, which must revoke `revoked`."""
    wait_until("the hosts agree", lambda: len({host.paths.fleet_file.read_bytes() for host in (owner, *members)}) == 1)
    fleet = load_fleet(owner.paths)
    assert (fleet.is_revoked(revoked), fleet.conflicts) == (True, ())
    return fleet


def assert_exchange(one, other):
    for sender, recipient in ((one, other), (other, one)):
        wait_until("it is connected", lambda host=sender: host.status().broker == "connected")
        reader = attach(recipient, name := f"reader-{secrets.token_hex(3)}", seen_from=sender)
        sent = send(sender, f"{name}@{recipient.name}").msg_id
        assert take_texts(recipient, reader) == {"hello": sent}
        wait_state(sender, sent, "drained")
