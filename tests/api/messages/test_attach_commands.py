"""`send --attach`, `reply --attach-git` and `files` against a real daemon, on one host."""

import json
import os
import subprocess

import pytest

from fleettrio.errors import FAILED, USAGE
from fleettrio.testing.waiting import BOUND_S
from tests.support.e2e.calls import attach, inbox, take
from tests.support.in_process import InProcessFleet
from tests.support.repositories import Repo


@pytest.fixture(scope="module")
def host():
    with InProcessFleet("alpha", standalone=True) as fleet:
        yield fleet["alpha"]


@pytest.fixture
def log(tmp_path):
    (path := tmp_path / "build log.txt").write_bytes(os.urandom(1_200_000))
    return path


def saved(host, msg_id, token, folder):
    return json.loads(host.ok("files", msg_id, "--to", str(folder), "--json", token=token).out)


@pytest.mark.parametrize("options", ["", "--after 0.1", "--queue", "--key k"])
def test_each_recipient_saves_the_contents_at_the_time_of_the_send(host, log, tmp_path, options):
    tokens = {name: attach(host, name) for name in (f"{side}-{os.urandom(4).hex()}" for side in "ab")}
    data = log.read_bytes()
    host.ok("send", ",".join(tokens), "--attach", str(log), *options.split())
    log.write_bytes(b"changed")
    for name, token in tokens.items():
        (message,) = take(host, token)
        (file,) = saved(host, message.short, token, tmp_path / name)["files"]
        assert (file["path"], file["size"]) == (str(tmp_path / name / "build log.txt"), len(data))
        assert (tmp_path / name / "build log.txt").read_bytes() == data


def test_a_scheduled_message_lists_its_files(host, log):
    (message,) = json.loads(host.ok("send", "human", "--after", "1h", "--attach", str(log), "--json").out)["messages"]
    shown = host.ok("show", message["short"]).text
    assert (message["files"][0]["name"] in shown, "fleettrio files" in shown) == (True, False)


def test_a_key_covers_the_files(host, log):
    token = attach(host, "keyed")
    command = ("send", "keyed", "text", "--attach", str(log), "--key", "once")
    assert host.ok(*command).text.split()[0] == host.ok(*command).text.split()[0]
    log.write_bytes(b"other")
    assert host.cli(*command).code != 0
    assert len(inbox(host, token)) == 1


def test_a_pool_task_is_answered_with_git_work(host, log, tmp_path):
    token = attach(host, "fixer", role="fixer")
    ours = Repo.new(tmp_path / "ours", a_txt="old")
    ours.git("clone", "-q", ".", "../theirs")
    theirs, base = Repo(tmp_path / "theirs"), ours.head
    theirs.commit(0, "fixer", a_txt="new")
    theirs.write(1, b_txt="untracked")
    with host.popen("send", "role:fixer", "fix it", "--any", "--wait", "--attach", str(log)) as waiting:
        (task,) = take(host, token)
        assert [file.size for file in task.files] == [log.stat().st_size]
        replied = host.ok("reply", "@last", "fixed", "--attach-git", token=token, cwd=theirs.folder)
        out, err = waiting.communicate(timeout=BOUND_S)
    short = replied.text.split()[0]
    assert "b.txt" in replied.err
    assert (waiting.returncode, out) == (0, b"fixed")
    assert f"fleettrio files {short}" in err.decode()
    (result,) = map(json.loads, host.ok("wait", task.short).out.splitlines())
    git = saved(host, result["replies"][0]["msg_id"], None, tmp_path / "saved")["git"]
    assert git["base"] == base
    assert git["fetch"] in host.ok("files", short, "--to", str(tmp_path / "saved")).err
    subprocess.run(["sh", "-c", git["fetch"]], cwd=ours.folder, check=True)
    assert [ours.git("show", f"{git['ref']}:{name}") for name in ("a.txt", "b.txt")] == ["new", "untracked"]


def test_errors_change_nothing(host, log, tmp_path):
    token = attach(host, "strict")
    with open(tmp_path / "huge", "wb") as file:
        file.truncate(2**40)
    assert host.cli("send", "strict", "--attach", str(log), "--attach", str(tmp_path / "huge")).code == USAGE
    oversized = host.cli("send", "strict", "-", given=b"x" * 300_000)
    assert (oversized.code, "--attach" in oversized.err) == (USAGE, True)
    assert not inbox(host, token)
    host.ok("send", "strict", "--attach", str(log))
    (mine := tmp_path / "build log.txt").write_text("mine")
    assert host.cli("files", take(host, token)[0].short, "--to", str(tmp_path), token=token).code == FAILED
    assert mine.read_text() == "mine"


def test_files_keep_their_names_everywhere(host, tmp_path):
    token = attach(host, "linguist")
    kept = ["设计.md", "测试.md", "Отчёт за май.txt", "تقرير.pdf", "👩‍💻 notes (1).txt"]
    renamed = {".env": "_env", "R&D.txt": "R_D.txt", "b/设计.md": "设计-2.md"}
    paths = [*kept, "Re\u0301sume\u0301.pdf", *renamed]
    (tmp_path / "b").mkdir()
    for path in paths:
        (tmp_path / path).write_text(path)
    sent = host.ok("send", "linguist", "Compare.", *(f"--attach={path}" for path in paths), cwd=tmp_path)
    assert [path for path in paths if path in sent.err] == ["设计.md", *renamed]  # the first is part of the last
    short, originals = sent.text.split()[0], [*kept, "Résumé.pdf", ".env", "R&D.txt"]
    views = [host.ok("inbox", "--take", token=token), host.ok("show", short), host.ok("show", short, "--framed")]
    views += [host.ok("show", short, "--framed", token=token), host.ok("history", "--search", "отчёт")]
    for view in views:
        assert [name for name in (*originals, *renamed.values()) if name not in " ".join(view.text.split())] == []
    files = saved(host, short, token, tmp_path / "out")["files"]
    assert [file["name"] for file in files] == [*kept, "Résumé.pdf", *renamed.values()]
    assert [file["original"] for file in files] == [""] * 6 + [".env", "R&D.txt", "设计.md"]
    assert [(tmp_path / "out" / file["name"]).read_text() for file in files] == paths
    assert "R&D.txt" in host.ok("files", short, "--to", str(tmp_path / "out"), token=token).err
