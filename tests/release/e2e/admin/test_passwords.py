"""A daemon logs in to a real broker with passwords as people write and save them."""

import pytest

from fleettrio.errors import NO_BROKER
from fleettrio.testing.hosts import Host

PASSWORD = "12/s3cret#?@ü"


@pytest.fixture
def host(broker, vhost, home):
    broker.add_user(vhost, PASSWORD, vhost, ".*", ".*", ".*")
    host = Host("hub", home)
    host.ok("init", "--host", "hub", "--new-fleet", "home")
    yield host
    host.stop()


def test_password_in_the_configured_uri_logs_in_and_is_never_shown(host, broker, vhost):
    host.paths.config_file.write_text(f'[broker]\nuris = ["amqp://{vhost}:{PASSWORD}@127.0.0.1:{broker.port}/{vhost}"]')
    host.up()
    outputs = [host.cli(*words) for words in (["status"], ["status", "--json"], ["doctor"], ["broker", "check"])]
    assert "s3cret" not in "".join(done.text + done.err for done in outputs) + host.paths.log_file.read_text()


def test_password_file_from_a_windows_editor_in_an_ordinary_folder_logs_in(host, broker, vhost):
    host.configure(f"amqp://127.0.0.1:{broker.port}/{vhost}", vhost)
    host.password_file.write_text(f"{PASSWORD}\r\n", "utf-8-sig")
    host.paths.config_dir.chmod(0o755)
    host.ok("config", "check")
    host.up()


@pytest.mark.parametrize(("extra", "name"), [(" ", "space"), ("\u200b", "U+200B")])
def test_every_command_that_logs_in_names_an_invisible_character(host, broker, vhost, extra, name):
    host.configure(f"amqp://127.0.0.1:{broker.port}/{vhost}", vhost)
    host.password_file.write_text(f"{PASSWORD}{extra}\n")
    as_admin = ["--user", vhost, "--password-file", str(host.password_file)]
    for words in (["plan", "--apply"], ["plan", "--apply", *as_admin], ["check"], ["check", *as_admin]):
        done = host.cli("broker", *words)
        assert (done.code, name in done.err) == (NO_BROKER, True), (words, done.err)
