"""`set_up_broker`, which starts no process."""

import os
import socket
import sys
from pathlib import Path

import click
import pytest

from fleettrio._util.environment import HARNESS_MARKS
from fleettrio.cli.admin.checks import offline_checks
from fleettrio.cli.admin.managed_broker import broker_pid, set_up_broker, stop_broker
from fleettrio.config.paths import resolve_paths
from fleettrio.config.settings import load_config
from fleettrio.deploy.broker import download, installation
from fleettrio.deploy.broker.admin import find_broker
from fleettrio.deploy.broker.settings import Settings, advertised_name, files_of
from fleettrio.deploy.downloads.child import DownloadError
from fleettrio.deploy.downloads.conda import install_packages
from fleettrio.errors import BrokerUnavailable, ConfigError, FleetTrioError
from fleettrio.identity.host import load_fleet
from fleettrio.identity.keys import make_host_key, read_host_key
from fleettrio.identity.owner import create_fleet
from fleettrio.testing.ports import held_port


@pytest.fixture
def paths(home, monkeypatch):
    programs = home / "sbin"
    programs.mkdir()
    (programs / "rabbitmq-server").touch(0o700)
    monkeypatch.setenv("RABBITMQ_SBIN", str(programs))
    monkeypatch.setenv("FLEETTRIO_HOME", str(home))
    for name in (*HARNESS_MARKS, "FLEETTRIO_TOKEN"):
        monkeypatch.delenv(name, raising=False)
    return resolve_paths(os.environ)


@pytest.fixture
def port():
    with held_port() as held:
        return held.getsockname()[1]


def contents(paths):
    return {file: file.is_file() and file.read_bytes() for file in paths.config_dir.rglob("*")}


def refused(paths, error, advertise, port, host_id=None):
    before = contents(paths)
    with pytest.raises(error) as caught:
        set_up_broker(advertise, port, host_id)
    assert contents(paths) == before
    return caught.value


def test_host_id_renames_a_standalone_host_after_stopping_its_daemon(paths, port):
    key, ids_at_stop = make_host_key(paths, "thinkpad"), []
    for _ in range(2):
        set_up_broker(None, port, "desk", lambda: ids_at_stop.append(read_host_key(paths).host))
    assert ids_at_stop == ["thinkpad"]
    assert read_host_key(paths).seed == key.seed
    assert list(load_fleet(paths).hosts) == [load_config(os.environ).broker_section.user] == ["desk"]


def test_host_id_must_be_valid_and_cannot_change_in_a_fleet(paths, port, monkeypatch):
    for invalid in ("", "Desk", "human"):
        refused(paths, click.UsageError, None, port, invalid)
    with monkeypatch.context() as patched:
        patched.setenv("FLEETTRIO_HOST_ID", "box")
        refused(paths, ConfigError, None, port, "desk")
    set_up_broker(None, port, "desk")
    refused(paths, ConfigError, None, port, "other")
    assert read_host_key(paths).host == "desk"


def test_set_up_founds_a_fleet_and_is_idempotent(paths, port):
    assert find_broker(paths) is None
    set_up_broker(None, port)
    config, broker = load_config(os.environ), find_broker(paths)
    assert list(load_fleet(paths).hosts) == [config.broker_section.user]
    assert config.broker_section.uris == (f"amqps://127.0.0.1:{port}/fleet",)
    assert config.broker_section.ca_file == str(broker.ca_file)
    assert (broker.public_uri, broker.is_advertised) == (f"amqps://localhost:{port}/fleet", False)
    before = contents(paths)
    set_up_broker(None, None)
    assert contents(paths) == before


def test_options_are_remembered_and_other_settings_kept(paths, port):
    set_up_broker(["Desk.localhost"], port)
    with paths.config_file.open("a") as file:
        file.write("heartbeat_s = 5\n")
    with held_port() as held:
        other = held.getsockname()[1]
    set_up_broker(None, other)
    assert find_broker(paths).public_uri == f"amqps://desk.localhost:{other}/fleet"
    section = load_config(os.environ).broker_section
    assert (section.uris, section.heartbeat_s) == ((f"amqps://127.0.0.1:{other}/fleet",), 5)


def test_existing_fleet_of_the_owner_is_kept(paths, port):
    make_host_key(paths, "desk")
    fleet = create_fleet(paths, "prod", 1)
    set_up_broker(None, port)
    assert load_fleet(paths) == fleet


def test_interrupted_set_up_can_be_repeated(paths, port):
    set_up_broker(None, port)
    fleet_id = load_fleet(paths).fleet_id
    files_of(paths).settings_file.unlink()
    set_up_broker(None, port)
    assert load_fleet(paths).fleet_id == fleet_id
    assert find_broker(paths) is not None


def test_member_that_is_not_the_owner_is_refused(paths, port):
    make_host_key(paths, "desk")
    create_fleet(paths, "prod", 1)
    paths.owner_key_file.unlink()
    refused(paths, ConfigError, None, port)


def test_owner_without_a_fleet_file_is_refused(paths, port):
    make_host_key(paths, "desk")
    create_fleet(paths, "prod", 1)
    paths.fleet_file.unlink()
    refused(paths, ConfigError, None, port)


def test_other_broker_is_refused(paths, port):
    paths.config_file.write_text(f'[broker]\nuris = ["amqp://127.0.0.1:{port}/fleet"]\n')
    refused(paths, ConfigError, None, port)


