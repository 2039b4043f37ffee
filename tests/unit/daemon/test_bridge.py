"""The daemon's side of the bridge, with real files and stores. `carry` stands in for `fleettrio-bridge`."""

import contextlib
import errno
import os
import time
import types

import msgspec
import pytest

from fleettrio._util import files
from fleettrio._util.files import list_messages, make_folder
from fleettrio.bridge.amq.parcel import MAX_PARCEL_BYTES, format_parcel, parse_parcel
from fleettrio.bridge.amq.spool import transfer_id
from fleettrio.core.model import events as ev
from fleettrio.core.model import requests as ask
from fleettrio.core.model.settings import InboxLimits
from fleettrio.core.state.outbox import FORGET_MS
from fleettrio.daemon.bridge import mailbox, spool, task
from fleettrio.wire.envelope import decode_envelope
from tests.support.broker_model.session import MemoryBroker
from tests.support.core.builders import TRACE, agent, fleet_of
from tests.support.patching import patch_in_module
from tests.support.runtime_host import running, until, until_stored


@pytest.fixture(autouse=True)
def fast_scans(monkeypatch):
    monkeypatch.setattr(task, "SCAN_S", 0.005)


def host(name, folder, **options):
    agents = [agent(one, name, takes="pull", transport="pull", groups=("crew",)) for one in ("ann", "bob")]
    options = {"bridged": {"alpha", "beta"} - {name}, **options}
    return running(name, folder, MemoryBroker(), agents, connected=False, **options)


@contextlib.asynccontextmanager
async def pair(folder, **beta_options):
    async with host("alpha", folder) as alpha, host("beta", folder, **beta_options) as beta:
        carry(beta, alpha)
        await until(lambda: not unread(alpha))
        yield alpha, beta


def spooled(one):
    folder = one.root.outbox("fleettrio") / "new"
    return [folder / name for name in list_messages(folder)]


def unread(one):
    return list_messages(one.root.inbox("fleettrio") / "new")


def inbox_path(one, parcel_id, source="alpha"):
    make_folder(folder := one.root.inbox("fleettrio") / "new")
    return folder / f"xfer-{source}-{transfer_id(2, source, 'fleettrio', parcel_id, f'{one.name}/fleettrio')}.md"


def carry(sender, recipient):
    for path in spooled(sender):
        with contextlib.suppress(FileNotFoundError):  # a directory that was just replaced
            os.link(path, inbox_path(recipient, path.stem, sender.name))
            for file in (path, path.with_suffix(".dest")):
                file.rename(path.parent.with_name("sent") / file.name)


def queued(one, name):
    return [row.msg_id for row in one.gateway.ledger.queue(one.gid(name))]


def status(one):
    return one.gateway.links.bridge.status


async def send(one, to="ann@beta", **fields):
    _, result = await one.send(to, **fields)
    return result.rows[0]


async def outcome(alpha, beta, row):
    await until(lambda: carry(beta, alpha) or alpha.gateway.outbox.get(row.key).said_by == "peer")
    return alpha.gateway.outbox.get(row.key)


async def test_order_and_stages_survive_a_restart_with_an_earlier_clock(tmp_path):
    async with pair(tmp_path) as (alpha, beta):
        alpha.executor.clock.offset_ms = 20_000
        rows = [await send(alpha) for _ in range(40)]
    carry(alpha, beta)
    async with host("alpha", tmp_path) as alpha:
        rows.append(await send(alpha))
        assert [alpha.gateway.outbox.bridge_stage(row.key) for row in rows] == ["exported"] * 40 + ["spooled"]
    carry(alpha, beta)
    async with host("beta", tmp_path) as beta:
        await until(lambda: not unread(beta))
        assert queued(beta, "ann") == [row.msg_id for row in rows]


async def test_full_inbox_holds_back_only_its_own_parcels(tmp_path):
    async with pair(tmp_path, limits=InboxLimits(messages=1)) as (alpha, beta):
        first = await send(alpha)
        carry(alpha, beta)
        await until(lambda: not unread(beta))
        second, call, broadcast = await send(alpha), alpha.executor.calls.new(), alpha.new_id()
        await alpha.executor.handle(
            ask.BroadcastRequested(
                call=call, sender=alpha.gid("human"), group="crew", body=b"x", msg_id=broadcast, trace_id=TRACE
            )
        )
        await until(lambda: len(spooled(alpha)) == 2)
        carry(alpha, beta)
        await until(lambda: queued(beta, "bob"))
        assert (queued(beta, "ann"), len(unread(beta))) == ([first.msg_id], 2)
        await alpha.executor.handle(ask.CancelRequested(alpha.executor.calls.new(), first))
        await until(lambda: carry(alpha, beta) or not unread(beta))
        assert (queued(beta, "ann"), queued(beta, "bob")) == ([second.msg_id, broadcast], [broadcast])


