"""The operator learns of each right that another host gains over this one."""

from tests.support.core.builders import fleet_of, pair


def member():
    _, _, beta = pair()
    beta.tells_of_rights = True
    beta.fleet = granting(["pause"])
    beta.start()
    return beta


def granting(alpha, beta=()):
    return fleet_of(("alpha", "beta"), rev=2, grants={"alpha": alpha, "beta": beta})


def notices(host):
    return [host.bodies[key].decode() for key, row in host.ledger.items() if row.gid == host.gid("human")]


def test_only_new_rights_are_reported_and_only_once():
    beta = member()
    assert notices(beta) == []
    for _ in range(2):
        beta.trust(granting(["pause", "peek", "spawn:coder"]))
        beta.start()
    beta.trust(granting(["peek"]))
    [text] = notices(beta)
    assert "(alpha: peek, spawn:coder)" in text


def test_own_is_reported_once_it_applies_here():
    beta = member()
    beta.trust(granting(["own"]))
    assert notices(beta) == []
    beta.trust(granting(["own"], ["own"]))
    assert "(alpha: peek, interrupt, approve)" in notices(beta)[0]


def test_right_gained_while_the_daemon_was_stopped_is_reported():
    beta = member()
    beta.fleet = granting(["stop"])
    beta.start()
    assert "(alpha: stop)" in notices(beta)[0]


def test_refused_steering_is_no_right():
    beta = member()
    beta.allows_steering = False
    beta.start()
    beta.trust(granting(["pause", "approve"]))
    assert (notices(beta), beta.gateway.trust.rights()) == ([], {"alpha": ["pause"]})
