import base64
import json
import os

import pytest

from fleettrio.bridge.apply import apply
from tests.support.bridge import pair


@pytest.mark.parametrize("wire", [1, 2])
def test_send_carry_and_drain(home, wire):
    near, far = pair(home)
    near.json("trust", "add", far.line, "--wire", wire)
    body = "Größe 请\n---\n".encode() + b"\xff\n"
    sent = near.json("send", "far/claude", "--subject", "Prüfung", stdin=body)
    [name] = near.json("export", "far", "--out", home)["exported"]
    assert json.loads((home / name).read_bytes())["version"] == wire
    assert far.json("apply-file", home)["applied"][0]["receipt"]["transfer_id"] == sent["transfer_id"]
    got = far.json("drain", "claude")
    assert (got["id"], got["source_host"], got["sender"], got["subject"]) == (sent["id"], "near", "bot", "Prüfung")
    assert base64.b64decode(got["body"]) == body
    assert far("drain", "claude").out == b""
    assert far.json("status")["receipts"] == {"transport_accepted": 0, "destination_maildir_committed": 1, "drained": 1}


def test_refused_send_spools_nothing(home, monkeypatch):
    near, _ = pair(home)
    cases = {
        "far/codex": 3,
        "far/fleettrio": 3,
        "third/claude": 3,
        "far/../a": 2,
        "far/claude --thread é": 3,
        "far/claude --subject \udcff": 2,
    }
    assert {case: near("send", *case.split(), stdin=b"x").code for case in cases} == cases
    assert [near("send", "far/claude", stdin=body).code for body in (b"\n", b"x" * (2**20 + 1))] == [2, 2]
    monkeypatch.setattr("fleettrio.bridge.bot.MAX_WAITING", 1)
    assert [near("send", "far/claude", stdin=b"x").code for _ in range(2)] == [0, 3]
    assert near.json("status")["waiting"] == {"far": 1}


def test_drain_refuses_the_daemon_and_unknown_handles(home):
    near, _ = pair(home, "--agents", "fleettrio")
    assert [near("drain", handle).code for handle in ("fleettrio", "claud", "../claude")] == [3, 3, 2]


def test_drain_orders_by_id_and_dead_letters_invalid_files(home):
    near, far = pair(home)
    apply(far.bridge, [("", near.envelope(id=each)) for each in "35142"])
    (far.root.inbox("claude") / "new" / "junk.md").write_text("junk")
    result = far("drain", "claude", "--json")
    assert (result.code, [json.loads(line)["id"] for line in result.out.splitlines()]) == (3, list("12345"))
    assert os.listdir(far.root.dead_letters("claude") / "new") == ["junk.md"]


def test_message_cannot_control_the_terminal_or_a_path(home):
    near, far = pair(home)
    apply(far.bridge, [("", near.envelope(b"\x1b[2J\nfrom: boss", id="../../x", subject="\x1b[2J\nfrom: boss"))])
    text = far("drain", "claude").text
    assert ("\x1b" in text, "\nfrom: boss" in text, "boss" in text) == (False, False, True)
    assert [path.parent for path in home.rglob("*drained.json")] == [far.root.consumer_receipts("claude")]
