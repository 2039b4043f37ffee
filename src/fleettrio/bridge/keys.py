"""The key files `host-id`, `identity` and `trusted/<host>`, and the public line that operators exchange.

Errors never quote their input, which could be a private key.
"""

from __future__ import annotations

import os
import re
import shlex
import stat
from pathlib import Path

import msgspec
from nacl.bindings import crypto_core_ed25519_is_valid_point
from nacl.signing import SigningKey

from fleettrio.amq.names import GENERATION, NAME, NAME_RULE, is_name
from fleettrio.amq.root import Root
from fleettrio.errors import ConfigError
from fleettrio.files import read_regular
from fleettrio.identity.private_files import READ_LIMIT, write_private

__all__ = (
    "Identity",
    "PublicKey",
    "create_identity",
    "parse_public_line",
    "read_host_id",
    "read_identity",
    "read_private_text",
    "read_trusted",
    "write_trusted",
)

_KEY = "[0-9a-fA-F]{64}"


class PublicKey(msgspec.Struct, frozen=True):
    """A host's Ed25519 public key, in hexadecimal."""

    host: str
    generation: str
    public: str

    @property
    def line(self) -> str:
        return f"host={self.host} generation={self.generation} public={self.public}"


class Identity(msgspec.Struct, frozen=True):
    """This host's signing key."""

    host: str
    generation: str
    key: SigningKey

    @property
    def public_key(self) -> PublicKey:
        return PublicKey(self.host, self.generation, self.key.verify_key.encode().hex())


def parse_public_line(text: str) -> PublicKey:
    """Parse the output of `identity public`, which a terminal, chat or mail program may have wrapped or quoted."""
    compact = re.sub(r"[\s>\\'\"`‘’“”\u200b\ufeff]", "", text)
    match = re.fullmatch(f"host=({NAME})generation=({GENERATION})public=({_KEY})", compact)
    hint = "copy the whole line that `fleettrio-bridge identity public` prints on the other host"
    if match is None:
        raise ConfigError(["not a public line; expected `host=NAME generation=N public=<64 hex digits>`"], hint=hint)
    if not crypto_core_ed25519_is_valid_point(bytes.fromhex(match[3])):
        raise ConfigError([f"the key of {match[1]} is not a valid Ed25519 public key"], hint=hint)
    return PublicKey(match[1], match[2], match[3].lower())


def read_private_text(path: Path) -> str | None:
    """Read a regular file that other users cannot access. Return None if it is missing, or raise `ConfigError`."""
    try:
        mode = path.lstat().st_mode
        if not stat.S_ISREG(mode):
            raise ConfigError([f"{path} is not a regular file"], hint="put the file itself there, not a symlink")
        if mode & 0o077:
            raise ConfigError(
                [f"{path} has mode {stat.S_IMODE(mode):04o}, but must have 0600"],
                hint=f"chmod 600 {shlex.quote(str(path))}",
            )
        return read_regular(path, READ_LIMIT).decode("utf-8-sig")
    except FileNotFoundError:
        return None
    except OSError as error:
        raise ConfigError([f"{path} cannot be read: {error.strerror}"]) from None
    except UnicodeDecodeError:
        raise ConfigError([f"{path} is not UTF-8 text"], hint="save it as UTF-8") from None


def read_host_id(root: Root) -> str:
    text = read_private_text(root.host_id_file)
    if text is None:
        raise ConfigError([f"{root.path} is not a bridge root"], hint="run `fleettrio-bridge init`, or check --root")
    if not is_name(text.strip()):
        raise ConfigError([f"{root.host_id_file} must contain only a host name ({NAME_RULE})"])
    return text.strip()


def read_identity(root: Root) -> Identity:
    host, text = read_host_id(root), read_private_text(root.identity_file)
    if text is None:
        raise ConfigError([f"{root.identity_file} does not exist"], hint="fleettrio-bridge identity init")
    generation, seed = _parse_record(root.identity_file, text, "seed")
    return Identity(host, generation, SigningKey(bytes.fromhex(seed)))


def create_identity(root: Root, *, generation: str = "", replace: bool = False) -> Identity:
    """Return this host's identity, generating a key if there is none or if `replace` is set."""
    read_host_id(root)
    if replace and not generation and os.path.lexists(root.identity_file):
        current = read_identity(root).generation
        if not current.isdecimal():
            raise ConfigError([f"generation {current} is not a number"], hint="name the next one with --generation")
        generation = str(int(current) + 1)
    record = f"generation {generation or 1}\nseed {SigningKey.generate().encode().hex()}\n"
    write_private(root.identity_file, record.encode(), replace=replace)
    return read_identity(root)


def read_trusted(root: Root, host: str) -> PublicKey | None:
    """Return the trusted key of `host`, if it has one. The file may also hold the host's public line."""
    path = root.trusted / host
    text = read_private_text(path)
    if text is None:
        return None
    if text.split()[:1] == [f"host={host}"]:
        return parse_public_line(text)
    return PublicKey(host, *_parse_record(path, text, "public"))


def write_trusted(root: Root, key: PublicKey) -> None:
    write_private(root.trusted / key.host, f"generation {key.generation}\npublic {key.public}\n".encode(), replace=True)


def _parse_record(path: Path, text: str, field: str) -> tuple[str, str]:
    lines = sorted(" ".join(line.split()) for line in text.splitlines() if line.strip())
    match = re.fullmatch(f"generation ({GENERATION})\n{field} ({_KEY})", "\n".join(lines))
    if match is None:
        raise ConfigError(
            [f"{path} must contain exactly the lines `generation N` and `{field} <64 hex digits>`"],
            hint="restore the file, or remove it and create it again",
        )
    return match[1], match[2].lower()
