"""The text of messages: keeping, searching, indexing and deleting it."""

import contextlib
import random
import sqlite3

import pytest
import trio

from fleettrio._accel import leaf_of
from fleettrio.core.model.actions import (
    DropBody,
    DropEntity,
    ForgetPeer,
    KeepBody,
    RecordEntity,
    RecordPeerEntities,
    RecordSent,
)
from fleettrio.core.model.rows import InboxState, SentState
from fleettrio.daemon.store import open_store
from fleettrio.daemon.store.backup import back_up, restore
from fleettrio.daemon.store.history import archive, index, search
from fleettrio.daemon.store.history.search import Filter
from fleettrio.daemon.store.integrity import check_store
from fleettrio.daemon.store.rekey import HostIds, Rekeying
from fleettrio.daemon.store.repair import repair
from fleettrio.daemon.store.schema import BLOCK
from fleettrio.daemon.upkeep.indexing import run_indexing
from fleettrio.errors import StoreError
from fleettrio.wire.files import AttachedFile, Content, encode_files
from fleettrio.wire.gids import new_msg_id
from tests.support.runtime_host import until
from tests.support.store_damage import alter
from tests.unit.daemon.store.rows import DAY, LEAD, NOW, WORKER, commit, entity, msg_id, peer_entity, sent_row

OTHER = "6a1c7c3e-0000-4000-8000-00000000cccc"
READ = {"state": InboxState.DRAINED}


def sent(number, text, **changes):
    body = text.encode()
    return RecordSent(sent_row(number, leaf=leaf_of(b"header", body), **changes), body=body)


def received(number, text, **changes):
    return commit(number, text.encode(), **changes)


async def write(store, *actions):
    await store.submit(actions, NOW).done()


async def index_all(store, first=10_000):
    """Complete the newest block with control requests, which are not part of the history, and index it."""
    await write(store, *(commit(first + number, kind="STOP") for number in range(BLOCK)))
    await store.history.update_index(min_missing=1)
    assert query(store.path, "SELECT 1 FROM search")


async def texts(store, limit=1000, **conditions):
    return [entry.body.decode() for entry in (await store.history.search(Filter(**conditions), limit)).entries]


def query(path, sql):
    with contextlib.closing(sqlite3.connect(path)) as connection:
        return connection.execute(sql).fetchall()


def indexed_words(path):
    return b"".join(words for (words,) in query(path, "SELECT words FROM search"))


SEARCHES = {
    "Raise ValueError early": ["valueerror", "ERROR", "early raise", "v", "  rai\tly\n"],
    "Die STRAẞE ist groß, ΟΔΟΣ Привет": ["strasse", "GROSS", "οδοσ", "пРИВЕТ"],
    "明日東京で会議があります": ["京", "会議", "東京で会", "会議\u3000明日"],
    "ﾃｽﾄ ＡＢＣ cafe\u0301": ["テスト", "abc", "CAFÉ"],
    '100% "x" a_b c++ (NEAR) -- * \'': ["%", "'\"x\"'", "_", "c++", "(near)", "--", "*", "* '"],
    "nul\0inside 🙂": ["inside", "🙂"],
    "It doesn’t say “hmm”… 3–4 ½": ["doesn't", "DOESN´T", '"hmm"...', "3-4", "3\u22124", "1/2"],
    "They won't re-run": ["won’t", "re\u2011run"],
    "İptal edildi, ılık": ["iptal", "İPTAL", "i\u0307ptal", "I\u0307PTAL", "EDİLDİ", "ILIK"],
    "hy\xadphen ze\u200bro ⚠\ufe0f! gem\u2060u\u200d\u0308se": ["hyphen", "zero", "⚠!", "gemüse", "ze\ufeffro"],
    "bell\aless": ["bellless", "bell\u200bless"],
    "Fix the flaky\r\n  login\xa0test.": [
        '"flaky login"',
        "“Flaky  login test” fix",
        "'the flaky'",
        '"flaky\n│ login"',
    ],
    "The login is flaky": ['"is flaky" login'],
    "構築に失\r\n敗した": ["失敗"],
    "long " * 20_000 + "Finale": ["finale long"],
}


@pytest.mark.parametrize("is_indexed", [False, True])
async def test_words_are_plain_text_in_any_case_and_script(store, is_indexed):
    await write(store, *((sent, received)[n % 2](n, text) for n, text in enumerate(SEARCHES)))
    await write(store, commit(99, b"\xff\0early"))
    if is_indexed:
        await index_all(store)
    for text, searches in SEARCHES.items():
        for words in searches:
            assert await texts(store, words=words) == [text], words
    for words in ("early OR 会議", "earl*", "a%b", "京東", "early finale", '"login flaky"', "\u200b", "gemuse"):
        assert await texts(store, words=words) == [], words


