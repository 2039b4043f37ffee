"""Attachments through the MCP tools: the shim reads and saves files, within limits, as the tool's caller."""

import contextlib
import itertools
import json
import os
import re
import shutil
import socket
import stat
import subprocess
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import psutil
import pytest

from fleettrio._util.locations import SocketAddress
from fleettrio.schema.hooks import Hook
from fleettrio.testing.hosts import Host, clean_environment
from fleettrio.testing.waiting import wait_until
from tests.integration.launch.conftest import git
from tests.support.e2e.calls import attach, call, inbox, send, take
from tests.support.e2e.mcp_clients import RawMcpClient, raw_mcp_client, sdk_client, tool_data
from tests.support.in_process import InProcessFleet

NUMBERS = itertools.count()


@pytest.fixture(scope="module")
def host():
    with InProcessFleet("solo", standalone=True) as fleet:
        yield fleet["solo"]


@pytest.fixture
def agent(host, tmp_path):
    """Return a function that attaches an agent with a folder and a shim of its own."""
    with contextlib.ExitStack() as stack:

        def start(cwd=None, **env):
            name = f"agent{next(NUMBERS)}"
            (tmp_path / name).mkdir()
            token, cwd = attach(host, name), cwd or tmp_path / name
            client = stack.enter_context(raw_mcp_client(host, token, cwd=cwd, env={"TMPDIR": str(tmp_path), **env}))
            client.initialize()
            return SimpleNamespace(name=name, token=token, cwd=cwd, client=client, call=partial(result_of, client))

        yield start


def result_of(client, tool, **arguments):
    return client.call(tool, **arguments)["structuredContent"]


def repository(path):
    git(path, "init", "-q", "-b", "main")
    (path / "a.txt").write_text("one\n")
    git(path, "add", ".")
    git(path, "commit", "-qm", "first")


def test_files_are_sent_saved_and_returned_with_the_reply(agent, tmp_path):
    sender, recipient, content = agent(), agent(), os.urandom(1_500_000)
    (sender.cwd / "logs").mkdir()
    (sender.cwd / "logs" / "my R&D.log").write_bytes(content)
    (sender.cwd / "empty").touch()
    result = sender.call("fleet_send", to=recipient.name, attach=["logs/my R&D.log", f"{sender.cwd}/empty"])
    (sent,), (renamed,) = result["sent"], result["warnings"]
    assert "my R_D.log" in renamed

    (message,) = recipient.call("fleet_poll")["messages"]
    assert f'fleet_read(id="{sent["id"]}")' in recipient.call("fleet_read")["messages"][0]["text"]
    for text in (message["text"], *(each.call("fleet_read", id=sent["id"])["text"] for each in (sender, recipient))):
        assert '"my R&D.log saved as my R_D.log" (1.4 MiB), empty (0 B)' in text
        assert f'fleet_files(id="{sent["id"]}")' in text
    log, empty = map(Path, recipient.call("fleet_files", id=sent["id"])["paths"])
    assert (log.read_bytes(), empty.read_bytes()) == (content, b"")
    assert (log.parent.parent, stat.S_IMODE(log.parent.stat().st_mode)) == (tmp_path, 0o700)

    stranger = agent()
    assert stranger.call("fleet_files", id=sent["id"])["reason"] == "not-yours"
    assert stranger.call("fleet_send", to=sender.name, attach=[str(log)])["reason"] == "file-not-allowed"
    recipient.call("fleet_reply", id="@last", text="back", attach=[str(log)])
    (reply,) = sender.call("fleet_poll")["messages"]
    (returned,) = sender.call("fleet_files", id=reply["id"])["paths"]
    assert Path(returned).read_bytes() == content


def test_page_of_messages_with_the_longest_file_lists_fits_the_limit_of_codex(host):
    token, handle = attach(host, "paged"), call(host, "upload", size=1, data=b"x").handle
    files = [{"handle": handle, "name": f"{number:0100}"} for number in range(16)]
    for number in range(20):
        send(host, "paged", f"message {number}", files=files)
    with raw_mcp_client(host, token) as client:
        client.initialize("codex")
        for tool in ("fleet_poll", "fleet_read"):
            result = result_of(client, tool)
            assert len(result["messages"]) > 1
            assert len(json.dumps(result, ensure_ascii=False, separators=(",", ":")).encode()) <= 10_000


def test_git_work_is_fetched_with_the_commands_in_the_result(agent):
    sender, recipient = agent(), agent()
    repository(sender.cwd)
    git(recipient.cwd, "clone", "-q", str(sender.cwd), ".")
    (sender.cwd / "a.txt").write_text("two\n")
    assert sender.call("fleet_send", to=recipient.name, attach_git=True, base="nowhere")["reason"] == "bad-base"
    result = sender.call("fleet_send", to=recipient.name, text="review", attach_git=True, base="main")
    short = result["sent"][0]["id"]
    assert git(sender.cwd, "rev-parse", "main")[:12] in result["warnings"][0]
    fetch = next(line for line in recipient.call("fleet_files", id=short)["git"] if "git fetch" in line)
    subprocess.run(["sh", "-c", fetch.partition(": ")[2]], cwd=recipient.cwd, check=True)
    assert git(recipient.cwd, "show", f"refs/fleettrio/{short}:a.txt").strip() == "two"


