"""Rotation requests, and what they may change in a fleet."""

import textwrap

import msgspec
import pytest

from fleettrio.errors import ConfigError
from fleettrio.wire.fleet import HostKey, solo_fleet
from fleettrio.wire.plain import dump_plain, load_plain
from fleettrio.wire.rotation import MAX_GENERATION, apply_request, from_line, read_request, sign_request, to_line
from fleettrio.wire.signing import Signer

ONE, TWO, THREE, STRANGER = (bytes([number]) * 32 for number in range(4))
ADD_TWO = sign_request("beta", 2, TWO, previous_seed=ONE)
RETIRE_ONE = sign_request("beta", 2, TWO, retire=1)


def public(seed):
    return Signer("test", "beta", 1, seed).public_key


def after(*requests, gen=1):
    fleet = solo_fleet("test", HostKey("beta", gen, public(ONE)))
    for request in requests:
        fleet = apply_request(fleet, read_request(request))
    return fleet


def test_both_generations_are_valid_until_the_old_one_is_retired():
    both, retired = after(ADD_TWO), after(ADD_TWO, RETIRE_ONE)
    assert [both.key("beta", gen) for gen in (1, 2)] == [public(ONE), public(TWO)]
    assert [retired.key("beta", gen) for gen in (1, 2)] == ["revoked", public(TWO)]
    assert retired.trusts("beta")
    assert retired.grants("beta") == after().grants("beta")


@pytest.mark.parametrize("replayed", [ADD_TWO, RETIRE_ONE])
def test_a_replay_changes_nothing(replayed):
    fleet = after(ADD_TWO, RETIRE_ONE, sign_request("beta", 3, THREE, previous_seed=TWO))
    assert apply_request(fleet, read_request(replayed)) is fleet


@pytest.mark.parametrize(
    "requests",
    [
        pytest.param([sign_request("beta", 2, TWO, previous_seed=STRANGER)], id="wrong old key"),
        pytest.param([sign_request("beta", 2, TWO)], id="no old key"),
        pytest.param([sign_request("gamma", 2, TWO, previous_seed=ONE)], id="unknown host"),
        pytest.param([sign_request("beta", 3, TWO, previous_seed=ONE)], id="skipped generation"),
        pytest.param([RETIRE_ONE], id="retired by an unlisted key"),
        pytest.param([ADD_TWO, sign_request("beta", 2, STRANGER, previous_seed=ONE)], id="second successor"),
        pytest.param([ADD_TWO, sign_request("beta", 3, STRANGER, previous_seed=ONE)], id="added by the old key"),
        pytest.param([ADD_TWO, sign_request("beta", 2, TWO, retire=2)], id="retired by itself"),
        pytest.param([ADD_TWO, sign_request("beta", 3, ONE, retire=2)], id="retired by the old key"),
    ],
)
def test_invalid_requests_are_refused(requests):
    fleet = after(*requests[:-1])
    with pytest.raises(ConfigError):
        apply_request(fleet, read_request(requests[-1]))


def test_a_revoked_key_rotates_nothing():
    revoked = msgspec.structs.replace(after(), revoked=frozenset({("beta", 1)}))
    with pytest.raises(ConfigError):
        apply_request(revoked, read_request(ADD_TWO))


def test_generations_are_limited():
    with pytest.raises(ConfigError):
        after(sign_request("beta", MAX_GENERATION + 1, TWO, previous_seed=ONE), gen=MAX_GENERATION)


@pytest.mark.parametrize("change", [{"host": "gamma"}, {"gen": 3}, {"retire": 1}, {"key": public(STRANGER)}])
def test_every_field_is_signed(change):
    with pytest.raises(ConfigError):
        read_request(dump_plain({**load_plain(ADD_TWO, what="request", limit=1024, depth=2), **change}))


def test_a_line_survives_wrapping_but_not_truncation():
    line = to_line(ADD_TWO)
    assert from_line(textwrap.fill(line, 60, initial_indent="> ", subsequent_indent="> ")) == ADD_TWO
    for length in range(len(line)):
        with pytest.raises(ConfigError):
            read_request(from_line(line[:length]))