@pytest.mark.parametrize("is_indexed", [False, True])
async def test_attachment_names_are_searched(store, is_indexed):
    files = encode_files([AttachedFile(name, Content(b"d" * 32, 1)) for name in ("Screen.png", "a.log")])
    await write(store, received(1, "ours", files=files), received(2, "neither"), sent(3, "theirs", files=files))
    if is_indexed:
        await index_all(store)
    assert await texts(store, words="screen.PNG") == ["ours", "theirs"]
    assert await texts(store, words="a.log theirs") == ["theirs"]
    assert await texts(store, words="ddd") == await texts(store, words="oursscreen") == []


async def test_index_and_paging_agree_with_a_plain_scan(store):
    chance, gids = random.Random(0), (LEAD, WORKER, OTHER)
    words, traces, stored = ["ab", "abc", "b", "東京", "京都", "x1", "Zz"], [f"{n:032x}" for n in range(5)], []
    for number in range(3 * BLOCK + 20):
        text, (sender, gid) = f"{' '.join(chance.sample(words, 2))} #{number}", chance.sample(gids, 2)
        fields = {"sender": sender, "gid": gid, "trace_id": chance.choice(traces), "ts": NOW + number}
        stored.append((text, fields, number % 7 < 3))
    for is_sent in (False, True):  # within one commit, sent texts come last
        await write(
            store, *((sent if out else received)(n, t, **f) for n, (t, f, out) in enumerate(stored) if out == is_sent)
        )
    stored.sort(key=lambda each: each[2])
    await store.history.update_index(min_missing=1)
    assert len(query(store.path, "SELECT 1 FROM search")) == 3
    for _ in range(25):
        viewer, agent, trace = (
            chance.choice((None, *gids)),
            chance.choice((None, *gids)),
            chance.choice(["", "", *traces]),
        )
        wanted, since = (
            chance.sample(["a", "bc", "京", "都", "zz", "1"], chance.randrange(3)),
            NOW + chance.randrange(300),
        )
        expected = [
            text
            for text, fields, is_sent in stored
            if viewer in (None, fields["sender"], None if is_sent else fields["gid"])
            and agent in (None, fields["sender"], fields["gid"])
            and trace in ("", fields["trace_id"])
            and fields["ts"] >= since
            and all(word in text.lower() for word in wanted)
        ]
        conditions = {"viewer": viewer, "agents": frozenset({agent} - {None}), "trace_id": trace, "since": since}
        assert await all_pages(store, 60, words=" ".join(wanted), **conditions) == expected


async def all_pages(store, limit, **conditions):
    found, before = [], 0
    while True:
        page = await store.history.search(Filter(before=before, **conditions), limit)
        found[:0], before = [entry.body.decode() for entry in page.entries], page.before
        if not before:
            return found


async def test_message_with_several_copies_appears_once_across_pages(store):
    await write(store, received(1, "to all"), received(2, "between"), received(1, "to all", gid=OTHER))
    assert await all_pages(store, 1) == ["between", "to all"]
    assert await all_pages(store, 1, viewer=WORKER) == ["to all", "between"]


async def test_another_senders_message_with_the_same_id_is_separate(store):
    await write(store, sent(1, "private"), received(1, "imitation", sender=OTHER, gid=OTHER))
    assert await texts(store, viewer=OTHER) == ["imitation"]
    assert await texts(store) == ["imitation", "private"]


async def test_page_of_long_messages_is_bounded(store, monkeypatch):
    monkeypatch.setattr(search, "MAX_PAGE_BYTES", 10)
    await write(store, *(received(n, f"message {n}") for n in range(3)))
    assert await texts(store) == ["message 1", "message 2"]
    assert len(await all_pages(store, 50)) == 3


async def test_pool_task_is_found_under_a_worker_that_got_it_after_indexing(store):
    task = sent(1, "task", pool="role:worker")
    await write(store, task)
    await write(store, received(1, "task", state=InboxState.RECALLED))
    await index_all(store)
    await write(store, RecordSent(sent(1, "task", gid=OTHER, pool="role:worker").row, task.row))
    for wanted in (Filter(agents=frozenset({OTHER})), Filter(viewer=LEAD)):
        (entry,) = (await store.history.search(wanted, 5)).entries
        assert entry.row.gid == OTHER


@pytest.mark.parametrize("keep_sent", [True, False])
async def test_keep_sent_does_not_affect_bodies_that_await_a_resend(path, keep_sent):
    queued, direct = sent(1, "queued"), sent(2, "direct")
    async with open_store(path, at=NOW, keep_sent=keep_sent) as store:
        await write(store, RecordSent(queued.row), KeepBody(msg_id(1), WORKER, b"queued"), direct)
        assert await store.sent_body(queued.row) == b"queued"
        await write(store, DropBody(msg_id(1), WORKER))
        assert await texts(store) == ["queued", "direct"] * keep_sent
        assert await store.sent_body(direct.row) == (b"direct" if keep_sent else None)


