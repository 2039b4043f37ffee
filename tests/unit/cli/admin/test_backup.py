"""`backup` and `restore` move a host's keys and settings to another home, and never lose what a home has."""

import contextlib
import hashlib
import itertools
import os
import shutil
import sqlite3
from pathlib import Path

import msgspec
import pytest

from fleettrio._util.files import list_names
from fleettrio.bridge.amq.root import Root
from fleettrio.bridge.keys import PublicKey, create_identity, read_identity, read_trusted, write_trusted
from fleettrio.config.paths import Paths, resolve_paths
from fleettrio.config.settings import load_config
from fleettrio.daemon.store.backup import read_files
from fleettrio.daemon.store.rollback import FILES_TABLE
from fleettrio.daemon.store.schema import MIGRATIONS, migrate
from fleettrio.deploy.backup import restoring
from fleettrio.deploy.backup.contents import decode_contents
from fleettrio.deploy.backup.runs import PIECE_BYTES
from fleettrio.errors import FAILED, ConfigError
from fleettrio.identity.host import load_fleet
from fleettrio.identity.keys import make_host_key, make_operator_token, read_host_key, write_host_key
from fleettrio.identity.owner import add_host, create_fleet, remove_host
from fleettrio.identity.private_files import write_private
from fleettrio.identity.rotation import next_key
from fleettrio.runs.host.store import RunStore
from fleettrio.wire.fleet import DEFAULT_GRANTS, HostKey
from tests.support.e2e.teams import new_project
from tests.support.permissions import denied
from tests.support.store_damage import PAGE_BYTES, alter, zero_page
from tests.support.stored_runs import stored_run

NOW = 1_800_000_000_000


class Home:
    def __init__(self, folder, cli, monkeypatch):
        self.folder, self._cli, self._monkeypatch = folder, cli, monkeypatch
        self.env = {"FLEETTRIO_HOME": str(folder)}
        self.paths = resolve_paths(self.env)

    def run(self, *arguments):
        self._monkeypatch.setenv("FLEETTRIO_HOME", str(self.folder))
        return self._cli(*map(str, arguments))

    def ok(self, *arguments):
        result = self.run(*arguments)
        assert result.code == 0, result.err
        return result

    def start(self, host):
        """Create what the first `up` does."""
        make_host_key(self.paths, host)
        make_operator_token(self.paths)
        with contextlib.closing(sqlite3.connect(self.paths.store, isolation_level=None)) as connection:
            connection.execute(f"PRAGMA page_size = {PAGE_BYTES}")
            migrate(connection, self.paths.store, MIGRATIONS, NOW)
        return self

    def found(self, host="desk"):
        self.start(host)
        create_fleet(self.paths, "home", NOW)
        add_host(self.paths, HostKey("box", 1, bytes(32)), DEFAULT_GRANTS, NOW)
        return self

    def write(self, path, text):
        write_private(self.folder / path, text.encode(), replace=True)

    def files(self):
        """Return the contents of all files but the locks and the marker of a stopped daemon."""
        found = (path for path in self.folder.rglob("*") if path.is_file() and not path.name.endswith(("lock", "down")))
        return {str(path.relative_to(self.folder)): path.read_bytes() for path in found}

    def without_store(self):
        return {name: data for name, data in self.files().items() if "store.db" not in name}


@pytest.fixture
def homes(cli, folder, tmp_path, monkeypatch):
    return lambda name: Home(tmp_path / name, cli, monkeypatch)


@pytest.fixture
def desk(homes):
    return homes("desk").found()


@pytest.fixture
def new(homes):
    return homes("new 'hömé\"")


@pytest.fixture
def file(tmp_path):
    return tmp_path / "desk.db"


def broker_settings(password_file):
    return f'# mine\n[broker]\nuris = ["amqps://b.example/fleet"]\nuser = "desk"\npassword_file = "{password_file}"\n'


