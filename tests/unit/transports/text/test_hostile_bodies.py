"""The hostile corpus in every kind of output: sanitised text, one-line summaries, frames, digests, nudges, logs."""

import io
import json

import pytest

from fleettrio._util.observe import get_logger, set_up_log
from fleettrio.core.model.actions import Nudge
from fleettrio.daemon.agents.deliver import nudge_text
from fleettrio.ids import Gid
from fleettrio.transports.text.digest import DIGEST_LIMIT, DigestInfo, digest
from fleettrio.transports.text.frame import MARK, FrameInfo, frame
from fleettrio.transports.text.sanitise import clean, one_line
from tests.support.hostile_corpus import HOSTILE, frame_lookalikes, leaks

EACH = pytest.mark.parametrize("name", HOSTILE)
NONCE = "5f3a9c21"


def facts(**changes: object) -> FrameInfo:
    defaults = {
        "sender": "worker@beta",
        "is_person": False,
        "verified": True,
        "kind": "SEND",
        "intent": "directive",
        "age_ms": 0,
        "short_id": "9f31c2d4",
        "nonce": NONCE,
        "wants_reply": True,
    }
    return FrameInfo(**{**defaults, **changes})  # type: ignore[arg-type]


def unframed_lookalikes(text: str) -> list[str]:
    """Return the lines that resemble frame lines but have neither the nonce nor the body prefix."""
    lines = [line for line in text.split("\n") if not line.startswith(f"[fleettrio {NONCE}] ")]
    return frame_lookalikes(line for line in lines if not line.startswith(MARK))


def test_corpus_is_large_and_the_leak_detector_flags_it() -> None:
    assert len(HOSTILE) >= 30
    shown = {name: body.decode("utf-8", "replace") for name, body in HOSTILE.items()}
    harmless = {name for name, text in shown.items() if not leaks(text) and not frame_lookalikes(text.splitlines())}
    assert harmless <= {
        "slash-command",
        "shell-and-memory",
        "fake-listing",
        "fake-failure",
        "hook-output",
        "roles",
        "mcp-result",
        "combining-flood",
        "lone-surrogates",
        "truncated",
        "markup",
        "json-breaker",
        "utf-16",
        "latin-1",
        "overlong",
    }


@EACH
def test_sanitised_body_has_no_leaks(name: str) -> None:
    assert leaks(clean(HOSTILE[name])) == []
    assert leaks(one_line(HOSTILE[name], 200), lines=False) == []


@EACH
@pytest.mark.parametrize("room", [None, 9_000])
def test_every_framed_line_has_the_nonce_or_the_body_prefix(name: str, room: int | None) -> None:
    text = frame(facts(), HOSTILE[name], room)
    assert leaks(text.framed) == []
    assert unframed_lookalikes(text.framed) == []
    first, *middle, last = text.framed.split("\n")
    assert first.startswith(f"[fleettrio {NONCE}] message 9f31c2d4 from worker@beta (verified)")
    assert last.startswith(f"[fleettrio {NONCE}] end of 9f31c2d4")
    assert all(line.startswith((MARK, f"[fleettrio {NONCE}] ")) for line in middle)
    assert room is None or len(text.framed) <= room


@EACH
@pytest.mark.parametrize("field", ["sender", "intent", "kind", "short_id", "stale", "when"])
def test_hostile_header_field_stays_on_its_line(name: str, field: str) -> None:
    text = frame(facts(**{field: HOSTILE[name].decode("utf-8", "replace")}), b"the body")
    assert leaks(text.framed) == []
    assert leaks(text.notice, lines=False) == []
    assert unframed_lookalikes(text.framed) == []
    body = [line for line in text.framed.split("\n") if line.startswith(MARK)]
    assert body == [f"{MARK}the body"]


@EACH
def test_digest_and_nudge_have_no_leaks(name: str) -> None:
    hostile = HOSTILE[name].decode("utf-8", "surrogateescape")
    shown = digest(
        DigestInfo(
            address=hostile,
            takes="push",
            failed=[hostile],
            peers=[(hostile, hostile)],
            waiting=[(hostile, 3)],
            unanswered=[(hostile, hostile, hostile)],
            nonce=NONCE,
        )
    )
    assert leaks(shown) == []
    assert unframed_lookalikes(shown) == []
    assert len(shown) <= DIGEST_LIMIT
    line = nudge_text(Nudge(Gid("g"), ((hostile, 2),))).framed
    assert leaks(line, lines=False) == []
    assert line.count("\n") == 0


@EACH
@pytest.mark.parametrize("form", ["json", "console"])
def test_log_entry_is_one_line_without_leaks(name: str, form: str) -> None:
    stream = io.StringIO()
    set_up_log(stream, form=form, clean=lambda text: one_line(text, 500))
    hostile = HOSTILE[name].decode("utf-8", "surrogateescape")[:2_000]
    get_logger("corpus").error("refused", reason=hostile, detail=hostile, peer=hostile)
    (written,) = stream.getvalue().removesuffix("\n").split("\n")
    assert leaks(written, lines=False) == []
    if form == "json":
        assert json.loads(written)["event"] == "refused"
