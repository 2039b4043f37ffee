"""The owner's decision on a join request."""

import secrets

import msgspec
import nacl.signing
import pytest

from fleettrio.config.paths import resolve_paths
from fleettrio.identity import invitations, owner
from fleettrio.identity.host import load_fleet
from fleettrio.identity.keys import make_host_key
from fleettrio.wire.enrolment import JoinRequest, read_request, sign_request
from fleettrio.wire.fleet import DEFAULT_GRANTS, OWN_GRANTS
from fleettrio.wire.invitation import Invitation, JoinRefused

NOW, EXPIRY, DAY = 1_000, 2_000, 24 * 60 * 60 * 1000
SEED = b"\1" * 32


@pytest.fixture
def paths(home):
    paths = resolve_paths({"FLEETTRIO_HOME": str(home)})
    make_host_key(paths, "desk")
    owner.create_fleet(paths, "home", NOW)
    return paths


def issue(paths, grants=None, own=False, new_gen=0):
    invitation = Invitation(
        fleet_id="home",
        host="laptop",
        owner=bytes(32),
        secret=secrets.token_bytes(32),
        expires_at=EXPIRY,
        uris=(),
        new_gen=new_gen,
    )
    invitations.issue(paths, invitation, grants, own=own)
    return invitation


def ask(paths, invitation, *, seed=SEED, gen=1, now=NOW, mac_key=None):
    """Return "admitted" or the reason for the refusal, which must leave the fleet file alone."""
    key = bytes(nacl.signing.SigningKey(seed).verify_key)
    request = JoinRequest(
        invitation=invitation.id, digest=invitation.digest, key=key, gen=gen, password_hash="", nonce="0" * 16
    )
    before = load_fleet(paths)
    try:
        invitations.admit(paths, *read_request(sign_request(request, seed, mac_key or invitation.mac_key)), {}, now)
    except JoinRefused as refusal:
        reason = refusal.reason
    else:
        return "admitted"
    assert load_fleet(paths) == before
    return reason


def test_only_the_first_key_may_repeat_its_request_until_the_invitation_is_closed(paths):
    invitation = issue(paths)
    assert [ask(paths, invitation), ask(paths, invitation)] == ["admitted", "admitted"]
    assert load_fleet(paths).rev == 2
    assert ask(paths, invitation, seed=b"\2" * 32) == "used"
    invitations.close(paths, *invitations.list_invitations(paths))
    assert ask(paths, invitation) == "used"


def test_refused_requests_do_not_use_up_the_invitation(paths):
    replaced, invitation = issue(paths), issue(paths)
    assert ask(paths, replaced) == "withdrawn"
    assert ask(paths, msgspec.structs.replace(invitation, secret=bytes(32))) == "withdrawn"
    assert ask(paths, invitation, mac_key=bytes.fromhex(invitation.temporary_login[1])) == "altered"
    assert ask(paths, msgspec.structs.replace(invitation, host="other")) == "altered"
    assert ask(paths, invitation, now=EXPIRY + 1) == "expired"
    assert ask(paths, invitation, seed=b"\2" * 32, now=EXPIRY) == "admitted"


@pytest.mark.parametrize("gen", [1, 2])
@pytest.mark.parametrize("end", [owner.revoke_host, owner.remove_host])
def test_open_invitation_cannot_undo_a_revocation(paths, end, gen):
    invitation = issue(paths)
    ask(paths, invitation)
    end(paths, "laptop", NOW)
    assert ask(paths, invitation, gen=gen) == "revoked"


def test_repeated_request_does_not_restore_a_removed_grant(paths):
    invitation = issue(paths, frozenset({"send", "stop"}))
    ask(paths, invitation)
    owner.change_grants(paths, "laptop", frozenset({"stop"}), NOW, remove=True)
    assert ask(paths, invitation) == "admitted"
    assert load_fleet(paths).grants("laptop") == {"send"}


def test_closed_record_is_deleted_a_day_after_its_expiry(paths):
    issue(paths)
    invitations.close(paths, *invitations.list_invitations(paths))
    for now, left in ((EXPIRY + DAY, 1), (EXPIRY + DAY + 1, 0)):
        invitations.prune(paths, *invitations.list_invitations(paths), now)
        assert len(list(invitations.list_invitations(paths))) == left


@pytest.mark.parametrize("grants", [None, frozenset({"send", "peek"})])
@pytest.mark.parametrize("is_listed", [False, True])
def test_own_invitation_gives_both_hosts_their_grants_in_one_revision_on_joining(paths, grants, is_listed):
    earlier = frozenset({"reply"}) if is_listed else DEFAULT_GRANTS
    if is_listed:
        ask(paths, issue(paths, earlier))
    before = load_fleet(paths)
    invitation = issue(paths, grants, own=True)
    assert load_fleet(paths) == before
    assert [ask(paths, invitation), ask(paths, invitation)] == ["admitted", "admitted"]
    fleet = load_fleet(paths)
    assert fleet.rev == before.rev + 1
    assert fleet.grants("laptop") == (grants or earlier) | OWN_GRANTS | {"manage:desk"}
    assert fleet.grants("desk") == before.grants("desk") | OWN_GRANTS | {"manage:laptop"}
    assert fleet.hosts["desk"].not_after > before.hosts["desk"].not_after  # so that a merge keeps the change


def test_joined_host_becomes_own_once_and_loses_the_grants_alone(paths):
    ask(paths, issue(paths))
    first, again = (owner.change_grants(paths, "laptop", frozenset(), NOW, own=True) for _ in range(2))
    assert (first.rev, again.rev) == (3, 3)
    assert first.may_steer("laptop", "desk", "peek")
    assert first.may_steer("desk", "laptop", "approve")
    assert first.manages("desk", "laptop")
    assert first.manages("laptop", "desk")
    removed = owner.change_grants(paths, "laptop", frozenset(), NOW, own=True, remove=True)
    assert (removed.grants("laptop"), removed.grants("desk")) == (
        DEFAULT_GRANTS,
        first.grants("desk") - {"manage:laptop"},
    )
    assert not removed.may_steer("desk", "laptop", "peek")


def test_a_replacing_invitation_admits_one_new_key_and_keeps_the_grants(paths):
    ask(paths, issue(paths, frozenset({"send", "peek"})))
    invitation, new = issue(paths, new_gen=1001), b"\2" * 32
    assert ask(paths, invitation, seed=new) == "outdated"
    assert [ask(paths, invitation, seed=seed, gen=1001) for seed in (new, new, SEED)] == [
        "admitted",
        "admitted",
        "used",
    ]
    fleet = load_fleet(paths)
    assert (fleet.rev, fleet.revoked, fleet.grants("laptop")) == (3, {("laptop", 1)}, {"send", "peek"})
    plain = issue(paths)
    assert [ask(paths, plain), ask(paths, plain, gen=2001)] == ["host-id-taken"] * 2
    assert ask(paths, plain, seed=new, gen=1001) == "admitted"
