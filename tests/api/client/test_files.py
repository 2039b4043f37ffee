"""Attachments through the Python clients, on one host."""

import asyncio
import os
import threading

import anyio
import pytest

import fleettrio
from fleettrio.attachments import saving
from fleettrio.client.link import ATTACH_HINT, REQUEST_LIMIT
from fleettrio.schema.files import PIECE_BYTES
from fleettrio.testing.waiting import BOUND_S
from tests.support.repositories import Repo


@pytest.fixture
def log(tmp_path, monkeypatch):
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    (path := tmp_path / "build.log").write_bytes(os.urandom(2 * PIECE_BYTES + 1))
    return path


def test_request_and_reply_carry_files(host, background, connect, log, tmp_path):
    caller, worker = connect(host), connect(host)
    future = background(caller.request, worker.address, attach=[log, str(log)])
    task = worker.receive(BOUND_S)
    paths = task.save_files()
    assert [path.name for path in paths] == [file.name for file in task.files] == ["build.log", "build-2.log"]
    assert {path.read_bytes() for path in paths} == {log.read_bytes()}
    sent = task.reply("done", attach=paths[1])
    reply = future.result(BOUND_S)
    assert reply.save_files(tmp_path / "out") == worker.save_files(sent.id, tmp_path / "out")
    assert (tmp_path / "out/build-2.log").read_bytes() == log.read_bytes()
    assert caller.wait(task.id).files == reply.files == tuple(caller.history()[-1].files)


def test_argument_past_its_limit_is_named_before_anything_is_uploaded(host, connect, log, monkeypatch):
    caller = connect(host)
    monkeypatch.setattr("fleettrio.attachments.outgoing.upload_all", lambda *_: pytest.fail("uploaded"))
    for attach in ([], [log]):
        with pytest.raises(fleettrio.CallFailed, match="key: must have at most 256 characters") as refused:
            caller.send(caller.address, "hi", key="k" * 257, attach=attach)
        assert (refused.value.reason, refused.value.exit_code) == ("bad-request", 2)


def test_map_attaches_the_files_to_every_item(host, background, connect, log):
    caller, worker = connect(host), connect(host)
    replies = caller.map(worker.address, ["one", "two"], attach=[log])
    future = background(lambda: [next(replies).text, next(replies).text])
    for _ in range(2):
        task = worker.receive(BOUND_S)
        task.reply(f"{task.text} {task.files[0].name}")
    assert future.result(BOUND_S) == ["one build.log", "two build.log"]


def test_git_work_can_be_fetched_and_sent_again_with_its_key(host, connect, log, tmp_path):
    caller, worker = connect(host), connect(host)
    repo = Repo.new(tmp_path / "repo", a_txt="old")
    repo.write(0, a_txt="new")
    first, again = (caller.send(worker.address, attach_git=repo.folder, base="HEAD", key="k") for _ in range(2))
    assert first.id == again.id
    assert first.warnings
    repo.git("fetch", str(worker.receive(BOUND_S).save_files()[0]), "work")
    assert repo.git("show", "FETCH_HEAD:a.txt") == "new"


def test_errors_send_nothing_and_leave_the_client_usable(host, background, connect, log, tmp_path):
    caller, worker, stranger = connect(host), connect(host), connect(host)
    with open(tmp_path / "huge", "wb") as file:
        file.truncate(2**40)
    for options, reason in [
        ({"attach": [log, tmp_path / "missing"]}, "file-not-found"),
        ({"attach": [log, tmp_path / "huge"]}, "files-oversize"),
        ({"attach_git": tmp_path}, "no-work-tree"),
    ]:
        with pytest.raises(fleettrio.CallFailed) as caught:
            caller.send(worker.address, "x", **options)
        assert caught.value.reason == reason
    with pytest.raises(ValueError, match="attach_git"):
        caller.send(worker.address, "x", base="HEAD")
    with open(log, "rb") as file:
        for contents in (file, [file], b"data"):
            with pytest.raises(TypeError, match="attach takes"):
                caller.send(worker.address, "x", attach=contents)
    assert worker.receive(0) is None
    sent = caller.send(worker.address, attach=log)
    with pytest.raises(fleettrio.CallFailed) as caught:
        stranger.save_files(sent.id)
    assert caught.value.reason == "not-yours"
    assert worker.save_files(caller.send(worker.address, "no files", attach=[]).id) == []


def test_an_answer_takes_no_files(host, new_token, log):
    with fleettrio.connect(home=host.env["FLEETTRIO_HOME"], token=new_token(host)) as client:
        fields = {"id": "abcd", "sender": "a@b", "body": b"?", "trace_id": "", "re": None}
        with pytest.raises(fleettrio.CallFailed) as caught:
            fleettrio.Message(kind="ASK", **fields, _client=client).reply("x", attach=[log])
    assert caught.value.reason == "bad-request"


def test_large_and_binary_bodies_suggest_attachments(host, connect):
    caller, worker = connect(host), connect(host)
    for send, is_suggested in ((lambda body: caller.send(worker.address, body), True), (caller.broadcast, False)):
        with pytest.raises(fleettrio.CallFailed) as caught:
            send(bytes(REQUEST_LIMIT))
        assert (caught.value.hint == ATTACH_HINT) == is_suggested
    assert caller.send(worker.address, b"\x89PNG").warnings
    assert worker.receive(BOUND_S).body == b"\x89PNG"


@pytest.mark.parametrize("how", ["trio", "asyncio", "asyncio-task"])
def test_the_loop_runs_during_a_save_and_cancelling_leaves_nothing(host, new_token, log, tmp_path, monkeypatch, how):
    download, started, cancelled = saving._download, threading.Event(), threading.Event()

    def download_slowly(call, *arguments):
        for data in download(call, *arguments):
            yield data
            started.set()
            assert cancelled.wait(BOUND_S)
            while True:
                saving.list_files(call, arguments[0].msg_id)  # until the connection is closed

    monkeypatch.setattr(saving, "_download", download_slowly)

    async def main():
        async with fleettrio.connect_async(home=host.env["FLEETTRIO_HOME"], token=new_token(host)) as client:
            sent = await client.send("human", attach=[log])
            async with anyio.create_task_group() as group:
                if how == "asyncio-task":
                    task = asyncio.create_task(client.save_files(sent.id, tmp_path / "out"))
                    group.start_soon(asyncio.wait, [task])
                else:
                    group.start_soon(client.save_files, sent.id, tmp_path / "out")
                assert await anyio.to_thread.run_sync(started.wait, BOUND_S)
                (task if how == "asyncio-task" else group.cancel_scope).cancel()
                cancelled.set()
            assert os.listdir(tmp_path) == ["build.log"]
            assert await client.agents()

    anyio.run(main, backend=how.removesuffix("-task"))