def test_empty_home_gets_every_key_and_the_store_keeps_none(desk, new, file):
    desk.write("harness/mine.toml", "")
    desk.ok("backup", file)
    new.ok("restore", file)
    assert new.without_store() == desk.without_store()
    written = (file, *(new.folder / name for name in new.without_store()))
    assert {path.stat().st_mode & 0o777 for path in written} == {0o600}
    seed = read_host_key(desk.paths).seed.encode()
    assert (seed in file.read_bytes(), seed in new.paths.store.read_bytes()) == (True, False)


def test_links_are_restored_without_their_logins_and_never_replaced(desk, new, file):
    desk.write("state/ssh/links.json", "saved")
    desk.write("state/ssh/login-1", "")
    desk.ok("backup", file)
    new.ok("restore", file)
    assert [path.read_text() for path in new.paths.ssh_dir.iterdir()] == ["saved"]
    new.write("state/ssh/links.json", "newer")
    new.ok("restore", file)
    assert new.paths.links_file.read_text() == "newer"
    assert not any("ssh" in name for name in decode_contents(read_files(file), file).files)  # 0.3.0 would refuse it


@pytest.mark.parametrize("is_custom", [False, True])
def test_socket_of_the_link_follows_the_home(desk, new, file, monkeypatch, is_custom):
    monkeypatch.setattr(Paths, "broker_socket", property(lambda paths: Path("/run", paths.config_dir.name, "b.sock")))
    socket = Path("/srv/mine.sock") if is_custom else desk.paths.broker_socket
    desk.write("fleettrio.toml", f'[broker]\nuris = ["amqps://localhost/fleet"]\nsocket = "{socket}"\n')
    desk.ok("backup", file)
    new.ok("restore", file)
    assert load_config(new.env).broker_section.socket == str(socket if is_custom else new.paths.broker_socket)


@pytest.mark.parametrize("options", [(), ("--store-only",)])
def test_no_link_starts_a_restored_host(desk, file, options):
    desk.ok("backup", file, *options)
    desk.ok("restore", file)
    assert desk.paths.down_marker.exists()


def test_used_invitation_is_not_reopened(desk, new, file):
    desk.write("state/keys/invitations/1.json", "{}")
    desk.ok("backup", file)
    new.ok("restore", file)
    assert not (new.paths.keys_dir / "invitations").exists()


@pytest.mark.parametrize("place", ["desk/broker.password", "desk/state/keys/pw", "desk/deep/er/pw", "outside/pw"])
@pytest.mark.parametrize("is_relative", [False, True])
def test_password_file_follows_the_host(desk, new, file, tmp_path, place, is_relative):
    write_private(tmp_path / place, b"secret\n", replace=True)
    desk.write("fleettrio.toml", broker_settings(f"../{place}" if is_relative else tmp_path / place))
    desk.ok("backup", file)
    shutil.rmtree(tmp_path / place.partition("/")[0])
    new.ok("restore", file)
    restored = new.folder / load_config(new.env).broker_section.password_file
    assert (restored.read_bytes(), restored.resolve().is_relative_to(new.folder)) == (b"secret\n", True)
    assert new.paths.config_file.read_text().startswith("# mine\n")


def test_password_file_outside_the_home_stays_in_use_if_the_machine_has_it(desk, new, file, tmp_path):
    write_private(password := tmp_path / "outside/pw", b"old", replace=True)
    desk.write("fleettrio.toml", broker_settings(password))
    desk.ok("backup", file)
    password.write_text("newer")
    new.ok("restore", file)
    assert (new.without_store(), password.read_text()) == (desk.without_store(), "newer")


def test_bridge_keeps_its_key_and_trust(desk, new, file):
    old, moved = (Root(home.paths.default_bridge_root) for home in (desk, new))
    write_private(old.host_id_file, b"desk\n", replace=True)
    key = create_identity(old).public_key
    write_trusted(old, peer := PublicKey("far", key.generation, key.public))
    desk.ok("backup", file)
    new.ok("restore", file)
    assert (read_identity(moved).public_key, read_trusted(moved, "far")) == (key, peer)
    (moved.trusted / "far").unlink()
    new.ok("restore", file)
    assert read_trusted(moved, "far") is None


