"""The managed broker's certificate authority and its server certificate.

Every host pins the CA, so it is never replaced and outlives any fleet. It is also small, because invitations contain
it. Both certificates have the extensions that strict verification requires.
"""

import datetime as dt
import ipaddress
import secrets
from collections.abc import Sequence

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID

from fleettrio.deploy.broker.settings import BrokerFiles
from fleettrio.errors import ConfigError
from fleettrio.identity.private_files import read_private, write_private

SERVER_LIFE = dt.timedelta(days=365)
RENEW_BEFORE = dt.timedelta(days=120)
_CLOCK_SKEW = dt.timedelta(days=2)
_CA_VALIDITY = (
    dt.datetime(2020, 1, 1, tzinfo=dt.UTC),
    dt.datetime(9999, 12, 31, 23, 59, 59, tzinfo=dt.UTC),  # "no expiration date" in RFC 5280
)
"""Fixed dates, so that a wrong clock at set-up does no lasting harm."""
_PEM = serialization.Encoding.PEM

_Key = ec.EllipticCurvePrivateKey


def ensure_certificates(files: BrokerFiles, names: Sequence[str], now: dt.datetime) -> bool:
    """Create the CA at first use, and issue a server certificate unless the current one is good for `names`.

    Return whether one was issued. Raise `ConfigError` if the CA is damaged. The caller serialises calls.
    """
    if not files.ca_file.exists() and not files.settings_file.exists():
        _create_authority(files)
    authority, authority_key = _load_authority(files)
    alternatives = x509.SubjectAlternativeName(map(_general_name, names))
    current = _server_certificate(files)
    if current is not None and _is_good(current, authority, alternatives, now):
        return False
    key = ec.generate_private_key(ec.SECP256R1())
    certificate = (
        _builder(_name("fleettrio broker"), authority.subject, key, now - _CLOCK_SKEW, now + SERVER_LIFE)
        .add_extension(alternatives, critical=False)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(_key_usage(is_ca=False), critical=True)
        .add_extension(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH]), critical=False)
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(authority_key.public_key()), critical=False)
        .sign(authority_key, hashes.SHA256())
    )
    write_private(files.server_file, certificate.public_bytes(_PEM) + _key_pem(key), replace=True)
    return True


def server_expiry(files: BrokerFiles) -> dt.datetime | None:
    """Return when the server certificate expires, or None if it is missing or damaged."""
    certificate = _server_certificate(files)
    return None if certificate is None else certificate.not_valid_after_utc


def _create_authority(files: BrokerFiles) -> None:
    key = ec.generate_private_key(ec.SECP256R1())
    name = _name(f"fleettrio {secrets.token_hex(4)}")
    certificate = (
        _builder(name, name, key, *_CA_VALIDITY)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(_key_usage(is_ca=True), critical=True)
        .sign(key, hashes.SHA256())
    )
    write_private(files.ca_key_file, _key_pem(key), replace=True)
    write_private(files.ca_file, certificate.public_bytes(_PEM), replace=True)


def _load_authority(files: BrokerFiles) -> tuple[x509.Certificate, _Key]:
    try:
        certificate = x509.load_pem_x509_certificate(files.ca_file.read_bytes())
        key = serialization.load_pem_private_key(read_private(files.ca_key_file) or b"", None)
    except OSError, ValueError, TypeError:
        pass
    else:
        if isinstance(key, _Key) and key.public_key() == certificate.public_key():
            return certificate, key
    raise ConfigError(
        [f"the broker's certificate authority ({files.ca_file} and {files.ca_key_file.name}) is missing or damaged"],
        hint=f"restore both files from a backup; or delete them and {files.settings_file.name}, run"
        f" `fleettrio up --with-broker` with the same options, and copy the new {files.ca_file.name} to every host",
    )


def _server_certificate(files: BrokerFiles) -> x509.Certificate | None:
    data = read_private(files.server_file) or b""
    try:
        serialization.load_pem_private_key(data, None)
        return x509.load_pem_x509_certificate(data)
    except ValueError:
        return None


def _is_good(
    certificate: x509.Certificate,
    authority: x509.Certificate,
    names: x509.SubjectAlternativeName,
    now: dt.datetime,
) -> bool:
    try:
        certificate.verify_directly_issued_by(authority)
    except ValueError, InvalidSignature:
        return False
    is_current = certificate.not_valid_before_utc <= now < certificate.not_valid_after_utc - RENEW_BEFORE
    return is_current and any(extension.value == names for extension in certificate.extensions)


def _builder(
    subject: x509.Name, issuer: x509.Name, key: _Key, start: dt.datetime, end: dt.datetime
) -> x509.CertificateBuilder:
    serial = secrets.randbits(63) + 1
    builder = x509.CertificateBuilder(issuer, subject, key.public_key(), serial, start, end)
    return builder.add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)


def _name(common_name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, common_name)])


def _general_name(name: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(name))
    except ValueError:
        return x509.DNSName(name)


def _key_usage(*, is_ca: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=not is_ca,
        key_cert_sign=is_ca,
        crl_sign=False,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )


def _key_pem(key: _Key) -> bytes:
    return key.private_bytes(_PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
