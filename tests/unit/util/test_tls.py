"""Whom the TLS clients trust, shown with real handshakes."""

import ssl

import pytest

from fleettrio._util.tls import client_context
from fleettrio.daemon.broker.login import tls_context
from fleettrio.errors import ConfigError
from fleettrio.testing.certificates import make_certificates
from tests.support.handshakes import handshake


@pytest.fixture(autouse=True)
def _without_variables(monkeypatch):
    for name in ("SSL_CERT_FILE", "SSL_CERT_DIR"):
        monkeypatch.delenv(name, raising=False)


@pytest.mark.parametrize("create", [client_context, tls_context])
def test_python_without_authorities_of_its_own_trusts_the_systems(tmp_path, monkeypatch, create):
    make_certificates(tmp_path, "broker.example")
    with pytest.raises(ssl.SSLCertVerificationError):
        handshake(create(""), tmp_path)

    missing = str(tmp_path / "missing")
    paths = ssl.get_default_verify_paths()._replace(openssl_cafile=missing, openssl_capath=missing)
    monkeypatch.setattr(ssl, "get_default_verify_paths", lambda: paths)
    monkeypatch.setattr("httpcore2._ssl.CA_FILE_CANDIDATES", [str(tmp_path / "ca.pem")])
    context = create("")

    handshake(context, tmp_path)
    assert context.verify_flags & ssl.VERIFY_X509_STRICT
    with pytest.raises(ssl.SSLCertVerificationError, match="mismatch"):
        handshake(context, tmp_path, "other.example")


def test_variable_replaces_the_systems_store_and_is_named_if_it_is_wrong(tmp_path, monkeypatch):
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "ca.pem"))
    with pytest.raises(ConfigError, match="SSL_CERT_FILE"):
        tls_context("")

    make_certificates(tmp_path, "broker.example")
    handshake(tls_context(""), tmp_path)