def test_home_in_use_keeps_its_newer_key_revocations_and_settings(desk, file):
    desk.write("fleettrio.toml", "# before\n")
    desk.ok("backup", file)
    write_host_key(desk.paths, next_key(read_host_key(desk.paths)))
    remove_host(desk.paths, "box", NOW)
    desk.write("fleettrio.toml", "# after\n")
    before, store = desk.without_store(), desk.paths.store.read_bytes()
    desk.ok("restore", file)
    assert desk.without_store() == before
    assert [kept.read_bytes() for kept in desk.paths.state_dir.glob("store.db.replaced-*-????")] == [store]


def test_newer_backup_updates_a_rebuilt_home_and_keeps_the_older_key(desk, new, file):
    desk.ok("backup", file)
    new.ok("restore", file)
    older = new.paths.key_file.read_bytes()
    write_host_key(desk.paths, next_key(read_host_key(desk.paths)))
    remove_host(desk.paths, "box", NOW)
    desk.ok("backup", file, "--force")
    new.ok("restore", file)
    assert (read_host_key(new.paths), load_fleet(new.paths)) == (read_host_key(desk.paths), load_fleet(desk.paths))
    assert older in new.without_store().values()


def test_host_that_was_started_on_the_new_machine_is_replaced_and_kept(desk, new, file):
    desk.write("fleettrio.toml", "# desk\n")
    desk.ok("backup", file)
    new.start("desk").write("fleettrio.toml", "# new\n")
    before = new.files()
    new.ok("restore", file)
    assert (read_host_key(new.paths), new.paths.config_file.read_text()) == (read_host_key(desk.paths), "# desk\n")
    assert set(before.values()) <= set(new.files().values())


@pytest.mark.parametrize("name", ["keys/host.json", "keys/owner.json", "keys/owner.pin", "fleet.cbor"])
def test_damaged_key_is_not_backed_up_and_is_repaired_by_a_restore(desk, file, name):
    desk.ok("backup", file)
    before, saved = desk.without_store(), file.read_bytes()
    desk.write(f"state/{name}", "damaged")
    assert (desk.run("backup", file, "--force").code, file.read_bytes()) == (FAILED, saved)
    desk.ok("restore", file)
    assert before.items() <= desk.without_store().items()
    assert b"damaged" in desk.without_store().values()


@pytest.mark.parametrize("other", [lambda home: home.start("box"), lambda home: home.found("other"), Home.found])
def test_home_of_another_host_or_fleet_is_refused(desk, new, file, other):
    desk.ok("backup", file)
    before = other(new).files()
    assert (new.run("restore", file).code, new.files()) == (FAILED, before)


def with_file(name):
    def change(file):
        contents = decode_contents(read_files(file), file)
        data = msgspec.structs.replace(contents, files=contents.files | {name: b""}).encode()
        with contextlib.closing(sqlite3.connect(file)) as connection, connection:
            update = f"UPDATE {FILES_TABLE} SET data = ?, sha256 = ?"  # noqa: S608
            connection.execute(update, (data, hashlib.sha256(data).digest()))

    return change


