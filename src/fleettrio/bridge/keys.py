"""The key files `host-id`, `identity` and `trusted/<host>`, and the public line that operators exchange.

Errors never quote their input, which could be a private key.
"""

import os
import re
import shlex
import stat
from pathlib import Path

import msgspec
from nacl.bindings import crypto_core_ed25519_is_valid_point
from nacl.signing import SigningKey

from fleettrio._util.files import read_regular
from fleettrio._util.usertext import UnreadableText, decode_text, first_invisible, strip_invisible
from fleettrio.bridge.amq.names import GENERATION, NAME, NAME_RULE, is_name
from fleettrio.bridge.amq.root import Root
from fleettrio.errors import ConfigError
from fleettrio.identity.private_files import READ_LIMIT, write_private

_KEY = "[0-9a-fA-F]{64}"
_DECORATION = " \t\r\n>|*\\'\"`‘’“”"
"""What terminals, mail and chat programs add to a line that they wrap or quote."""


class PublicKey(msgspec.Struct, frozen=True):
    """A host's Ed25519 public key, in hexadecimal."""

    host: str
    generation: str
    public: str

    @property
    def line(self) -> str:
        return f"host={self.host} generation={self.generation} public={self.public}"

    @property
    def record(self) -> str:
        """The contents of `trusted/<host>`, in the only form that `amq-bridge` 0.68 reads."""
        return f"generation {self.generation}\npublic {self.public}\n"


class Identity(msgspec.Struct, frozen=True):
    """This host's signing key."""

    host: str
    generation: str
    key: SigningKey

    @property
    def public_key(self) -> PublicKey:
        return PublicKey(self.host, self.generation, self.key.verify_key.encode().hex())


def parse_public_line(text: str) -> PublicKey:
    """Parse the output of `identity public`, which may be wrapped, quoted or surrounded by other text."""
    kept = [index for index, c in enumerate(text) if c not in _DECORATION and not first_invisible(c)]
    compact = "".join(text[index] for index in kept)
    match = re.search(f"host=({NAME})generation=({GENERATION})public=({_KEY})", compact)
    hint = "copy the whole line that `fleettrio-bridge identity public` prints on the other host"
    if compact.count("public=") > 1:
        raise ConfigError(["the text has more than one public line"], hint="add one host at a time")
    if match is None or text[kept[match.end() - 1] + 1 :][:1].isalnum():
        problem = "the public line is incomplete or damaged" if "host=" in compact else "not a public line"
        raise ConfigError([f"{problem}; expected `host=NAME generation=N public=<64 hex digits>`"], hint=hint)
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
        return decode_text(read_regular(path, READ_LIMIT))
    except FileNotFoundError:
        return None
    except OSError as error:
        raise ConfigError([f"{path} cannot be read: {error.strerror}"]) from None
    except UnreadableText as error:
        raise ConfigError([f"{path}: {error}"]) from None


def read_host_id(root: Root) -> str:
    text = read_private_text(root.host_id_file)
    if text is None:
        raise ConfigError([f"{root.path} is not a bridge root"], hint="run `fleettrio-bridge init`, or check --root")
    if not is_name(host := strip_invisible(text)):
        raise ConfigError([f"{root.host_id_file} must contain only a host name ({NAME_RULE})"])
    return host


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
    _write_key(root.identity_file, record.encode(), replace=replace)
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
    _write_key(root.trusted / key.host, key.record.encode(), replace=True)


def _write_key(path: Path, data: bytes, *, replace: bool) -> None:
    if path.is_symlink():  # keys are never read through one
        raise ConfigError([f"{path} is a symlink; nothing was written"], hint=f"rm {shlex.quote(str(path))}")
    write_private(path, data, replace=replace)


def _parse_record(path: Path, text: str, field: str) -> tuple[str, str]:
    lines = sorted(" ".join(map(strip_invisible, line.split())) for line in text.splitlines() if strip_invisible(line))
    match = re.fullmatch(f"generation ({GENERATION})\n{field} ({_KEY})", "\n".join(lines))
    if match is None:
        raise ConfigError(
            [f"{path} must contain exactly the lines `generation N` and `{field} <64 hex digits>`"],
            hint="restore the file, or remove it and create it again",
        )
    return match[1], match[2].lower()