@pytest.mark.parametrize("limit", ["MAX_PARCELS", "MAX_BYTES"])
async def test_full_spool_fails_messages_but_not_recalls(tmp_path, monkeypatch, limit):
    async with pair(tmp_path) as (alpha, beta):
        rows = [await send(alpha, body=b"x" * 10_000) for _ in range(3)]
        monkeypatch.setattr(spool, limit, 3 if limit == "MAX_PARCELS" else 30_000)
        refused = await send(alpha)
        assert (refused.state, refused.reason) == ("failed", "bridge-full")
        await alpha.executor.handle(ask.CancelRequested(alpha.executor.calls.new(), rows[0]))
        await until(lambda: parse_parcel(spooled(alpha)[-1].read_bytes())[0].subject == "RECALL")
        carry(alpha, beta)
        await until(lambda: not status(alpha).backlog["beta"].count)
        assert (await send(alpha)).state == "confirmed"


def test_chunks_and_other_parcels_have_separate_limits():
    chunks = ev.Backlog(1, 3 * spool.MAX_BYTES, 1, 3 * spool.MAX_BYTES)
    messages = ev.Backlog(2 * spool.MAX_PARCELS, 1000)
    assert [spool.is_full(chunks, kind) for kind in ("SEND", "INJECTED", "CHUNK")] == [False, False, True]
    assert [spool.is_full(messages, kind) for kind in ("SEND", "INJECTED", "CHUNK")] == [True, True, False]


async def test_full_disk_fails_the_send_and_a_retry_delivers_it_once(tmp_path, monkeypatch):
    def no_space(_):
        raise OSError(errno.ENOSPC, "No space left on device")

    async with pair(tmp_path) as (alpha, beta):
        with monkeypatch.context() as patch:
            patch_in_module(patch, files, os, fsync=no_space)
            row = await send(alpha)
        assert (row.state, row.reason) == ("failed", "bridge-unavailable")
        await until(lambda: status(alpha).error)
        await alpha.executor.handle(ask.RetryRequested(alpha.executor.calls.new(), row, b"do it"))
        await until(lambda: not status(alpha).error)
        carry(alpha, beta)
        await until(lambda: not unread(beta))
        assert queued(beta, "ann") == [row.msg_id]


@pytest.mark.parametrize("fault", ["refuses_writes", "refuses_reads"])
async def test_parcel_stays_until_the_store_recovers(tmp_path, fault):
    async with pair(tmp_path) as (alpha, beta):
        row = await send(alpha)
        setattr(beta.store, fault, True)
        carry(alpha, beta)
        await until(lambda: beta.gateway.store_error)
        assert unread(beta)
        setattr(beta.store, fault, False)
        await beta.executor.handle(ev.StoreRecovered())
        assert (await outcome(alpha, beta, row)).state == "held"
        assert queued(beta, "ann") == [row.msg_id]


async def test_bad_parcels_are_dead_lettered_and_the_next_is_delivered(tmp_path):
    async with pair(tmp_path) as (alpha, beta):
        row = await send(alpha)
    (original,) = [path for path in spooled(alpha) if row.msg_id in path.name]
    data = original.read_bytes()
    _, parcel = parse_parcel(data)
    _, forged = format_parcel(msgspec.structs.replace(parcel, body=b"other"), "0", decode_envelope(parcel.fleet), 0)
    nested = b'---json\n{"context": {"a": ' + b"[" * 100_000 + b"\n---\n"
    for number, content in enumerate((forged, b"", data[:-9], nested, data + b" " * MAX_PARCEL_BYTES)):
        inbox_path(beta, str(number)).write_bytes(content)
    inbox_path(beta, "link").symlink_to(original)
    os.mkfifo(inbox_path(beta, "fifo"))
    inbox_path(beta, "forwarded", "gamma").write_bytes(data)
    carry(alpha, beta)
    async with host("beta", tmp_path) as beta:
        await until(lambda: not unread(beta))
        assert beta.gateway.refusal_counts == {"signature": 1, "malformed": 6, "wrong-host": 1}
        assert len(list_messages(beta.root.dead_letters("fleettrio") / "new")) == 8
        assert queued(beta, "ann") == [row.msg_id]


