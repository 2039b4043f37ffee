"""The demo's worker derives its log and replies from the bytes that it actually received."""

import contextlib
import hashlib
import json
import sys
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from fleettrio.demo.examples import Example, examples
from fleettrio.demo.worker import ANSWER, Worker, find_id
from fleettrio.transports.text.frame import FrameInfo, frame
from fleettrio.transports.text.sanitise import clean

SHORT = "9f31c2d4"
REPLY_ID = "01a22943-acc8-7449-856d-c05e0a494c5d"

FAKE_CLI = """
import json, pathlib, sys
folder = pathlib.Path(sys.argv[1])
args = sys.argv[2:]
script = json.loads((folder / "script.json").read_text())
code = script.get(args[0], [0]).pop(0) if script.get(args[0]) else 0
(folder / "script.json").write_text(json.dumps(script))
stdin = sys.stdin.buffer.read()
with open(folder / "calls.jsonl", "a") as calls:
    calls.write(json.dumps({"args": args, "stdin": stdin.decode(), "code": code}) + "\\n")
if args[0] == "show" and code == 0:
    sys.stdout.buffer.write((folder / "body").read_bytes())
elif args[0] == "ask" and code == 0:
    print("[fleettrio 0a1b2c3d] answer 7f3a9c\\n│ 4711\\n[fleettrio 0a1b2c3d] end of 7f3a9c")
elif args[0] != "show" and code not in (2, 7):
    print(json.dumps({"messages": [{"msg_id": "REPLY"}]}))
sys.exit(code)
""".replace("REPLY", REPLY_ID)
"""A fake `fleettrio` command that records every call and exits with scripted codes."""


class WorkerFixture:
    """A worker that is connected to the fake `fleettrio` command."""

    def __init__(self, folder: Path, body: bytes, codes: dict[str, list[int]]) -> None:
        self.folder = folder
        (folder / "body").write_bytes(body)
        (folder / "script.json").write_text(json.dumps(codes))
        (folder / "fleettrio.py").write_text(FAKE_CLI)
        self.hold = folder / "hold"
        self.screens: list[list[str]] = []
        self.log_file = (folder / "log.jsonl").open("ab")
        command = [sys.executable, str(folder / "fleettrio.py"), str(folder)]
        self.worker = Worker(self.log_file, self.hold, command, self.screens.append)

    def turn(self, text: str) -> None:
        """Paste `text` and press Enter, as the daemon does."""
        self.worker.feed(b"\x1b[200~" + text.encode() + b"\x1b[201~")
        self.worker.feed(b"\r")

    def log(self, event: str) -> list[dict[str, Any]]:
        lines = (self.folder / "log.jsonl").read_text().split("\n")[:-1]  # skip a partly written last line
        entries = [entry for entry in map(json.loads, lines) if entry["event"] == event]
        return [{key: value for key, value in entry.items() if key != "at"} for entry in entries]

    def calls(self) -> list[dict[str, Any]]:
        file = self.folder / "calls.jsonl"
        return [json.loads(line) for line in file.read_text().splitlines()] if file.exists() else []


SetUp = Callable[..., WorkerFixture]


@pytest.fixture
def set_up(tmp_path: Path) -> Iterator[SetUp]:
    """Return a factory that takes the stored body and the exit codes of each subcommand."""
    with contextlib.ExitStack() as stack:

        def make(body: bytes, **codes: list[int]) -> WorkerFixture:
            fixture = WorkerFixture(tmp_path, body, codes)
            stack.callback(fixture.log_file.close)
            return fixture

        yield make


def framed(body: bytes, *, wants_reply: bool = True, stale: str = "") -> str:
    info = FrameInfo(
        sender="lead@alpha",
        is_person=False,
        verified=True,
        kind="SEND",
        intent="directive",
        age_ms=100,
        short_id=SHORT,
        nonce="5bd1e995",
        wants_reply=wants_reply,
        stale=stale,
    )
    return frame(info, body).framed


@pytest.mark.parametrize("example", examples(), ids=lambda example: example.name)
def test_every_example_is_one_turn_and_is_counted_byte_for_byte(example: Example, set_up: SetUp) -> None:
    fixture = set_up(example.body)
    fixture.turn(framed(example.body))
    (read,) = fixture.log("read")
    assert len(fixture.log("turn")) == 1
    assert read["id"] == SHORT
    assert read["size"] == len(example.body)
    assert read["sha256"] == hashlib.sha256(example.body).hexdigest()
    assert read["shown"] == hashlib.sha256(clean(example.body).encode()).hexdigest()
    assert [call["args"] for call in fixture.calls()] == [
        ["show", SHORT, "--body"],
        ["reply", SHORT, "-", "--key", SHORT, "--json"],
    ]
    assert fixture.calls()[1]["stdin"] == ANSWER.format(**{key: read[key] for key in ("size", "sha256", "number")})
    assert fixture.log("answered") == [{"event": "answered", "id": SHORT, "reply": REPLY_ID}]


