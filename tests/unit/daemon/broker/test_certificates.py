"""The documented certificate recipe, and the remedy for each way that verification fails."""

import datetime as dt
import re
import ssl
import subprocess
from pathlib import Path

import pytest
import trustme

from fleettrio.daemon.broker.login import tls_context, tls_fix
from fleettrio.testing.certificates import make_certificates
from tests.support import handshakes

MANUAL = Path(__file__).parents[4] / "docs" / "how-to" / "deploy.md"


def handshake(folder, name="hub.example"):
    handshakes.handshake(tls_context(str(folder / "ca.pem")), folder, name)


def passes_documented_check(folder):
    command = re.search(r"`(openssl verify .*?)`", MANUAL.read_text())[1]
    return subprocess.run(command.split(), cwd=folder, capture_output=True, check=False).returncode == 0


def remedy(folder, name="hub.example"):
    with pytest.raises(ssl.SSLCertVerificationError) as failed:
        handshake(folder, name)
    return tls_fix(failed.value.verify_code)


def follow_recipe(folder, without=()):
    script = re.search(r"```sh\n(name=.*?)```", MANUAL.read_text(), re.DOTALL)[1]
    lines = [line for line in script.splitlines() if not line.startswith(without)]
    subprocess.run(["sh", "-ec", "\n".join(lines)], cwd=folder, check=True, capture_output=True)


def test_documented_recipe_passes_strict_verification(tmp_path):
    follow_recipe(tmp_path)
    handshake(tmp_path)
    assert passes_documented_check(tmp_path)


@pytest.mark.release
def test_ca_without_key_usage_points_to_the_recipe(tmp_path):
    follow_recipe(tmp_path, without="keyUsage")
    assert "keyUsage" in remedy(tmp_path)
    assert not passes_documented_check(tmp_path)


def test_wrong_name_and_unknown_ca_have_their_own_remedies(tmp_path):
    make_certificates(tmp_path, "hub.example")
    handshake(tmp_path)
    assert "subjectAltName" in remedy(tmp_path, "other.example")
    assert "subjectAltName" in remedy(tmp_path, "127.0.0.1")
    trustme.CA().cert_pem.write_to_path(tmp_path / "ca.pem")
    assert "ca_file" in remedy(tmp_path)


def test_expired_certificate_must_be_renewed(tmp_path):
    authority = trustme.CA()
    server = authority.issue_cert("hub.example", not_after=dt.datetime(2001, 1, 1, tzinfo=dt.UTC))
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    server.cert_chain_pems[0].write_to_path(tmp_path / "server.pem")
    server.private_key_pem.write_to_path(tmp_path / "server.key")
    assert "renew" in remedy(tmp_path)
