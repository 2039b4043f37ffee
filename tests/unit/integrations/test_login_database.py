"""opencode's logins in its user's database, and in the copy for a run's agents."""

import json
import os

import pytest

from fleettrio.errors import ConfigError
from fleettrio.integrations.harnesses import integration_of
from fleettrio.integrations.harnesses.confinement import readable_logins, synchronise_logins
from fleettrio.integrations.harnesses.folder_copy import FolderCopy
from fleettrio.integrations.harnesses.opencode import login_database
from fleettrio.integrations.harnesses.opencode.login_database import LoginDatabase
from tests.support.opencode_database import create_database, execute, store_logins, stored_logins

KEY = {"type": "key", "key": "made-up"}
TITLE = "a private conversation"


def oauth(n, **metadata):
    tokens = {"access": f"a{n}", "refresh": f"r{n}", "expires": n}
    return {"type": "oauth", "methodID": "device", **tokens, "metadata": {"accountID": "ann"} | metadata}


class Pair:
    """The two databases, which start with equal logins."""

    def __init__(self, home, **env):
        self.env = {"HOME": str(home), "FLEETTRIO_HOME": f"{home}/fleettrio", **env}
        folder = FolderCopy(integration_of("opencode").needs.own_folder, self.env)
        folder.folder.mkdir(parents=True)
        self.store = LoginDatabase(folder)
        self.own, self.copy = self.store.own, self.store.copied
        create_database(self.own, a=oauth(2))
        execute(self.own, "INSERT INTO session_v2 VALUES ('one', ?)", TITLE)
        assert self.after() == [{"a": oauth(2)}] * 2

    def after(self, own=(), copy=()):
        """Store these logins, synchronise, and return those of both."""
        store_logins(self.own, **dict(own))
        store_logins(self.copy, **dict(copy))
        synchronise_logins(["opencode"], self.env)
        return [stored_logins(self.own), stored_logins(self.copy)]


@pytest.fixture
def pair(tmp_path):
    return Pair(tmp_path)


def test_the_copy_has_the_logins_and_their_organisations_but_no_conversation(pair):
    sources = json.dumps(["https://example.org"])
    execute(pair.own, "INSERT INTO kv VALUES ('wellknown:sources', ?, 1, 1), ('other', ?, 1, 1)", sources, TITLE)
    pair.copy.unlink()
    assert pair.after() == [{"a": oauth(2)}] * 2
    assert execute(pair.copy, "SELECT key, value FROM kv") == [("wellknown:sources", sources)]
    assert execute(pair.copy, "SELECT id FROM migration") == [("first",)]
    assert [file for file in pair.copy.parent.iterdir() if TITLE.encode() in file.read_bytes()] == []
    assert pair.copy.stat().st_mode & 0o777 == 0o600


def test_each_login_is_refreshed_both_ways_and_only_the_user_adds_or_removes_one(pair):
    execute(pair.copy, "INSERT INTO session_v2 VALUES ('two', 'of a run')")
    pair.after(own={"b": oauth(1), "gone": oauth(1), "key": KEY})
    own = {"a": oauth(3), "gone": None}
    copy = {"b": oauth(2), "gone": oauth(2), "key": KEY | {"key": "x"}, "new": KEY}
    assert pair.after(own, copy) == [{"a": oauth(3), "b": oauth(2), "key": KEY}] * 2
    titles = [execute(file, "SELECT title FROM session_v2") for file in (pair.own, pair.copy)]
    assert titles == [[(TITLE,)], [("of a run",)]]


def test_only_the_tokens_of_a_refresh_reach_the_user(pair):
    times = (oauth(3) | {"expires": time} for time in ("2030-01-01", 3.5, 2**60))
    for damaged in (None, "text", [], oauth(1), oauth(3, accountID="bob"), oauth(3) | {"refresh": ""}, *times):
        assert pair.after(copy={"a": damaged}) == [{"a": oauth(2)}] * 2
    assert pair.after(copy={"a": oauth(3, enterpriseUrl="example.org")}) == [{"a": oauth(3)}] * 2


def test_a_change_since_the_logins_were_read_is_not_overwritten(pair):
    old = pair.store.read_own()
    new = {"a": old["a"] | {"value": oauth(3)}}
    for file, write in ((pair.own, pair.store.write_own), (pair.copy, pair.store.write_copy)):
        store_logins(file, a=oauth(4))
        assert (write(old, new), stored_logins(file)) == (False, {"a": oauth(4)})


def test_a_damaged_copy_is_replaced_and_no_symlink_is_followed(pair, tmp_path):
    other = tmp_path / "other.db"
    create_database(other, a=oauth(3))
    texts = (lambda copy: copy.write_text("text" * 100), lambda copy: copy.touch())
    for make in (*texts, os.mkfifo, os.mkdir, lambda copy: copy.symlink_to(other)):
        pair.copy.unlink()
        make(pair.copy)
        assert [file for file, _ in readable_logins(pair.env)] == [str(pair.own)]
        assert pair.after() == [{"a": oauth(2)}] * 2
    assert stored_logins(other) == {"a": oauth(3)}


def test_a_removed_database_is_a_logout(pair):
    pair.own.unlink()
    synchronise_logins(["opencode"], pair.env)
    assert (pair.own.exists(), stored_logins(pair.copy)) == (False, {})


@pytest.mark.parametrize(
    ("change", "advice"),
    [
        ("DROP TABLE session_v2", "start opencode once"),
        ("ALTER TABLE credential RENAME value TO secret", "upgrade fleettrio"),
        ("ALTER TABLE credential ADD cipher text DEFAULT 'new'", "upgrade fleettrio"),
        ("UPDATE credential SET value = x'ff00'", "upgrade fleettrio"),
    ],
)
def test_an_unknown_schema_is_refused_and_left_alone(pair, change, advice):
    execute(pair.own, change)
    before = execute(pair.own, "SELECT * FROM credential")
    with pytest.raises(ConfigError, match=advice):
        pair.after(copy={"a": oauth(3)})
    assert (execute(pair.own, "SELECT * FROM credential"), stored_logins(pair.copy)) == (before, {"a": oauth(3)})


def test_a_database_that_has_not_changed_is_not_opened(pair, monkeypatch):
    monkeypatch.setattr(login_database, "_SETTLE_S", 0)
    for _ in range(2):  # the first creates the files beside them
        synchronise_logins(["opencode"], pair.env)
    monkeypatch.setattr(login_database, "_transaction", lambda file, **_: pytest.fail(f"{file} was opened"))
    synchronise_logins(["opencode"], pair.env)
    assert [*pair.store.read_copy()] == ["a"]


def test_the_database_that_a_variable_names_is_used(tmp_path):
    pair = Pair(tmp_path, OPENCODE_DB=f"{tmp_path}/work/logins.db")
    assert (pair.own, pair.copy.name) == (tmp_path / "work/logins.db", "logins.db")