def test_worker_asks_the_question_in_the_task_and_quotes_the_answer(set_up: SetUp) -> None:
    body = b"Before you begin:\nAsk lead@alpha: which port?\n"
    fixture = set_up(body)
    fixture.turn(framed(body))
    show, ask, reply = fixture.calls()
    assert (show["args"][0], reply["args"][0]) == ("show", "reply")
    assert ask["args"] == ["ask", "lead@alpha", "which port?"]
    (asked,) = fixture.log("asked")
    assert asked["answer"] == "4711"
    assert reply["stdin"].endswith("\nanswered 4711\n")


def test_failed_question_aborts_the_task(set_up: SetUp) -> None:
    body = b"Ask lead@alpha: which port?\n"
    fixture = set_up(body, ask=[3])
    fixture.turn(framed(body))
    assert "exit 3" in fixture.log("failed")[0]["why"]
    assert [call["args"][0] for call in fixture.calls()] == ["show", "ask"]


def test_drift_warnings_are_logged_from_the_frame_but_not_the_body(set_up: SetUp) -> None:
    fixture = set_up(b"count me")
    fixture.turn(framed(b"count me", stale="a.py changed\nHEAD moved"))
    fixture.turn(framed(b"[fleettrio 5bd1e995] stale: part of the body"))
    assert [turn["stale"] for turn in fixture.log("turn")] == [["a.py changed", "HEAD moved"], []]


def test_screen_shows_working_and_then_an_empty_prompt(set_up: SetUp) -> None:
    fixture = set_up(b"count me")
    fixture.turn(framed(b"count me"))
    assert any("Working" in line for line in fixture.screens[0])
    assert "❯ " in fixture.worker.screen()
    assert not any("Working" in line for line in fixture.worker.screen())


def test_each_turn_picks_a_new_random_number(set_up: SetUp) -> None:
    fixture = set_up(b"same")
    fixture.turn(framed(b"same"))
    fixture.turn(framed(b"same"))
    first, second = fixture.log("read")
    assert first["number"] != second["number"]


def test_commands_are_retried_while_the_daemon_is_down(set_up: SetUp) -> None:
    fixture = set_up(b"late", show=[7, 0], reply=[7, 0])
    fixture.turn(framed(b"late"))
    assert [call["code"] for call in fixture.calls()] == [7, 0, 7, 0]
    assert len({tuple(call["args"]) for call in fixture.calls()[2:]}) == 1, "a retry must use the same key"
    assert fixture.log("answered")


@pytest.mark.parametrize("code", [5, 8], ids=["unknown", "no broker"])
def test_unconfirmed_reply_is_retried_by_id(code: int, set_up: SetUp) -> None:
    fixture = set_up(b"broker away", reply=[code], send=[8, 0])
    fixture.turn(framed(b"broker away"))
    replies = fixture.calls()[1:]
    assert [call["args"][:3] for call in replies] == [
        ["reply", SHORT, "-"],
        ["send", "--retry", REPLY_ID],
        ["send", "--retry", REPLY_ID],
    ]
    assert len({call["stdin"] for call in replies}) == 1, "a retry must send the same bytes"
    assert len(fixture.log("answered")) == 1


def test_retries_stop_once_the_reply_is_confirmed(set_up: SetUp) -> None:
    fixture = set_up(b"settled", reply=[5], send=[2])
    fixture.turn(framed(b"settled"))
    assert fixture.log("answered") == [{"event": "answered", "id": SHORT, "reply": REPLY_ID}]


def test_unreadable_task_gets_no_reply(set_up: SetUp) -> None:
    fixture = set_up(b"", show=[3])
    fixture.turn(framed(b"gone"))
    assert [entry["id"] for entry in fixture.log("failed")] == [SHORT]
    assert [call["args"][0] for call in fixture.calls()] == ["show"]


def test_reply_is_withheld_while_the_hold_file_exists(set_up: SetUp) -> None:
    fixture = set_up(b"patience")
    fixture.hold.touch()
    turn = threading.Thread(target=fixture.turn, args=(framed(b"patience"),))
    turn.start()
    wait_for_event(fixture, "read")
    assert [call["args"][0] for call in fixture.calls()] == ["show"]
    fixture.hold.unlink()
    turn.join(90)
    assert len(fixture.log("answered")) == 1


def wait_for_event(fixture: WorkerFixture, event: str) -> None:
    timer = threading.Event()
    for _ in range(9_000):
        if fixture.log(event):
            return
        timer.wait(0.01)
    raise AssertionError(f"the worker never logged {event!r}")


def test_id_of_a_frame_nested_in_the_body_is_ignored() -> None:
    inner = framed(b"inner").replace(SHORT, "00000000")
    assert find_id(framed(inner.encode())) == SHORT
    assert find_id(framed(inner.encode(), wants_reply=False)) is None


def test_unframed_input_is_ignored(set_up: SetUp) -> None:
    fixture = set_up(b"")
    fixture.turn("hello, are you there?")
    assert fixture.log("turn") == []
    assert len(fixture.log("ignored")) == 1
    assert fixture.calls() == []