def test_agent_is_refused(paths, port, monkeypatch):
    monkeypatch.setenv(HARNESS_MARKS[0], "1")
    refused(paths, ConfigError, None, port)


def test_port_in_use_is_refused(paths):
    with socket.create_server(("127.0.0.1", 0)) as other:
        assert "--port" in refused(paths, ConfigError, None, other.getsockname()[1]).hint


@pytest.mark.parametrize("number", [0, -1, 65536])
def test_invalid_port_is_refused(paths, number):
    refused(paths, click.UsageError, None, number)


@pytest.mark.parametrize(
    "name",
    [
        "",
        "a b",
        "desk:5671",
        "amqps://desk",
        "-a",
        "a..b",
        "*.example",
        "büro",
        "1.2.3",
        "256.1.1.1",
        "::",
        "fe80::1%a",
    ],
)
def test_invalid_name_is_refused(paths, port, name):
    refused(paths, click.UsageError, [name], port)


@pytest.fixture
def downloads(paths, tmp_path, monkeypatch):
    """Hide RabbitMQ, and list the attempts to download it, which fail."""
    attempts = []

    def install_packages(folder, specs, *_, **__):
        attempts.append((folder, specs))
        raise DownloadError("index", "no network")

    (tmp_path / "dnf").touch(0o700)
    monkeypatch.delenv("RABBITMQ_SBIN")
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setattr(installation, "_SERVER_FOLDERS", ())
    monkeypatch.setattr(download, "install_packages", install_packages)
    return attempts


@pytest.mark.parametrize(("platform", "command"), [("darwin", "brew install"), ("linux", "dnf install")])
def test_failed_download_names_the_install_command(paths, port, downloads, tmp_path, monkeypatch, platform, command):
    assert installation.install_command() in refused(paths, DownloadError, None, port).hint
    assert downloads == [(tmp_path / ".local/share/fleettrio/rabbitmq", ["rabbitmq-server 4.2.*"])]
    with monkeypatch.context() as patch:
        patch.setattr(sys, "platform", platform)
        assert command in installation.install_command()


def test_refusals_precede_the_download(paths, port, downloads, tmp_path, monkeypatch):
    refused(paths, click.UsageError, ["*.example"], port)
    refused(paths, click.UsageError, None, port, "not an id")
    with socket.create_server(("127.0.0.1", 0)) as taken:
        refused(paths, FleetTrioError, None, taken.getsockname()[1])
    monkeypatch.setenv("HOME", str(tmp_path / "a$b"))
    assert refused(paths, DownloadError, None, port).reason == "unsupported-platform"
    assert downloads == []


def test_wrong_rabbitmq_sbin_is_not_replaced_by_a_download(paths, port, downloads, tmp_path, monkeypatch):
    monkeypatch.setenv("RABBITMQ_SBIN", str(tmp_path))
    refused(paths, installation.BrokerNodeError, None, port)
    assert downloads == []


def test_remembered_installation_needs_no_download(paths, port, downloads, home, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setenv("RABBITMQ_SBIN", str(home / "sbin"))
        set_up_broker(None, port)
    set_up_broker(None, port)
    assert (files_of(paths).read_settings().server_folder, downloads) == (str(home / "sbin"), [])


def test_damaged_download_is_reported(paths, port, downloads, monkeypatch):
    monkeypatch.setattr(download, "install_packages", install_packages)
    (installation.own_prefix() / "lib").mkdir(parents=True)
    assert refused(paths, DownloadError, None, port).reason == "disk"


def test_installation_without_root_is_found_where_the_hint_puts_it(paths, port, monkeypatch):
    monkeypatch.delenv("RABBITMQ_SBIN")
    monkeypatch.setenv("HOME", str(paths.config_dir))
    with monkeypatch.context() as patch:
        patch.setattr(sys, "platform", "linux")
        words = installation.install_command().split()
    prefix = Path(words[words.index("--prefix") + 1]).expanduser()
    (prefix / "conda-meta").mkdir(parents=True)
    programs = prefix / "lib/rabbitmq/sbin/rabbitmq-server", prefix / "lib/erlang/bin/erl"
    for program in programs:
        program.parent.mkdir(parents=True)
        program.touch(0o700)
    set_up_broker(None, port)
    settings = files_of(paths).read_settings()
    assert [settings.server_folder, settings.erlang_folder] == [str(program.parent) for program in programs]


@pytest.mark.parametrize(
    ("text", "host", "is_exposed"),
    [
        ("Desk.Example.", "desk.example", True),
        ("192.0.2.7", "192.0.2.7", True),
        ("[2001:DB8:0::7]", "[2001:db8::7]", True),
        ("localhost", "localhost", False),
        ("127.0.0.2", "127.0.0.2", False),
        ("::1", "[::1]", False),
    ],
)
def test_advertised_name_selects_the_uri_and_the_listener(text, host, is_exposed):
    name = advertised_name(text)
    settings = Settings(user="desk", advertise=(name,))
    assert (settings.uri(name), settings.is_exposed) == (f"amqps://{host}:5671/fleet", is_exposed)


def test_stopped_broker_is_reported(paths, port):
    set_up_broker(None, port)
    assert (broker_pid(paths), stop_broker(paths)) == (0, False)
    with pytest.raises(BrokerUnavailable):
        find_broker(paths).remove_logins("laptop")
    files_of(paths).server_file.unlink()
    assert {"broker-stopped", "broker-certificate"} <= {check.reason for check in offline_checks(os.environ)}