@pytest.mark.parametrize("reason", ["recipient-gone", "expired", "revoked"])
async def test_refusal_returns_to_the_sender(tmp_path, reason):
    async with pair(tmp_path) as (alpha, beta):
        row = await send(alpha, expires_in_ms=60_000)
        if reason == "recipient-gone":
            beta.gateway.roster.drop(row.gid)
        elif reason == "expired":
            alpha.executor.clock.offset_ms = beta.executor.clock.offset_ms = 600_000
        else:
            beta.verifier.set_fleet(fleet_of(("alpha", "beta"), revoked=("alpha",)))
        carry(alpha, beta)
        assert (await outcome(alpha, beta, row)).reason == f"refused: {reason} at beta"


async def test_cancelled_message_never_leaves_the_spool(tmp_path):
    async with pair(tmp_path) as (alpha, beta):
        row, other = await send(alpha), await send(alpha)
        await alpha.executor.handle(ask.CancelRequested(alpha.executor.calls.new(), row))
        await until(lambda: alpha.gateway.outbox.bridge_stage(row.key) is None)
        assert not any(row.msg_id in path.name for path in spooled(alpha))
        carry(alpha, beta)
        assert (await outcome(alpha, beta, row)).state == "recalled"
        assert queued(beta, "ann") == [other.msg_id]
        # Its record must outlive every late copy or recall that the sender would believe.
        assert (await beta.store.prune(row.expires_at + FORGET_MS, ["alpha"])).inbox == 0
        assert (await beta.store.prune(row.expires_at + FORGET_MS, ["gamma"])).inbox == 1


async def test_file_that_cannot_be_read_or_moved_blocks_no_other(tmp_path, monkeypatch):
    def read(path, limit):
        if path == unreadable:
            raise PermissionError(errno.EACCES, "Permission denied")
        return path.read_bytes()

    async with pair(tmp_path) as (alpha, beta):
        unreadable = inbox_path(beta, "unreadable")
        monkeypatch.setattr(mailbox, "read_regular", read)
        beta.root.dead_letters("fleettrio").touch()
        for path in (unreadable, *(inbox_path(beta, str(number)) for number in range(40))):
            path.touch()
        row = await send(alpha)
        carry(alpha, beta)
        assert (await outcome(alpha, beta, row)).state == "held"
        assert status(beta).error
        unreadable = None
        beta.root.dead_letters("fleettrio").unlink()
        await until(lambda: not unread(beta) and not status(beta).error)
        assert beta.gateway.refusal_counts == {"malformed": 41}


async def test_parcels_wait_until_their_host_is_configured(tmp_path):
    async with pair(tmp_path) as (alpha, beta):
        row = await send(alpha)
    carry(alpha, beta)
    async with host("beta", tmp_path, bridged=("gamma",)) as beta:
        assert status(beta).unknown_senders == ("alpha",)
    async with host("beta", tmp_path) as beta:
        await until_stored(lambda: beta.is_state(row.msg_id, "ann", "waiting"))


async def test_parcels_are_received_after_a_suspend(tmp_path):
    async with pair(tmp_path, stall_detector=types.SimpleNamespace(is_in_doubt=True)) as (alpha, beta):
        row = await send(alpha)
        carry(alpha, beta)
        assert (await outcome(alpha, beta, row)).state == "held"


async def test_obsolete_files_are_deleted_but_expired_messages_are_still_sent(tmp_path):
    async with pair(tmp_path) as (alpha, _):
        await send(alpha, expires_in_ms=1000)
        alpha.root.alive.touch()
        await until(lambda: status(alpha).is_live)  # spools a QUERY
        os.utime(alpha.root.alive, (0, time.time() - 16))
        await until(lambda: not status(alpha).is_live)
    (received,) = (alpha.root.inbox("fleettrio") / "cur").iterdir()
    os.utime(received, (0, time.time() - 15 * 86_400))
    async with host("alpha", tmp_path) as alpha:
        alpha.executor.clock.offset_ms = 600_000
        await until(lambda: status(alpha).backlog["beta"].count == 2)
        assert [parse_parcel(path.read_bytes())[0].subject for path in spooled(alpha)] == ["SEND", "DIRECTORY"]
        assert not received.exists()