def test_bad_attachment_is_refused_and_nothing_is_sent(host, agent, tmp_path):
    sender, recipient = agent(), agent()
    (tmp_path / "outside").write_text("secret")
    (sender.cwd / "good").write_text("good")
    (sender.cwd / "link").symlink_to(tmp_path / "outside")
    (sender.cwd / "up").symlink_to(tmp_path)
    os.mkfifo(sender.cwd / "pipe")
    with (sender.cwd / "huge").open("wb") as file:
        file.truncate(2**30)
    reasons = {
        **dict.fromkeys(("../outside", str(tmp_path / "outside"), "link", "up/outside"), "file-not-allowed"),
        **dict.fromkeys(("missing", "good/x", "a\0b"), "file-not-found"),
        ".": "file-is-directory",
        "pipe": "file-not-regular",
        "huge": "files-oversize",
    }
    refuse = partial(sender.call, "fleet_send", to=recipient.name)
    assert {path: refuse(text="x", attach=["good", path]).get("reason") for path in reasons} == reasons
    assert refuse(attach=["good"] * 17)["reason"] == "too-many-files"
    assert refuse(attach_git=True)["reason"] == "no-work-tree"
    assert refuse(texts=["a"], attach=["good"])["reason"] == "usage"
    assert refuse(text="a", coord="west", attach=["good"])["reason"] == "usage"
    assert inbox(host, recipient.token) == []
    assert recipient.call("fleet_files", id=send(host, recipient.name).short)["reason"] == "no-files"


def test_likely_secrets_are_refused_by_send_and_reply(host, agent):
    sender, recipient = agent(), agent()
    (sender.cwd / ".env").write_text("PASSWORD=x\n")
    (sender.cwd / "build.log").write_text("ok\n")
    (sender.cwd / "mine.log").write_text(f"using {sender.token}\n")
    host.ok("backup", str(sender.cwd / "saved.db"))
    shutil.copy(host.paths.key_file, sender.cwd / "a.json")
    shutil.copy(host.paths.token_file, sender.cwd / "b.txt")
    task = recipient.call("fleet_send", to=sender.name, text="send them")["sent"][0]["id"]
    sender.call("fleet_poll")
    for name in (".env", "mine.log", "saved.db", "a.json", "b.txt"):
        for tool, target in (("fleet_send", {"to": recipient.name}), ("fleet_reply", {"id": task})):
            refusal = sender.call(tool, text="here", attach=["build.log", name], **target)
            assert (refusal.get("reason"), f"--attach {name}" in refusal["hint"]) == ("file-secret", True)
    assert inbox(host, recipient.token) == []
    host.ok("reply", task, "here", "--attach", ".env", token=sender.token, cwd=sender.cwd)
    assert [file.name for file in take(host, recipient.token)[0].files] == ["_env"]


def test_both_sides_learn_what_git_work_omits(host, agent):
    sender, recipient = agent(), agent()
    repository(sender.cwd)
    (sender.cwd / ".env").write_text("PASSWORD=x\n")
    result = sender.call("fleet_send", to=recipient.name, text="review", attach_git=True)
    assert [note for note in result["warnings"] if ".env" in note]
    (message,) = recipient.call("fleet_poll")["messages"]
    assert "work-omissions.txt" in message["text"]
    saved = recipient.call("fleet_files", id=message["id"])
    assert b"PASSWORD" not in b"".join(Path(path).read_bytes() for path in saved["paths"])
    for text in ("\n".join(saved["git"]), host.ok("files", message["id"], "--to", str(recipient.cwd)).err):
        assert text.index(".env") < text.index("git fetch")
    listed = host.ok("files", message["id"], "--to", str(recipient.cwd), "--json").json()
    assert listed["git"]["omitted"] == {"secret": [".env"]}
    assert sender.call("fleet_send", to="human", attach_git=True, attach=["a.txt"] * 14)["reason"] == "too-many-files"


@pytest.mark.parametrize("where", ["/", "home", "keys"])
def test_host_key_cannot_be_attached_from_any_working_directory(host, agent, where):
    paths = host.paths
    sender = agent({"/": Path("/"), "home": paths.config_dir.parent, "keys": paths.keys_dir}[where])
    for path in (paths.key_file, paths.store, paths.config_file):
        assert sender.call("fleet_send", to="human", attach=[str(path)])["reason"] == "file-not-allowed"


