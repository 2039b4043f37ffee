"""A long secret is found and masked in base64, wherever it starts and however the lines are wrapped."""

import base64

import pytest

from fleettrio.runs.git.secrets import Secrets

SECRET = b"q8Zr?>~41xWm0pLk???"
LONG_SECRET = b"MIIEvQIBADANBgkqhkiG9w0BAQEFAASC" * 4


def secrets_with(monkeypatch, *values, base=b""):
    secrets = Secrets(dict.fromkeys(values, "KEY in .env"), None)
    monkeypatch.setitem(vars(secrets), "_in_base", secrets.candidates(base))
    return secrets


@pytest.mark.parametrize("others", [0, 60])
@pytest.mark.parametrize("encode", [base64.b64encode, base64.urlsafe_b64encode])
def test_each_alignment_is_found_and_masked(monkeypatch, encode, others):
    secrets = secrets_with(monkeypatch, SECRET, *(b"other-value-%d" % n for n in range(others)))
    for data in (user + SECRET + rest for user in (b"", b"ann:", b"anna:") for rest in (b"", b"\n", b"@db")):
        assert secrets.origins_of(secrets.find(encode(data))) == {"KEY in .env, as base64"}
    assert secrets.mask(f"Basic {encode(b'ann:' + SECRET).decode()}") == "Basic YW5uOn[secret]8="


@pytest.mark.parametrize("line_break", [b"\n", b"\r\n", b"\n    "])
def test_wrapped_lines_are_joined(monkeypatch, line_break):
    secrets = secrets_with(monkeypatch, SECRET, LONG_SECRET)
    for data in (LONG_SECRET, *(b"#" * length + SECRET for length in range(36, 60))):
        text = base64.encodebytes(data).replace(b"\n", line_break).decode()
        assert secrets.mask(text).count("[secret]") == 1


def test_other_settings_short_secrets_and_public_values_pass(monkeypatch):
    secrets = secrets_with(monkeypatch, SECRET, LONG_SECRET, b"tulips", base=LONG_SECRET)
    values = (b"TABLE=customer_orders", b"tulips", SECRET[:-3], LONG_SECRET)
    assert [value for value in values if secrets.find(base64.b64encode(value))] == []


def test_an_encoded_value_in_the_base_does_not_excuse_the_plain_one(monkeypatch):
    secrets = secrets_with(monkeypatch, SECRET, base=base64.b64encode(SECRET))
    assert (secrets.find(base64.b64encode(SECRET)), secrets.find(SECRET)) == (set(), {SECRET})
