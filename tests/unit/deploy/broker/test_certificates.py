import contextlib
import datetime as dt
import ssl

import pytest

from fleettrio.deploy.broker.certificates import RENEW_BEFORE, SERVER_LIFE, ensure_certificates, server_expiry
from fleettrio.deploy.broker.settings import BrokerFiles, Settings
from fleettrio.errors import ConfigError

NOW = dt.datetime.now(dt.UTC)
DAY = dt.timedelta(days=1)
NAMES = ("desk.example", "192.0.2.7", "2001:db8::7")


@pytest.fixture
def files(home):
    files = BrokerFiles(home / "broker")
    assert ensure_certificates(files, NAMES, NOW)
    files.write_settings(Settings(user="desk"))
    return files


def handshake(files, name):
    """Connect in memory, with the strict verification of Python."""
    trust = ssl.create_default_context(cafile=files.ca_file)
    trust.verify_flags |= ssl.VERIFY_X509_STRICT
    identity = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    identity.load_cert_chain(files.server_file)
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    client, server = trust.wrap_bio(down, up, server_hostname=name), identity.wrap_bio(up, down, server_side=True)
    for side in (client, server):
        with contextlib.suppress(ssl.SSLWantReadError):
            side.do_handshake()
    client.do_handshake()


@pytest.mark.parametrize("name", NAMES)
def test_certificate_passes_strict_verification(files, name):
    handshake(files, name)


def test_changed_names_get_a_new_certificate_from_the_same_authority(files):
    authority = files.ca_file.read_bytes()
    assert ensure_certificates(files, ("other.example",), NOW)
    handshake(files, "other.example")
    with pytest.raises(ssl.SSLCertVerificationError):
        handshake(files, NAMES[0])
    assert files.ca_file.read_bytes() == authority


def test_authority_is_small_enough_for_an_invitation(files):
    assert len(ssl.PEM_cert_to_DER_cert(files.ca_file.read_text())) < 400


@pytest.mark.parametrize(
    ("age", "is_renewed"),
    [(SERVER_LIFE - RENEW_BEFORE - DAY, False), (SERVER_LIFE - RENEW_BEFORE + DAY, True), (-30 * DAY, True)],
)
def test_certificate_is_renewed_before_expiry_and_after_a_wrong_clock(files, age, is_renewed):
    assert ensure_certificates(files, NAMES, NOW + age) is is_renewed
    assert server_expiry(files) > NOW + age + RENEW_BEFORE


def test_damaged_server_certificate_is_replaced(files):
    files.server_file.write_bytes(files.server_file.read_bytes()[:-100])
    assert server_expiry(files) is None
    assert ensure_certificates(files, NAMES, NOW)
    handshake(files, NAMES[0])


@pytest.mark.parametrize("lost", ["ca_file", "ca_key_file"])
def test_lost_authority_is_reported_and_not_replaced(files, lost):
    getattr(files, lost).unlink()
    with pytest.raises(ConfigError):
        ensure_certificates(files, NAMES, NOW)
    assert not getattr(files, lost).exists()
