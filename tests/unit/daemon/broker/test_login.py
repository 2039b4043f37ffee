"""Password files, CA files and logins in URIs."""

import codecs
import os
from urllib.parse import quote, unquote, urlsplit

import pytest
from hypothesis import given
from hypothesis import strategies as st

from fleettrio.config.broker import BrokerSettings
from fleettrio.config.uris import parse_uri, standard_uri
from fleettrio.daemon.broker.login import Failover, addresses, password_warning, tls_context
from fleettrio.errors import ConfigError, LoginRefused, VirtualHostRefused

AWKWARD = [
    "12/abc",
    "/abc",
    "5672/x",
    "ab#cd",
    "12?a=b",
    "p@ss/word",
    "a:b@c",
    "[x]",
    "a b",
    "50%off",
    "100%ab",
    "ü／℀",
]


def only_address(uri):
    (address,) = addresses(BrokerSettings(uris=(uri,)))
    return address


@pytest.mark.parametrize("password", AWKWARD)
@pytest.mark.parametrize("rest", ["mq.example:5671/fleet", "mq.example/fleet", "mq.example:5671", "[::1]"])
def test_login_ends_at_the_last_at_sign(password, rest):
    for written in (password, quote(password, safe="")):
        found = only_address(f"amqps://hub:{written}@{rest}")
        assert (found.user, found.password, str(found)) == ("hub", password, str(only_address(f"amqps://{rest}")))


@given(st.text(st.characters(exclude_categories=["Cs"], exclude_characters="%\t\r\n"), min_size=1))
def test_standard_form_gives_any_parser_the_password(password):
    uri = standard_uri(f"amqps://hub:{password}@mq.example:5671/fleet")
    assert unquote(urlsplit(uri).password) == password
    assert standard_uri(uri) == uri
    assert parse_uri(uri).shown == "amqps://mq.example:5671/fleet"


@pytest.mark.parametrize("start", ["mq.example", "mq.example:5671", "mq.example:7000", "me:pw@mq.example"])
def test_virtual_host_with_an_at_sign_keeps_its_meaning(start):
    found = only_address(f"amqps://{start}/team@prod")
    assert (found.host, found.vhost) == ("mq.example", "team@prod")


@pytest.mark.parametrize("login", ["hub:7351/s3cret", "hub:x@s3cret/s3cret", "hub:7351#s3cret", "hub:x@s3cret?a"])
@pytest.mark.parametrize("scheme", ["amqp", "amqps"])
def test_no_part_of_an_ambiguous_uri_is_shown(scheme, login):
    uri = f"{scheme}://{login}@mq.example"
    try:
        shown = str(only_address(uri))
    except ConfigError as error:
        shown = f"{error} {error.hint}"
    shown += parse_uri(uri).shown
    assert "s3cret" not in shown
    assert "7351" not in shown


def test_blanks_around_a_pasted_uri_are_ignored():
    assert only_address("\u200b amqps://mq.example/fleet\xa0\n") == only_address("amqps://mq.example/fleet")


@pytest.fixture
def file(tmp_path):
    tmp_path.chmod(0o755)
    file = tmp_path / "password"
    file.write_text("s3cret\n")
    file.chmod(0o600)
    return file


def settings_for(file, user="hub"):
    return BrokerSettings(uris=("amqps://mq.example",), user=user, password_file=str(file))


@pytest.mark.parametrize(
    "data", [b"s3cret", b"s3cret\r\n", b"s3cret\n\n", codecs.BOM_UTF8 + b"s3cret\r\n", "s3cret\r\n".encode("utf-16")]
)
def test_password_file_as_editors_save_it(file, data):
    file.write_bytes(data)
    assert addresses(settings_for(file))[0].password == "s3cret"
    assert password_warning(settings_for(file)) == ""


def test_password_file_may_be_a_symlink(file):
    link = file.with_name("link")
    link.symlink_to(file)
    assert addresses(settings_for(link))[0].password == "s3cret"


@pytest.mark.parametrize(
    ("password", "named"),
    [
        ("s3cret ", "space"),
        ("\ts3cret", "tab"),
        ("s3cret\xa0", "U+00A0"),
        ("s3\u200bcret", "U+200B"),
        ("s3cret\n# note", "line"),
    ],
)
def test_invisible_character_is_sent_and_named(file, password, named):
    file.write_text(f"{password}\n")
    assert addresses(settings_for(file))[0].password == password
    warning = password_warning(settings_for(file)).replace(str(file), "")
    assert named in warning
    assert "cret" not in warning


FAULTS = {
    "missing": (lambda file: file.unlink(), "chmod 600"),
    "readable": (lambda file: file.chmod(0o644), "chmod 600"),
    "writable folder": (lambda file: file.parent.chmod(0o777), "chmod go-w"),
    "shared folder": (lambda file: file.parent.chmod(0o1777), "move"),
    "empty": (lambda file: file.write_text("\n"), "write"),
    "latin-1": (lambda file: file.write_bytes(b"s3cret\xe4"), "UTF-8"),
    "huge": (lambda file: file.write_bytes(b"s3cret" * 20_000), "file"),
    "directory": (lambda file: (file.unlink(), file.mkdir(0o700)), "file"),
    "fifo": (lambda file: (file.unlink(), os.mkfifo(file, 0o600)), "file"),
    "dangling link": (lambda file: (file.unlink(), file.symlink_to("gone")), "gone"),
    "link loop": (lambda file: (file.unlink(), file.symlink_to(file.name)), "path"),
}


@pytest.mark.parametrize(("spoil", "remedy"), FAULTS.values(), ids=FAULTS)
def test_unusable_password_file_is_a_config_error_with_the_remedy(file, spoil, remedy):
    spoil(file)
    with pytest.raises(ConfigError, match=r"^broker\.password_file: ") as refused:
        addresses(settings_for(file))
    assert remedy in refused.value.hint
    assert "s3cret" not in str(refused.value)
    assert password_warning(settings_for(file)) == ""


def test_guest_may_have_an_empty_password_file(file):
    file.write_text("")
    assert addresses(settings_for(file, "guest"))[0].password == "guest"


async def test_brokers_that_refuse_the_login_in_different_ways_are_one_refused_login():
    async def connect(address):
        raise (LoginRefused if address.host == "a" else VirtualHostRefused)("refused")

    with pytest.raises(LoginRefused):
        await Failover().connect_any(BrokerSettings(uris=("amqps://u:p@a", "amqps://u:p@b")), connect)


@pytest.mark.parametrize("name", ["absent", "password", "."])
def test_unusable_ca_file_has_a_remedy(file, name):
    with pytest.raises(ConfigError) as refused:
        tls_context(str(file.parent / name))
    assert "PEM" in refused.value.hint