DAMAGE = {
    "empty": lambda file: file.write_bytes(b""),
    "text": lambda file: file.write_text("no backup\n" * 1000),
    "truncated": lambda file: file.write_bytes(file.read_bytes()[: file.stat().st_size // 2]),
    "altered key": lambda file: alter(file, b'"seed"'),
    "erased keys": lambda file: zero_page(file, b'"seed"'),
    "erased store": lambda file: zero_page(file, b"backup-of"),
    "invalid key": with_file("state/keys/host.json"),
    "outside the home": with_file("state/keys/../../../outside"),
    "unknown file": with_file("state/store.db"),
}


@pytest.mark.parametrize("damage", DAMAGE)
def test_damaged_backup_is_refused_and_changes_nothing(desk, new, file, damage):
    desk.ok("backup", file)
    DAMAGE[damage](file)
    for home in (desk, new):
        before = home.files()
        assert (home.run("restore", file).code, home.files()) == (FAILED, before)


def test_store_only_backup_has_no_key_and_needs_the_hosts_keys(desk, new, file):
    desk.ok("backup", file, "--store-only")
    assert read_host_key(desk.paths).seed.encode() not in file.read_bytes()
    assert (new.run("restore", file).code, new.files()) == (FAILED, {})
    desk.ok("restore", file)


@pytest.mark.parametrize("options", [(), ("--store-only",)])
@pytest.mark.parametrize("name", ["state/keys/owner.json", "state/fleet.cbor", "fleettrio.toml"])
def test_backup_does_not_overwrite_the_hosts_own_files(desk, name, options):
    desk.write("fleettrio.toml", "")
    before = desk.without_store()
    assert (desk.run("backup", desk.folder / name, "--force", *options).code, desk.without_store()) == (FAILED, before)


@pytest.mark.parametrize("written", range(6))
def test_interrupted_restore_can_be_repeated(desk, new, file, monkeypatch, written):
    calls = itertools.count()

    def write_some(path, data, *, replace):
        if next(calls) == written:
            raise ConfigError(["the disk is full"])
        return write_private(path, data, replace=replace)

    desk.write("fleettrio.toml", "# mine\n")
    desk.ok("backup", file)
    with monkeypatch.context() as patched:
        patched.setattr(restoring, "write_private", write_some)
        assert new.run("restore", file).code == FAILED
    new.ok("restore", file)
    assert new.without_store() == desk.without_store()


def test_runs_are_restored_with_shared_objects_once_and_leave_nothing_in_the_store(desk, new, file, tmp_path):
    repo = new_project(tmp_path)
    (repo.folder / "large").write_bytes(os.urandom(2 * PIECE_BYTES))
    repo.commit(0, "lead")
    stores = [stored_run(desk.paths, repo, name=name) for name in ("one", "two", "damaged")]
    (stores.pop().folder / "run.db").write_text("damaged" * 100)
    assert "run.db" in desk.ok("backup", file).err
    new.ok("restore", file)
    assert list_names(new.paths.runs_dir) == sorted(store.folder.name for store in stores)
    for store in stores:
        folder = new.paths.runs_dir / store.folder.name
        assert RunStore(folder).task(1) == store.task(1)
        assert repo.git("-C", str(folder / "repo.git"), "fsck", store.task(1).commit) == ""
        assert os.access(folder / "include/.env", os.X_OK)
    assert file.stat().st_size < 4 * PIECE_BYTES
    assert new.paths.store.stat().st_size < PIECE_BYTES


def test_backup_fails_and_names_what_it_may_not_read(desk, file, tmp_path):
    desk.write("harness/mine.toml", "")
    run = stored_run(desk.paths, new_project(tmp_path)).folder
    for path, mode in {run: 0, run / "run.db": 0, run / "include": 0o400, desk.folder / "harness": 0o400}.items():
        with denied(path, mode):
            result = desk.run("backup", file)
        assert (result.code, file.exists()) == (FAILED, False)
        assert f"cannotbackup{path.parent}" in "".join(result.err.split())  # the line is wrapped


def test_restore_keeps_the_newer_run_of_the_home(desk, file, tmp_path):
    store = stored_run(desk.paths, new_project(tmp_path))
    desk.ok("backup", file)
    with store.editing(1) as task:
        task.answer = "newer"
    desk.ok("restore", file)
    assert store.task(1) == task


@pytest.mark.parametrize("name", [None, b"a/include/../../../escaped", b"../include/escaped", b"a/checkouts/b"])
def test_backup_with_a_damaged_or_misnamed_piece_is_refused(desk, new, file, tmp_path, name):
    stored_run(desk.paths, new_project(tmp_path))
    desk.ok("backup", file)
    if name:
        piece = msgspec.msgpack.encode({"name": name, "mode": 0o600})
        with contextlib.closing(sqlite3.connect(file, isolation_level=None)) as connection:
            connection.execute("INSERT INTO backup_files VALUES (?, ?)", (piece, hashlib.sha256(piece).digest()))
    else:
        alter(file, b"SECRET=1")
    assert (new.run("restore", file).code, new.files()) == (FAILED, {})
