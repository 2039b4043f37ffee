"""Invitation lines, join requests and join responses."""

import textwrap

import msgspec
import nacl.signing
import pytest

from fleettrio.errors import ConfigError
from fleettrio.wire.enrolment import JoinRequest, JoinResponse, read_request, read_response, sign_request, sign_response
from fleettrio.wire.invitation import MAX_INVITATION, Invitation, JoinRefused, read_invitation

HOST_SEED, OWNER_SEED = b"\1" * 32, b"\2" * 32
HOST_KEY, OWNER_KEY = (bytes(nacl.signing.SigningKey(seed).verify_key) for seed in (HOST_SEED, OWNER_SEED))
INVITATION = Invitation(
    fleet_id="home",
    host="laptop",
    owner=OWNER_KEY,
    secret=b"\3" * 32,
    expires_at=1_800_000_000_000,
    uris=("amqps://desk.example:5671/fleet",),
    ca=(bytes(range(100)),),
)
LINE = INVITATION.line()
REQUEST = JoinRequest(
    invitation=INVITATION.id, digest=INVITATION.digest, key=HOST_KEY, gen=1, password_hash="", nonce="0" * 16
)


def reason_for(text):
    with pytest.raises(JoinRefused) as refusal:
        read_invitation(text)
    return refusal.value.reason


@pytest.mark.parametrize("width", [3, 72])
@pytest.mark.parametrize("joint", ["\n", "\r\n> > ", " ", " \\\n  ", "=\r\n", "\u200b", "\xad", " │\n│ "])
def test_wrapped_line_is_read(width, joint):
    assert read_invitation(joint.join(textwrap.wrap(LINE, width))) == INVITATION


@pytest.mark.parametrize("frame", ["`{}`", "“{}”.", "```\n{}\n```", "Hi, run: fleettrio join {}\n\nThanks\n-- \nB"])
@pytest.mark.parametrize("host", ["a", "ab", "abc", "abcd", "abcde"])
def test_text_around_the_line_is_ignored(frame, host):
    invitation = msgspec.structs.replace(INVITATION, host=host)
    assert read_invitation(frame.format(invitation.line())) == invitation


def test_automatic_corrections_are_ignored():
    assert read_invitation(LINE.upper().replace("-", "‑")) == INVITATION


def test_every_truncation_is_reported_as_such():
    assert {reason_for(LINE[:length] + "…") for length in range(len("ft-invite-1:"), len(LINE))} == {"truncated"}


def test_every_altered_character_is_detected():
    start = len("ft-invite-1:")
    for at in range(start, len(LINE)):
        for wrong in ("1", "a" if LINE[at] != "a" else "b"):
            expected = ("altered", "truncated") if at < start + 4 else ("altered",)  # the first four hold the length
            assert reason_for(LINE[:at] + wrong + LINE[at + 1 :]) in expected


@pytest.mark.parametrize("text", ["", "ft-host-1:abc", f"{LINE}\n{LINE}"])
def test_text_without_exactly_one_invitation_is_refused(text):
    assert reason_for(text) == "not-an-invitation"


@pytest.mark.parametrize("change", [{"host": "../x"}, {"fleet_id": "A"}, {"secret": b"x" * 65}, {"uris": 3}])
def test_invalid_field_is_refused_despite_a_valid_checksum(change):
    assert reason_for(msgspec.structs.replace(INVITATION, **change).line()) == "altered"


def test_oversized_invitation_is_not_issued():
    with pytest.raises(ConfigError):
        msgspec.structs.replace(INVITATION, ca=(bytes(MAX_INVITATION),)).line()


def test_request_needs_the_secret_and_not_just_the_temporary_login():
    password = bytes.fromhex(INVITATION.temporary_login[1])
    for key, is_valid in ((INVITATION.mac_key, True), (password, False)):
        request, mac = read_request(sign_request(REQUEST, HOST_SEED, key))
        assert request == REQUEST
        assert request.has_mac(mac, INVITATION.mac_key) is is_valid


def test_request_needs_the_private_half_of_its_key():
    assert read_request(sign_request(REQUEST, OWNER_SEED, INVITATION.mac_key)) is None


def test_damaged_request_is_never_authentic():
    data = sign_request(REQUEST, HOST_SEED, INVITATION.mac_key)
    for at in range(len(data)):
        for damaged in (data[:at], data[:at] + bytes([data[at] ^ 1]) + data[at + 1 :]):
            received = read_request(damaged)
            assert received is None or not received[0].has_mac(received[1], INVITATION.mac_key)


def test_response_must_be_the_owners_and_for_this_request():
    response = JoinResponse(nonce=REQUEST.nonce, fleet_file=b"file")
    assert read_response(sign_response(response, OWNER_SEED), OWNER_KEY, REQUEST) == response
    assert read_response(sign_response(response, HOST_SEED), OWNER_KEY, REQUEST) is None
    assert read_response(sign_response(JoinResponse(nonce="1" * 16), OWNER_SEED), OWNER_KEY, REQUEST) is None
    assert read_response(b"\xff", OWNER_KEY, REQUEST) is None
