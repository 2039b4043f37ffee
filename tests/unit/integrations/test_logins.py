"""A user's login and the copy in which a run's agents work."""

import base64
import json
import os
import threading

import pytest

from fleettrio.deploy.backup.contents import is_saved
from fleettrio.integrations.harnesses import integration_of
from fleettrio.integrations.harnesses.confinement import readable_logins, synchronise_logins
from fleettrio.integrations.harnesses.folder_copy import FolderCopy


def codex(n, user="ann", **tokens):
    claims = base64.urlsafe_b64encode(json.dumps({"sub": user}).encode()).decode().rstrip("=")
    usual = {"id_token": f"a.{claims}.c", "access_token": f"a{n}", "refresh_token": f"r{n}", "account_id": "team"}
    return {"tokens": usual | tokens, "last_refresh": f"2030-01-0{n}T00:00:00.123456789Z"}


def server(n):
    return {"server_url": "https://example.org", "access_token": f"a{n}", "refresh_token": f"r{n}", "expires_at": n}


class Pair:
    """The two files, which start equal."""

    def __init__(self, home, name, login):
        self.env = {"HOME": str(home), "FLEETTRIO_HOME": f"{home}/fleettrio"}
        copy = FolderCopy(integration_of("codex").needs.own_folder, self.env)
        self.own, self.copy = copy.source / name, copy.folder / name
        copy.source.mkdir(parents=True)
        copy.folder.mkdir(parents=True)
        assert self.after(own=login) == [login, login]

    def after(self, **changes):
        """Write the files some time ago, synchronise, and return both logins."""
        for name, login in changes.items():
            getattr(self, name).write_text(login if isinstance(login, str) else json.dumps(login))
            os.utime(getattr(self, name), (0, 0))
        synchronise_logins(["codex"], self.env)
        return [json.loads(file.read_text()) if file.exists() else None for file in (self.own, self.copy)]


@pytest.fixture
def pair(tmp_path):
    return Pair(tmp_path, "auth.json", codex(2))


def test_a_refresh_goes_both_ways_and_the_newer_one_wins(pair):
    assert pair.after(copy=codex(3)) == [codex(3)] * 2
    assert pair.own.stat().st_mode & 0o777 == 0o600
    assert pair.after(own=codex(4)) == [codex(4)] * 2
    assert pair.after(own=codex(5), copy=codex(6)) == [codex(6)] * 2
    assert pair.after(own=codex(8), copy=codex(7)) == [codex(8)] * 2


def test_the_user_can_return_to_an_older_login_or_change_the_account(pair):
    assert pair.after(own=codex(1)) == [codex(1)] * 2
    assert pair.after(own=codex(2, "bob"), copy=codex(3)) == [codex(2, "bob")] * 2


def test_only_a_refresh_changes_the_users_login(pair):
    texts = ("", "{", "[]", "[" * 100_000, "{}", '{"tokens": 1}', '{"OPENAI_API_KEY": "x"}')
    logins = (codex(1), codex(3, "bob"), codex(3, id_token="x"), codex(3, refresh_token=""), codex(2, access_token="x"))
    for damaged in (*texts, *logins, codex(2) | {"last_refresh": "2040-01-01T00:00:00Z"}):
        assert pair.after(copy=damaged) == [codex(2)] * 2
    assert pair.after(copy=codex(3) | {"OPENAI_API_KEY": "x"}) == [codex(3)] * 2


def test_nothing_but_a_regular_file_is_read_or_written_in_the_copy(pair, tmp_path):
    other = tmp_path / "other"
    other.write_text(json.dumps(codex(3)))
    pair.copy.unlink()
    pair.copy.symlink_to(other)
    assert [file for file, _ in readable_logins(pair.env)] == [str(pair.own)]
    for make in (lambda _: None, os.mkfifo, os.mkdir, lambda copy: copy.symlink_to(tmp_path)):
        make(pair.copy)
        assert pair.after() == [codex(2)] * 2
        assert [file for file, _ in readable_logins(pair.env)] == [str(pair.own), str(pair.copy)]
        pair.copy.unlink()
    assert json.loads(other.read_text()) == codex(3)


def test_a_logout_is_not_undone(pair):
    pair.own.unlink()
    assert pair.after(copy=codex(3)) == [None, None]
    assert pair.after(copy=codex(4)) == [None, None]


def test_a_refresh_that_is_being_written_is_not_lost(pair):
    with pair.copy.open("w") as file:
        writer = threading.Timer(0.05, lambda: print(json.dumps(codex(3)), file=file, flush=True))
        writer.start()
        assert pair.after() == [codex(3)] * 2
        writer.join()


def test_the_users_symlink_stays(pair, tmp_path):
    pair.own.symlink_to(pair.own.rename(tmp_path / "dotfile"))
    assert pair.after(copy=codex(3)) == [codex(3)] * 2
    assert pair.own.is_symlink()


def test_each_mcp_server_has_its_own_login(tmp_path):
    pair = Pair(tmp_path, ".credentials.json", {"a": server(1), "b": server(1), "gone": server(1)})
    own = {"a": server(2), "b": server(1)}
    copy = {"a": server(1), "b": server(2), "gone": server(2), "new": server(2)}
    assert pair.after(own=own, copy=copy) == [{"a": server(2), "b": server(2)}] * 2


def test_another_folder_of_the_user_has_another_copy(pair, tmp_path):
    other = FolderCopy(integration_of("codex").needs.own_folder, pair.env | {"CODEX_HOME": f"{tmp_path}/work/.codex"})
    assert other.folder != pair.copy.parent


def test_a_backup_omits_the_copy(pair, tmp_path):
    assert not is_saved(str(pair.copy.relative_to(tmp_path / "fleettrio")))
