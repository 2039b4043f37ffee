import msgspec
import pytest

from fleettrio.ssh.description import Description, Member
from fleettrio.ssh.links import Link
from fleettrio.ssh.plan import Request, grant_changes, make_plan
from fleettrio.ssh.shell import ConnectError
from fleettrio.wire.fleet import DEFAULT_GRANTS, OWN_GRANTS

but = msgspec.structs.replace
LONE = Description(node="Anns-Laptop", token_file="/t", host="anns-laptop", key=b"l")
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


def test_one_way_from_a_member_leaves_the_owners_grants():
    owner = but(OWNER, members={host: but(one, grants=one.grants | OWN_GRANTS) for host, one in MEMBERS.items()})
    changes = grant_changes(False, plan(BOX, owner, "desk"), BOX, owner)
    assert [(each.host, sorted(each.grants), each.removes) for each in changes] == [
        ("box", ["approve", "interrupt", "manage:desk", "peek"], False),
        ("box", ["own"], True),
    ]
    added = grant_changes(None, plan(BOX, owner, "desk"), BOX, owner)
    assert [(each.host, each.grants) for each in added] == [("box", {"manage:desk"}), ("desk", {"manage:box"})]
