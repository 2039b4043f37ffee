"""The rule for a home's folders agrees with platformdirs, and sockets work at any path length."""

import os
import socket
import sys
from pathlib import Path

import pytest
from platformdirs.macos import MacOS
from platformdirs.unix import Unix

from fleettrio._util import locations
from fleettrio.config.paths import make_run_dir, resolve_paths
from fleettrio.errors import ConfigError
from fleettrio.identity.private_files import make_private_folder

HOMES = [None, "", "ann", "/home/ann", "/home/ann/", "/", "/home/zoë and ann"]
XDG_VALUES = [None, "", " ", "state", "./state", "~", "~/state", " /srv/x", "/srv/x", "/srv/x/", "/srv//x ", "/"]


def set_variable(monkeypatch, name, value):
    if value is None:
        monkeypatch.delenv(name, raising=False)
    else:
        monkeypatch.setenv(name, value)


@pytest.mark.parametrize(("platform", "reference"), [("linux", Unix), ("darwin", MacOS)])
@pytest.mark.parametrize("variable", ["XDG_STATE_HOME", "XDG_CONFIG_HOME"])
@pytest.mark.parametrize("home", HOMES)
def test_default_folders_are_those_of_platformdirs(monkeypatch, platform, reference, variable, home):
    monkeypatch.setattr(sys, "platform", platform)
    set_variable(monkeypatch, "HOME", home)
    for value in XDG_VALUES:
        set_variable(monkeypatch, variable, value)
        expected, paths = reference("fleettrio", appauthor=False), resolve_paths({"FLEETTRIO_HOME": ""})
        assert (paths.config_dir, paths.state_dir) == (expected.user_config_path, expected.user_state_path), value
        assert Path(locations.socket_path({})) == paths.socket == expected.user_state_path / "run/fleettrio.sock"


@pytest.mark.parametrize("value", ["/home/ann/ft", "/home/ann/ft/", "/home//ann/./ft", "~/ft", "~/ft/"])
def test_spellings_of_fleettrio_home_give_one_socket(monkeypatch, value):
    monkeypatch.setenv("HOME", "/home/ann")
    env = {"FLEETTRIO_HOME": value}
    assert Path(locations.socket_path(env)) == resolve_paths(env).socket == Path("/home/ann/ft/run/fleettrio.sock")


@pytest.mark.parametrize("value", ["ft", "./ft", " /ft", "~no-such-user/ft", "$HOME/ft"])
def test_relative_fleettrio_home_is_refused_even_in_a_deleted_directory(monkeypatch, tmp_path, value):
    monkeypatch.chdir(tmp_path)
    tmp_path.rmdir()
    with pytest.raises(OSError, match="FLEETTRIO_HOME"):
        locations.socket_path({"FLEETTRIO_HOME": value})
    with pytest.raises(ConfigError) as caught:
        resolve_paths({"FLEETTRIO_HOME": value})
    assert "FLEETTRIO_HOME" in caught.value.hint


def test_user_without_a_home_directory_is_told_what_to_set(monkeypatch):
    for name in ("HOME", "XDG_STATE_HOME"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setattr(os, "getuid", lambda: 2**31 - 5)
    with pytest.raises(ConfigError) as caught:
        resolve_paths({})
    assert "FLEETTRIO_HOME" in caught.value.hint


def test_every_created_folder_is_private(home):
    make_run_dir(resolve_paths({"FLEETTRIO_HOME": str(home / "a/b")}))
    make_private_folder(resolve_paths({"FLEETTRIO_HOME": str(home / "c")}).keys_dir)
    assert [path.stat().st_mode & 0o777 for path in home.rglob("*")] == [0o700] * 6


@pytest.mark.parametrize("descriptors", ["/proc/self/fd", "/no/proc"])
@pytest.mark.parametrize("name", ["d", "d" * 200, "ü" * 50], ids=["short", "long", "multibyte"])
def test_socket_is_reached_at_any_path_length(monkeypatch, home, descriptors, name):
    monkeypatch.setattr(locations, "_DESCRIPTORS", descriptors)
    path = home / name / locations.SOCKET_NAME
    path.parent.mkdir()
    with socket.socket(socket.AF_UNIX) as server, socket.socket(socket.AF_UNIX) as client:
        with locations.SocketAddress(path) as address:
            server.bind(address)
        server.listen()
        with locations.SocketAddress(path) as address:
            client.connect(address)
        assert path.is_socket()
        assert os.path.exists(address) == (address == str(path)) == (name == "d"), "no alias is left behind"