def test_git_work_of_a_repository_around_the_home_omits_its_files(tmp_path):
    repository(tmp_path)
    host = Host("inner", tmp_path / "home", clean_environment())
    host.configure()
    host.ok("init")
    host.up()
    try:
        with raw_mcp_client(host, attach(host, "bot"), cwd=tmp_path, env={"TMPDIR": str(tmp_path)}) as client:
            client.initialize()
            short = result_of(client, "fleet_send", to="human", attach_git=True)["sent"][0]["id"]
            _, diff, omissions = result_of(client, "fleet_files", id=short)["paths"]
    finally:
        host.stop()
    assert re.findall(r"^diff --git a/(\S+)", Path(diff).read_text(), re.MULTILINE) == ["a.txt"]
    assert re.findall(r"^  (.*)", Path(omissions).read_text(), re.MULTILINE) == ["home/"]


@pytest.mark.real_exec
def test_file_process_imports_nothing_from_the_working_directory(agent):
    sender = agent()
    (sender.cwd / "msgspec.py").write_text("raise SystemExit")
    assert "sent" in sender.call("fleet_send", to="human", attach=["msgspec.py"])


@pytest.mark.real_exec
def test_shim_serves_other_calls_while_it_reads_files_and_a_cancelled_call_sends_nothing(host, agent, tmp_path):
    (tmp_path / "bin").mkdir()
    os.mkfifo(gate := tmp_path / "gate")
    script = f'#!/bin/sh\nif [ -p {gate} ]; then cat {gate}; fi\nexec {shutil.which("git")} "$@"\n'
    (tmp_path / "bin" / "git").write_text(script)
    (tmp_path / "bin" / "git").chmod(0o700)
    sender, recipient = agent(PATH=f"{tmp_path}/bin:{os.environ['PATH']}"), agent()
    repository(sender.cwd)
    (sender.cwd / "b.txt").write_text("two\n")
    request = sender.client.begin("tools/call", name="fleet_send", arguments={"to": recipient.name, "attach_git": True})
    with gate.open("w"):  # git has started, and waits
        gate.unlink()
        (process,) = psutil.Process(sender.client.process.pid).children()
        assert "sent" in sender.call("fleet_send", to=recipient.name, attach=["a.txt"])
        cancel = {"jsonrpc": "2.0", "method": "notifications/cancelled", "params": {"requestId": request}}
        sender.client.send(json.dumps(cancel).encode() + b"\n")
        sender.call("fleet_list")
    wait_until("the process has ended", lambda: not process.is_running())
    assert [[file.name for file in message.files] for message in take(host, recipient.token)] == [["a.txt"]]
    assert list(tmp_path.glob("fleettrio-*")) == []


def test_shared_server_handles_files_as_the_session_and_in_its_directory(host, tmp_path):
    thread = "019f0000-0000-7000-8000-00000000f11e"
    (tmp_path / "own.txt").write_text("own")
    token = call(host, "attach", name="coder", cwd=str(tmp_path), harness="codex").token
    event = {"session_id": thread, "hook_event_name": "SessionStart", "cwd": str(tmp_path), "source": "startup"}
    with host.client(token) as client:
        client.call("hook", Hook("codex", json.dumps(event).encode()))
    with raw_mcp_client(host, attach(host, "first"), env={"TMPDIR": str(tmp_path)}) as client:
        client.initialize()

        def as_coder(tool, **arguments):
            response = client.request("tools/call", name=tool, arguments=arguments, _meta={"threadId": thread})
            return response["result"]["structuredContent"]

        short = as_coder("fleet_send", to="human", attach=["own.txt"])["sent"][0]["id"]
        assert Path(as_coder("fleet_files", id=short)["paths"][0]).read_text() == "own"
        assert result_of(client, "fleet_files", id=short)["reason"] == "not-yours"


def test_client_without_the_current_shim_gets_an_error_instead_of_a_message_without_files(host, agent):
    recipient = agent()
    (recipient.cwd / "a.txt").write_text("a")
    with socket.socket(socket.AF_UNIX) as connection, SocketAddress(host.paths.socket) as address:
        connection.connect(address)
        with connection.makefile("rwb") as stream:
            client = RawMcpClient(SimpleNamespace(stdin=stream, stdout=stream))
            client.request("mcp", token=attach(host, "direct"), cwd=str(recipient.cwd))
            client.initialize()
            for files in ({"attach": ["a.txt"]}, {"attach_git": True}):
                assert (
                    result_of(client, "fleet_send", to=recipient.name, text="x", **files)["reason"] == "no-file-access"
                )
    assert inbox(host, recipient.token) == []


async def test_files_work_with_the_protocol_that_has_no_handshake(host, tmp_path):
    (tmp_path / "a.txt").write_text("a")
    async with sdk_client(host, attach(host, "sdk"), cwd=tmp_path) as client:
        (sent,) = tool_data(await client.call_tool("fleet_send", {"to": "human", "attach": ["a.txt"]}))["sent"]
    assert [file.name for file in call(host, "files", id=sent["id"]).files] == ["a.txt"]
