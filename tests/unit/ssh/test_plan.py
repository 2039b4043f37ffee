import msgspec
import pytest

from fleettrio.ssh.description import Description, Member
from fleettrio.ssh.links import Link
from fleettrio.ssh.plan import Request, control_of, grant_changes, make_plan
from fleettrio.ssh.shell import ConnectError
from fleettrio.wire.fleet import DEFAULT_GRANTS, OWN_GRANTS

but = msgspec.structs.replace
LONE = Description(node="Anns-Laptop", token_file="/t", host="anns-laptop", key=b"l")
NEW = but(LONE, key=b"", token_digest=b"n")
BARE = Description(node="ip-10-0-0-7.internal")
MEMBERS = {"desk": Member(DEFAULT_GRANTS, frozenset({b"d"})), "box": Member(DEFAULT_GRANTS, frozenset({b"b"}))}
IN_FLEET = {"token_file": "/t", "has_fixed_id": True, "fleet": "f", "owner": b"o", "has_login": True}
OWNER = Description(node="desk", host="desk", key=b"d", members=MEMBERS, broker="amqps://localhost", **IN_FLEET)
BOX = Description(node="box", host="box", key=b"b", members=MEMBERS, **IN_FLEET)
LINKS = {"box": Link(ssh="server", command=(), token_file="/t", node="box")}


def plan(me, peer, destination="box", links=None, **options):
    return make_plan(Request(destination=destination, **options), me, peer, links or {})


@pytest.mark.parametrize(
    ("destination", "name"),
    [
        ("ann@GPU_1.lab.example", "gpu-1"),
        ("ann@corp@box", "box"),
        ("ssh://ann@box.example:2222", "box"),
        ("10.0.0.7", "ip-10-0-0-7"),
        ("ann@2001:db8::7", "ip-10-0-0-7"),
        ("ssh://[2001:db8::7]:22/", "ip-10-0-0-7"),
        ("ssh://localhost:2222", "ip-10-0-0-7"),
    ],
)
def test_default_id(destination, name):
    found = plan(LONE, BARE, destination)
    assert (found.host, found.peer, found.founds, found.joins) == ("anns-laptop", name, True, True)


@pytest.mark.parametrize(
    ("me", "peer", "options", "reason"),
    [
        (OWNER, but(BOX, fleet="g"), {}, "other-fleet"),
        (OWNER, but(BOX, owner=b"p"), {}, "other-fleet"),
        (BOX, BARE, {"destination": "new"}, "no-broker"),
        (LONE, BOX, {}, "no-broker"),
        (OWNER, BARE, {}, "id-taken"),
        (OWNER, BARE, {"destination": "server", "links": LINKS}, "id-taken"),
        (OWNER, but(BOX, key=b"replaced"), {}, "id-taken"),
        (OWNER, BARE, {"name": "desk", "replace": True}, "id-taken"),
        (LONE, OWNER, {"host": "box"}, "id-taken"),
        (but(OWNER, revoked=frozenset({"old"})), BARE, {"name": "old", "replace": True}, "revoked"),
        (but(OWNER, revoked=frozenset({"box"})), BOX, {"name": "other"}, "revoked"),
        (BOX, but(OWNER, revoked=frozenset({"box"})), {"host": "other"}, "revoked"),
        (OWNER, BOX, {"name": "other"}, "other-host"),
        (OWNER, BOX, {"host": "other"}, "other-host"),
        (NEW, NEW, {}, "shared-home"),
        (NEW, but(NEW, node="twin"), {}, "shared-home"),
        (NEW, but(NEW, token_digest=b""), {}, "shared-home"),
        (OWNER, but(OWNER, node="twin"), {}, "shared-home"),
        (OWNER, but(BOX, node="twin"), {"destination": "twin", "links": LINKS}, "shared-home"),
        (OWNER, but(BOX, links=frozenset({"desk"})), {}, "linked"),
    ],
)
def test_refusals(me, peer, options, reason):
    with pytest.raises(ConnectError) as refusal:
        plan(me, peer, **options)
    assert refusal.value.reason == reason


@pytest.mark.parametrize(
    ("peer", "options", "joins", "replaces"),
    [
        (BOX, {}, False, False),
        (BOX, {"replace": True}, False, False),
        (BOX, {"destination": "alias", "links": LINKS}, False, False),
        (but(BOX, node="moved"), {"links": LINKS, "replace": True}, False, False),
        (but(BOX, node="renamed", system="Darwin"), {"destination": "alias", "links": LINKS}, False, False),
        (but(BOX, has_login=False), {}, True, False),
        (but(BARE, is_joining=True), {}, True, False),
        (BARE, {"replace": True}, True, True),
        (BARE, {"name": "new", "replace": True}, True, False),
    ],
)
def test_what_is_left_to_do(peer, options, joins, replaces):
    found = plan(OWNER, peer, **options)
    assert (found.founds, found.is_owner, found.joins, found.replaces) == (False, True, joins, replaces)


def connected(own, grants):
    """Return the owner's description after box has connected to it. The fleet also has a third host."""
    members = {**MEMBERS, "third": Member(DEFAULT_GRANTS, frozenset())}
    members = {host: but(one, grants=one.grants | grants.get(host, set())) for host, one in members.items()}
    owner = but(OWNER, members=members, profiles=("coder",))
    for change in grant_changes(own, plan(BOX, owner, "desk"), BOX, owner):
        before = members[change.host].grants
        after = before - change.grants if change.removes else before | change.grants
        members[change.host] = but(members[change.host], grants=after)
    return owner


@pytest.mark.parametrize("own", [None, False, True])
def test_connect_gives_no_control_over_a_third_host(own):
    owner = connected(own, {})
    assert control_of(owner, "box", "desk") - {"own"} == {"manage:desk", "pause@desk", "spawn:coder@desk"}
    assert bool(control_of(owner, "desk", "box")) == bool(own)
    assert control_of(owner, "box", "third") == control_of(owner, "desk", "third") == set()


EARLIER = OWN_GRANTS | {"peek", "interrupt", "approve", "spawn:coder", "manage:third"}


def test_one_way_narrows_a_hubs_earlier_grants_to_the_hosts_that_it_manages():
    owner = connected(False, {"desk": EARLIER | {"manage:box"}, "box": OWN_GRANTS, "third": OWN_GRANTS})
    assert control_of(owner, "desk", "box") == set()
    assert control_of(owner, "desk", "third") == {"own", "manage:third", "pause@third", "spawn:coder@third"}


def test_earlier_grants_stay_unless_they_are_narrowed_on_request():
    assert connected(None, {"desk": EARLIER}).members["desk"].grants == DEFAULT_GRANTS | EARLIER


def test_own_is_remembered():
    assert "manage:box" in connected(None, {"desk": OWN_GRANTS, "box": OWN_GRANTS}).members["desk"].grants


@pytest.mark.parametrize(
    ("me", "peer"), [(LONE, but(LONE, key=b"x")), (LONE, NEW), (NEW, LONE), (NEW, but(NEW, token_digest=b"x"))]
)
def test_machines_with_the_same_name_and_user_can_connect(me, peer):
    assert plan(me, peer).joins
