"""Moving a store and the agents' files to new gids: crashes, repeated starts and the less common rows."""

import dataclasses
import json
import sqlite3

import msgspec
import pytest

from fleettrio.config.settings import load_config
from fleettrio.core.model import actions as do
from fleettrio.core.model.rows import Entity, ScheduledJob
from fleettrio.daemon.fleet.adoption import adopt_identity
from fleettrio.daemon.store import open_store, rekey
from fleettrio.daemon.store.integrity import check_store
from fleettrio.daemon.store.rekey import HostIds
from fleettrio.errors import StoreError
from fleettrio.identity.host import load_identity
from fleettrio.wire.gids import HUMAN_SALT
from fleettrio.wire.plain import dump_plain, load_plain
from tests.unit.daemon.store.rows import NOW, commit, msg_id

SALT = b"s" * 16
JOINED = HostIds("home", "laptop")


class Home:
    """A standalone host with an agent, its environment file and a message from the operator."""

    def __init__(self, folder):
        config = load_config({"FLEETTRIO_HOME": str(folder), "HOME": str(folder)})
        self.paths, self.identity = config.paths, load_identity(config.paths, config)
        self.solo = HostIds(self.identity.fleet_id, "ubuntu")
        self.agent, self.human = self.solo.gid(SALT), self.solo.gid(HUMAN_SALT)
        self.environments = self.paths.state_dir / "environments"
        self.environments.mkdir()
        (self.environments / self.agent).write_text("A=1")

    async def write(self, *actions):
        async with open_store(self.paths.store, at=NOW) as store:
            await store.submit(actions, NOW).done()

    async def start(self, ids):
        """Do what a daemon with `ids` does at start-up, and return the closed store and its contents."""
        identity = dataclasses.replace(self.identity, fleet_id=ids.fleet, host=ids.host)
        async with open_store(self.paths.store, at=NOW) as store:
            await adopt_identity(store, identity, self.paths)
            return store, await store.load(NOW)

    def dump(self):
        with sqlite3.connect(self.paths.store) as connection:
            lines = list(connection.iterdump())
        connection.close()
        return lines

    def files(self):
        return [file.name for file in self.environments.iterdir()]


@pytest.fixture
async def home(tmp_path):
    home = Home(tmp_path)
    await home.write(
        do.RecordEntity(Entity(gid=home.agent, name="worker", salt=SALT)),
        commit(1, gid=home.agent, sender=home.human, from_host="ubuntu"),
    )
    return home


def assert_moved(home, contents, ids):
    assert [entity.gid for entity in contents.entities] == home.files() == [ids.gid(SALT)]
    (row,) = contents.inbox
    assert (row.gid, row.sender, row.from_host) == (ids.gid(SALT), ids.gid(HUMAN_SALT), ids.host)
    check_store(home.paths.store)


async def test_a_later_start_writes_nothing(home):
    _, contents = await home.start(JOINED)
    assert_moved(home, contents, JOINED)
    before = home.dump()
    store, _ = await home.start(JOINED)
    assert (store.commits, home.dump()) == (0, before)


async def test_a_failed_transaction_changes_no_row_and_the_next_start_completes(home, monkeypatch):
    before = home.dump()
    with monkeypatch.context() as patch:
        patch.setattr(rekey, "_rekey_settings", lambda connection, _: connection.execute("SELECT * FROM missing"))
        with pytest.raises(StoreError):
            await home.start(JOINED)
    assert [line for line in home.dump() if "commits" not in line] == [line for line in before if "commits" not in line]
    _, contents = await home.start(JOINED)
    assert_moved(home, contents, JOINED)


async def test_every_former_gid_is_remembered_across_several_changes(home):
    renamed = msgspec.structs.replace(home.solo, host="laptop")  # a join that was interrupted after the rename
    for ids in (home.solo, renamed, JOINED):
        store, contents = await home.start(ids)
        assert_moved(home, contents, ids)
    assert store.former_gids.all_of(JOINED.gid(SALT)) == (home.agent, renamed.gid(SALT), JOINED.gid(SALT))
    store, contents = await home.start(home.solo)
    assert_moved(home, contents, home.solo)
    assert store.former_gids.all_of(home.agent)[0] == home.agent
    assert home.agent not in contents.settings[rekey.INBOXES_SETTING]


async def test_an_entity_with_both_gids_is_merged(home):
    ids = HostIds("home", "ubuntu")
    new = ids.gid(SALT)
    await home.write(
        do.RecordEntity(Entity(gid=new, name="worker", salt=SALT, role="newer")),
        commit(2, gid=home.agent, to="broadcast.all"),
        commit(2, gid=new, to="broadcast.all"),
        do.RecordKey("once", home.agent, (msg_id(3),)),
        do.RecordKey("once", new, (msg_id(4),)),
    )
    _, contents = await home.start(ids)
    assert [(entity.gid, entity.role) for entity in contents.entities] == [(new, "newer")]
    assert [row.key for row in contents.inbox] == [(msg_id(1), new), (msg_id(2), new)]
    assert new not in home.files()
    check_store(home.paths.store)


async def test_jobs_and_settings_follow(home):
    def send(gid, host):
        addresses = [gid, f"worker@{host}", "ubuntu", "other@desk"]
        return {"to": addresses, "claim": f"{host}:k", "shared": [gid], "worktree": {"announced": {gid: ["r", "h"]}}}

    def job(job_id, what, request):
        return do.RecordJob(ScheduledJob(id=job_id, what=what, at=NOW, sender=home.agent, made_at=NOW, request=request))

    await home.write(
        job(msg_id(5), "send", dump_plain(send(home.agent, "ubuntu"))),
        job(msg_id(6), "remind", dump_plain({"keys": [[msg_id(1), home.agent]]})),
        job(msg_id(7), "send", b"\xff"),
        job(home.agent, "nudge", b"1"),
        do.RecordSetting("paused", json.dumps([[target, "human@ubuntu", 1] for target in (home.agent, "ubuntu")])),
        do.RecordSetting(f"failures-told.{home.agent}", "7"),
    )
    _, contents = await home.start(JOINED)
    new = JOINED.gid(SALT)
    requests = {job.id: job.request for job in contents.jobs if job.sender == new}
    decoded = [load_plain(requests[msg_id(number)], what="job", limit=9999, depth=4) for number in (5, 6)]
    assert decoded == [send(new, "laptop"), {"keys": [[msg_id(1), new]]}]
    assert (requests[msg_id(7)], requests[new]) == (b"\xff", b"1")
    assert json.loads(contents.settings["paused"]) == [[new, "human@laptop", 1], ["laptop", "human@laptop", 1]]
    assert {key: value for key, value in contents.settings.items() if "told" in key} == {f"failures-told.{new}": "7"}
