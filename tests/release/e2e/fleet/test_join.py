"""`invite` and `join`, with the managed broker on loopback and with an external broker."""

import ssl
import textwrap
from pathlib import Path

import msgspec
import pytest
import trio
import trustme

from fleettrio._util.observe import FAILPOINT_EXIT
from fleettrio._util.wallclock import OFFSET_VARIABLE
from fleettrio.config.broker import BrokerSettings
from fleettrio.config.settings import load_config
from fleettrio.core.model.topology import control_queue
from fleettrio.daemon.broker.amqp import open_adapter, open_session
from fleettrio.errors import EXPIRED, FAILED, NO_BROKER, NO_DAEMON, USAGE, LoginRefused, PermissionRefused
from fleettrio.identity.host import load_fleet
from fleettrio.identity.invitations import list_invitations
from fleettrio.identity.private_files import write_private
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.waiting import wait_until
from fleettrio.wire.invitation import INVITATION_LIFE_MS, read_invitation
from tests.support.e2e.machines import free_port, invite, machine


@pytest.fixture(scope="module")
def desk():
    with machine("desk") as host:
        host.ok("init", "--host", "desk")
        host.ok("up", "--with-broker", "--advertise", "127.0.0.1", "--port", str(free_port()))
        host.attach_filter("reviewer", "echo", "looks good")
        yield host


@pytest.fixture
def laptop():
    with machine("laptop") as host:
        yield host


def files_of(host):
    return {file: file.read_bytes() for file in host.paths.state_dir.parent.rglob("*") if file.is_file()}


def refusal(owner, host, line, *options, env=None):
    """Return the exit code and reason of a join that must fail and change nothing on either host."""
    before = files_of(host), owner.paths.fleet_file.read_bytes()
    result = host.cli("join", line, "--json", *options, env=env)
    assert (files_of(host), owner.paths.fleet_file.read_bytes()) == before
    assert result.json()["joined"] is False
    return result.code, result.json()["reason"]


def changed(line, **fields):
    return msgspec.structs.replace(read_invitation(line), **fields).line()


def declare_control_queue(settings, host):
    async def declare():
        async with open_adapter(), open_session(settings, 1) as session:
            await session.declare((), control_queue(host)[:1], ())

    trio.run(declare)


def wait_closed(owner, line):
    wanted = read_invitation(line).id
    wait_until("closed", lambda: any(each.id == wanted and each.is_closed for each in list_invitations(owner.paths)))


def test_wrapped_line_joins_once_with_a_least_privilege_login(desk, laptop):
    line = invite(desk, "first", "--grants", "send,reply")
    mail = "Grüße! Run this:\n> " + "\n> ".join(textwrap.wrap(line, 72)) + "\n\nThanks"
    assert laptop.ok("join", "--json", given=mail.encode("cp1252")).json()["host"] == "first"
    assert "looks good" in laptop.ok("send", "reviewer@desk", "please review", "--wait").text
    assert load_fleet(laptop.paths).grants("first") == {"send", "reply"}

    own = load_config(laptop.env).broker()
    declare_control_queue(own, "first")
    with pytest.RaisesGroup(PermissionRefused, allow_unwrapped=True, flatten_subgroups=True):
        declare_control_queue(own, "desk")
    password, invitation = Path(own.password_file).read_bytes().strip(), read_invitation(line)
    seed = msgspec.json.decode(laptop.paths.key_file.read_bytes())["seed"].encode()
    assert not [file for file, data in files_of(desk).items() if password in data or seed in data]

    wait_closed(desk, line)
    user, secret = invitation.temporary_login
    for login in (user, "first"):
        uri = invitation.uris[0].replace("//", f"//{login}:{secret}@")
        with pytest.RaisesGroup(LoginRefused, allow_unwrapped=True, flatten_subgroups=True):
            declare_control_queue(BrokerSettings(uris=(uri,), ca_file=own.ca_file), "first")
    with machine("other") as other:
        assert refusal(desk, other, line) == (FAILED, "used")
    assert laptop.cli("join", line, "--json").json()["reason"] == "used"


def test_bad_invitations_change_nothing_and_leave_the_good_one_usable(desk, laptop):
    line = invite(desk, "second")
    other_ca = ssl.PEM_cert_to_DER_cert(trustme.CA().cert_pem.bytes().decode())
    late = {OFFSET_VARIABLE: str(INVITATION_LIFE_MS + 1000)}
    assert refusal(desk, laptop, line, env=late) == (EXPIRED, "expired")
    assert refusal(desk, laptop, line[:-30]) == (FAILED, "truncated")
    assert refusal(desk, laptop, line[:100] + line[100:110][::-1] + line[110:]) == (FAILED, "altered")
    assert refusal(desk, laptop, changed(line, expires_at=2**50)) == (FAILED, "altered")
    assert refusal(desk, laptop, changed(line, ca=(other_ca,))) == (FAILED, "certificate")
    closed_port = (f"amqps://127.0.0.1:{free_port()}/fleet",)
    assert refusal(desk, laptop, changed(line, uris=closed_port)) == (NO_BROKER, "broker-unreachable")

    desk.ok("down", "--keep-broker")
    try:
        assert refusal(desk, laptop, line) == (NO_BROKER, "owner-offline")
        assert desk.cli("invite", "third").code == NO_DAEMON
    finally:
        desk.ok("up", "--wait-ready")
    laptop.ok("join", line)


