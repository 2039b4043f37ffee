"""Read a broker password and CA certificates from the user's files, and store this host's own copies."""

import dataclasses
import os
import re
import ssl
from pathlib import Path

from fleettrio._util.usertext import UnreadableText, decode_lenient, decode_text
from fleettrio.errors import ConfigError
from fleettrio.identity.private_files import read_secret, write_private

_CERTIFICATE = re.compile("-----BEGIN CERTIFICATE-----.*?-----END CERTIFICATE-----", re.DOTALL)


@dataclasses.dataclass(frozen=True, slots=True)
class LoginFiles:
    """A password and CA certificates (DER), to be stored in `folder`. Either may be empty."""

    folder: Path
    password: str = dataclasses.field(repr=False)
    ca: tuple[bytes, ...]

    def settings(self) -> dict[str, str]:
        """Return the `[broker]` settings that name the files."""
        settings = {}
        if self.password:
            settings["password_file"] = str(self._password_file)
        if self.ca:
            settings["ca_file"] = str(self._ca_file)
        return settings

    def write(self) -> None:
        if self.password:
            _write_through_link(self._password_file, f"{self.password}\n")
        if self.ca:
            _write_through_link(self._ca_file, "".join(map(ssl.DER_cert_to_PEM_cert, self.ca)))

    @property
    def _password_file(self) -> Path:
        return self.folder / "broker.password"

    @property
    def _ca_file(self) -> Path:
        return self.folder / "broker-ca.pem"


def _write_through_link(path: Path, text: str) -> None:
    write_private(Path(os.path.realpath(path)), text.encode(), replace=True)


def read_password_file(file: str) -> str:
    """Return the password in a private file. Raise `ConfigError` if there is none."""
    try:
        password = decode_text(read_secret(Path(file).absolute())).rstrip("\r\n")
    except UnreadableText as error:
        raise ConfigError([f"{file}: {error}"]) from None
    if not password:
        raise ConfigError([f"{file} is empty"], hint="write the broker password to it")
    return password


def read_certificates(file: str, source: str) -> tuple[bytes, ...]:
    """Return the certificates in a PEM file, and nothing else that it may contain, such as a private key.

    Raise `ConfigError` unless it has at least one. `source` is the option or setting that named the file.
    """
    hint = f"copy the certificate of the broker's CA, in PEM format, to {file}"
    try:
        text = decode_lenient(Path(file).read_bytes())
    except OSError as error:
        raise ConfigError([f"{source}: {file} cannot be read: {error.strerror}"], hint=hint) from None
    try:
        certificates = tuple(map(ssl.PEM_cert_to_DER_cert, _CERTIFICATE.findall(text)))
    except ValueError:
        raise ConfigError([f"{source}: {file} has a damaged certificate"], hint=hint) from None
    if not certificates:
        raise ConfigError([f"{source}: {file} has no certificate"], hint=hint)
    return certificates
