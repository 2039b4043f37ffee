"""Creating and reading host lines, and key fingerprints."""

import re
import textwrap

import nacl.signing
import pytest

from fleettrio.errors import ConfigError
from fleettrio.wire.fingerprint import fingerprint, words
from fleettrio.wire.fleet import HostKey
from fleettrio.wire.hostline import host_line, read_host_line
from fleettrio.wire.wordlist import WORDS
from tests.support.envelopes import ALPHA, BETA, OWNER_SEED, signer
from tests.support.vectors.load import VECTORS

OWNER = bytes(nacl.signing.SigningKey(OWNER_SEED).verify_key)


def test_host_line_round_trips() -> None:
    line = host_line(ALPHA, 4, b"\6" * 32)
    assert "\n" not in line
    assert read_host_line(f"  {line}\n") == HostKey(ALPHA, 4, bytes(nacl.signing.SigningKey(b"\6" * 32).verify_key))


@pytest.mark.parametrize("width", [3, 40, 72, 80])
@pytest.mark.parametrize("joint", ["\n", "\r\n> > ", " ", " \\\n  ", "=\r\n", "\u200b", "\xad", " │\n│ "])
def test_wrapped_line_is_read(width: int, joint: str) -> None:
    line = host_line(ALPHA, 1, b"\6" * 32)
    assert read_host_line(joint.join(textwrap.wrap(line, width))) == read_host_line(line)


@pytest.mark.parametrize("frame", ["`{}`", "“{}”.", "<{}>", "```\n{}\n```", "Hi, my key: {}\n\nThanks\n-- \nBob"])
@pytest.mark.parametrize("host", ["a", "ab", "abc", "a" * 32])
def test_text_around_the_line_is_ignored(frame: str, host: str) -> None:
    assert read_host_line(frame.format(host_line(host, 1, b"\6" * 32))).host == host


def test_automatic_corrections_are_reversed() -> None:
    line = next(each for each in (host_line(ALPHA, gen, b"\6" * 32) for gen in range(1, 9999)) if "--" in each)
    corrected = "F" + line[1:].replace("--", "—").replace("-", "‑").replace("_", "\\_")
    assert read_host_line(corrected) == read_host_line(line)


def test_truncated_line_is_called_incomplete() -> None:
    line = host_line(ALPHA, 1, b"\6" * 32)
    for length in range(len("ft-host-1:"), len(line)):
        with pytest.raises(ConfigError, match=r"^host line: incomplete"):
            read_host_line(line[:length] + "…")


def test_two_lines_are_refused() -> None:
    with pytest.raises(ConfigError):
        read_host_line("\n".join(host_line(host, 1, b"\6" * 32) for host in (ALPHA, BETA)))


def test_frozen_host_line() -> None:
    frozen = VECTORS["hostLine"]
    assert host_line(frozen["host"], frozen["gen"], bytes.fromhex(frozen["seed"])) == frozen["line"]
    assert read_host_line(frozen["line"]) == HostKey(BETA, 1, bytes.fromhex(frozen["key"]))


def test_damage_at_any_position_is_detected() -> None:
    line = host_line(ALPHA, 1, b"\6" * 32)
    for at in range(len(line)):
        for damaged in (line[:at] + line[at + 1 :], line[:at] + ("A" if line[at] != "A" else "B") + line[at + 1 :]):
            with pytest.raises(ConfigError, match="host line"):
                read_host_line(damaged)


@pytest.mark.parametrize("line", ["", "ssh-ed25519 AAAA", "ft-host-1:", "ft-host-1:é", "ft-host-1:" + "A" * 2000])
def test_invalid_host_line_is_refused(line: str) -> None:
    with pytest.raises(ConfigError, match="host line"):
        read_host_line(line)


def test_a_host_line_for_a_reserved_name_is_refused() -> None:
    with pytest.raises(ConfigError, match="'human'"):
        read_host_line(host_line("human", 1, b"\6" * 32))


def test_fingerprint_phrase_and_hex_derive_from_the_key() -> None:
    assert len(set(WORDS)) == len(WORDS) == 256
    assert all(re.fullmatch("[a-z]{3,8}", word) for word in WORDS)
    assert len(words(OWNER).split()) == 6
    assert words(OWNER) == words(OWNER) != words(signer().public_key)
    assert re.fullmatch("([0-9a-f]{4} ){7}[0-9a-f]{4}", fingerprint(OWNER))