@pytest.mark.parametrize("step", ["J1-requested", "J2-accepted", "J3-identity"])
def test_interrupted_join_continues_and_admits_no_second_key(desk, laptop, step):
    name = step.lower()
    line = invite(desk, name)
    assert laptop.cli("join", line, env={"FLEETTRIO_FAILPOINT": step}).code == FAILPOINT_EXIT
    rev = load_fleet(desk.paths).rev
    with machine("other") as other:
        assert refusal(desk, other, line) == (FAILED, "used")
    laptop.ok("up")  # an agent's start-up may do this in between
    laptop.ok("join", line)
    assert "looks good" in laptop.ok("send", "reviewer@desk", "please review", "--wait").text
    assert load_fleet(desk.paths).rev == rev


def test_standalone_host_keeps_its_agents_and_messages(desk, laptop):
    laptop.ok("init", "--host", "old-name")
    laptop.ok("up")
    laptop.attach_filter("helper", "echo", "still here")
    laptop.ok("send", "human", "sent before joining")
    laptop.ok("join", invite(desk, "renamed"))
    assert "sent before joining" in laptop.ok("inbox", "--take").text
    wait_until("desk sees the agent", lambda: desk.agent("helper@renamed"))
    assert "still here" in desk.ok("send", "helper@renamed", "are you there?", "--wait").text


def test_listed_host_id_admits_only_its_own_key(desk, laptop):
    laptop.ok("join", invite(desk, "listed"))
    line = invite(desk, "listed")
    with machine("other") as other:
        assert refusal(desk, other, line) == (FAILED, "host-id-taken")
    laptop.ok("join", line)
    assert "looks good" in laptop.ok("send", "reviewer@desk", "please review", "--wait").text
    assert laptop.cli("join", invite(desk, "another"), "--json").json()["reason"] == "other-host"
    assert laptop.cli("invite", "friend").code == FAILED
    assert desk.cli("invite", "desk").code == FAILED
    assert desk.cli("invite", "friend", "--user", "friend").code == USAGE


def test_join_and_send_name_a_clock_that_is_behind(desk, laptop):
    laptop.env[OFFSET_VARIABLE] = "-180000"
    assert "clock" in laptop.ok("join", invite(desk, "behind")).err
    sent = laptop.cli("send", "reviewer@desk", "hello")
    assert (sent.code, "clock" in sent.err) == (FAILED, True)


def test_invite_refuses_an_address_at_which_the_managed_broker_cannot_work(desk, laptop):
    line = invite(desk, "addressed")
    (uri,) = read_invitation(line).uris
    unlisted = desk.cli("invite", "addressed", "--broker", uri.replace("127.0.0.1", "127.0.0.2"))
    assert (unlisted.code, unlisted.err.count("--advertise")) == (FAILED, 2)
    for wrong in (uri.replace("amqps", "amqp"), uri.replace("/fleet", "/other")):
        assert desk.cli("invite", "addressed", "--broker", wrong).code == FAILED
    short = laptop.cli("join", changed(line, uris=(uri.replace("127.0.0.1", "127.1"),)))  # not in the certificate
    assert (short.code, "--advertise" in short.err, "clock" in short.err) == (FAILED, True, False)
    laptop.ok("join", invite(desk, "addressed", "--broker", uri.replace("127.0.0.1", "LOCALHOST")))


def test_external_broker_uses_an_existing_login(broker, laptop):
    with Fleet(broker, "alpha", later=("laptop", "beta")) as fleet:
        alpha, (user, password) = fleet["alpha"], fleet.logins["laptop"]
        file, wrong = fleet.folder / "password", fleet.folder / "wrong"
        write_private(file, password.encode(), replace=True)
        write_private(wrong, b"wrong", replace=True)
        assert alpha.cli("invite", "laptop").code == USAGE
        write_private(latin := fleet.folder / "latin", "größe".encode("cp1252"), replace=True)
        unreadable = alpha.cli("invite", "laptop", "--user", user, "--password-file", str(latin))
        assert (unreadable.code, str(latin) in unreadable.err) == (FAILED, True)

        replaced = invite(alpha, "laptop", "--user", user, "--password-file", str(file))
        line = invite(alpha, "laptop", "--user", user)
        assert read_invitation(line).password == ""
        assert refusal(alpha, laptop, replaced) == (FAILED, "withdrawn")
        assert refusal(alpha, laptop, line, "--password-file", str(wrong)) == (FAILED, "refused-login")
        assert laptop.cli("join", line).code == USAGE
        laptop.ok("join", line, "--password-file", str(file))
        laptop.ok("ping", "alpha")
        with machine("other") as other:
            assert refusal(alpha, other, line, "--password-file", str(file)) == (FAILED, "used")


def test_invite_reads_a_ca_file_with_comments_in_another_encoding(broker):
    with Fleet(broker, "alpha") as fleet:
        alpha, file, pem = fleet["alpha"], fleet.folder / "ca.pem", trustme.CA().cert_pem.bytes()
        file.write_bytes("# Autorité\n".encode("cp1252") + pem)
        alpha.configure(fleet.uri(), *fleet.logins["alpha"], more=f'ca_file = "{file}"')
        line = invite(alpha, "laptop", "--user", "laptop")
        assert read_invitation(line).ca == (ssl.PEM_cert_to_DER_cert(pem.decode()),)
        file.write_bytes(pem.replace(b"\n", b"\n\xe9", 1))
        assert alpha.cli("invite", "laptop", "--user", "laptop").code == FAILED


def test_owner_enforces_the_expiry_whatever_the_new_hosts_clock_says(broker, laptop):
    with Fleet(broker, "alpha", later=("laptop",)) as fleet:
        alpha, (user, password) = fleet["alpha"], fleet.logins["laptop"]
        early = {OFFSET_VARIABLE: str(-INVITATION_LIFE_MS - 1000)}
        uri = fleet.uri().replace("//", f"//{user}:{password}@")
        line = alpha.cli("invite", "laptop", "--broker", uri, env=early).text
        assert refusal(alpha, laptop, line, env=early) == (EXPIRED, "expired")