async def test_both_sides_stay_for_the_retention_time_and_then_leave_the_index(store):
    ids = [new_msg_id(NOW, bytes([number]) * 10) for number in range(4)]
    lasting = {"expires_at": NOW + 14 * DAY}
    await write(
        store,
        received(0, "alpha-in", msg_id=ids[0], **READ),
        received(1, "still-queued", msg_id=ids[1], **lasting),
        sent(2, "alpha-out", msg_id=ids[2], state=SentState.DRAINED, **lasting),
        sent(3, "still-open", msg_id=ids[3], state=SentState.CONFIRMED, **lasting),
    )
    await index_all(store)
    await store.prune(NOW + 4 * DAY, days=5)
    assert await texts(store, words="alpha") == ["alpha-in", "alpha-out"]
    assert b"alpha" in indexed_words(store.path)
    await store.prune(NOW + 6 * DAY, days=5)
    assert b"alpha" not in indexed_words(store.path)
    await store.history.update_index(min_missing=1)
    assert await texts(store) == await texts(store, words="still") == ["still-queued", "still-open"]
    assert b"still-open" in indexed_words(store.path)


async def test_message_at_a_reused_position_is_found(store):
    await write(store, received(1, "first"), *(KeepBody(msg_id(n), WORKER, b"x") for n in range(2, 4)))
    await store._writer.submit(lambda connection: connection.execute("DELETE FROM bus WHERE gid = 'sent'")).done()
    await store._writer.submit(lambda c: c.execute("UPDATE bus SET rowid = rowid + 200 WHERE header = x''")).done()
    await store.history.update_index(min_missing=1)
    assert b"first" in indexed_words(store.path)
    await write(store, DropBody(msg_id(2), WORKER), DropBody(msg_id(3), WORKER), received(4, "second"))
    assert await texts(store, words="second") == ["second"]


async def test_block_that_changed_while_it_was_built_is_not_written(store):
    await write(store, *(received(n, f"word{n}", **READ) for n in range(BLOCK + 1)))
    block = await store._read(lambda connection: index.build_block(connection, 0))
    await write(store, DropBody(msg_id(5), WORKER))
    await store._writer.submit(lambda connection: index.write_block(connection, block)).done()
    assert indexed_words(store.path) == b""


async def test_index_is_built_in_the_background_once_enough_has_arrived(store, monkeypatch):
    monkeypatch.setattr(archive, "BUSY_S", 0.01)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(run_indexing, store.history)
        await store.history.former_names([LEAD])  # runs after the first check
        await write(store, *(commit(n) for n in range(archive.MIN_MISSING * BLOCK)))
        await until(lambda: query(store.path, "SELECT count(*) FROM search") == [(archive.MIN_MISSING,)])
        nursery.cancel_scope.cancel()


async def test_new_gid_finds_the_history_of_the_old_one(store):
    await write(store, sent(1, "out", sender=WORKER, gid=LEAD), received(2, "in"))
    await index_all(store)
    await store.rekey(Rekeying(HostIds("fleet", "beta"), {WORKER: OTHER}, {}, frozenset()))
    assert await texts(store, viewer=OTHER) == ["in", "out"]


@pytest.mark.parametrize("how", ["restore", "repair"])
async def test_history_survives_a_rebuilt_store(path, tmp_path, how):
    async with open_store(path, at=NOW) as store:
        await write(store, received(1, "dropped"), received(2, "in"), sent(3, "out"), DropBody(msg_id(1), WORKER))
        await index_all(store)
    if how == "restore":
        back_up(path, tmp_path / "backup.db", "beta")
        restore(path, tmp_path / "backup.db", "beta")
    else:
        assert not repair(path, "beta", NOW).lost_state
    async with open_store(path, at=NOW) as store:
        assert [await texts(store, words=word) for word in ("in", "out")] == [["in"], ["out"]]


async def test_altered_sent_text_is_reported_withheld_and_repaired(path):
    damaged = sent(1, "THE TEXT" + "x" * 99)
    async with open_store(path, at=NOW) as store:
        await write(store, damaged, sent(2, "sound"))
    alter(path, b"THE TEXT")
    with pytest.raises(StoreError):
        check_store(path)
    async with open_store(path, at=NOW) as store:
        assert (await texts(store), await store.sent_body(damaged.row)) == (["sound"], None)
        assert [*store.health.incidents()] == ["corrupt"]
    assert not repair(path, "beta", NOW).lost_state
    check_store(path)


async def test_names_of_removed_agents_outlast_their_messages(store):
    gone, staying, far = peer_entity("gone"), peer_entity("staying"), peer_entity("far", "gamma")
    await write(store, RecordEntity(entity("local")), RecordPeerEntities("beta", (gone, staying), replace=True))
    await write(store, RecordPeerEntities("gamma", (far,), replace=True), ForgetPeer("gamma"))
    await write(store, DropEntity("gid-local"), RecordPeerEntities("beta", (staying,), replace=True))
    gids = ["gid-local", gone.gid, staying.gid, far.gid]
    await store.prune(NOW + 44 * DAY)
    assert sorted((await store.history.former_names(gids)).values()) == ["far", "gone", "local"]
    assert await store.history.former_agents("local", "alpha", is_local=True) == ["gid-local"]
    assert await store.history.former_agents("gone", "gamma", is_local=False) == []
    await store.prune(NOW + 46 * DAY)
    assert await store.history.former_names(gids) == {}
