"""The narrator's colours, progress lines and timeouts."""

import io
import re

import pytest

from fleettrio.demo import narrate
from fleettrio.demo.narrate import Narrator, WaitTimeout


class Terminal(io.StringIO):
    def isatty(self) -> bool:
        return True


def narrate_sample(out: io.StringIO, env: dict[str, str]) -> str:
    narrator = Narrator(out, env)
    narrator.title("1/2  A story")
    narrator.passed(f"it went well: {narrator.id('9f31c2d4')}")
    narrator.failed("it did not\nand this is why")
    narrator.plain("demo: 1 of 2 stories passed")
    return out.getvalue()


def test_a_terminal_gets_colours_and_an_exact_last_line() -> None:
    output = narrate_sample(Terminal(), {})
    assert "\x1b[" in output
    assert output.endswith("\ndemo: 1 of 2 stories passed\n")


@pytest.mark.parametrize("out", [io.StringIO(), Terminal()], ids=["pipe", "NO_COLOR"])
def test_pipe_and_no_color_get_plain_text(out: io.StringIO) -> None:
    output = narrate_sample(out, {"NO_COLOR": "1"})
    assert "\x1b" not in output
    assert output.splitlines() == [
        "",
        "1/2  A story",
        "   ✓ it went well: 9f31c2d4",
        "   ✗ it did not",
        "     and this is why",
        "demo: 1 of 2 stories passed",
    ]


def test_slow_step_prints_progress_lines_in_a_pipe(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(narrate, "LINE_EVERY_S", 0.01)
    out = io.StringIO()
    assert Narrator(out, {}).until("the broker to start", lambda: "…" in out.getvalue(), 90.0)
    assert re.match(r"   … .*the broker to start \(\d+ s\)\n", out.getvalue())


def test_progress_line_on_a_terminal_is_erased_by_the_next_line(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(narrate, "QUIET_S", 0.01)
    out = Terminal()
    narrator = Narrator(out, {"NO_COLOR": "1"})
    narrator.until("the broker to start", lambda: "…" in out.getvalue(), 90.0)
    narrator.say("it is there")
    assert out.getvalue().endswith("\r\x1b[K   it is there\n")


def test_timeout_error_names_the_limit_and_the_condition() -> None:
    with pytest.raises(WaitTimeout, match=r"0\.01 s.*the worker to reply"):
        Narrator(io.StringIO(), {}).until("the worker to reply", lambda: None, 0.01)


def test_transient_text_appears_only_on_a_terminal() -> None:
    outputs = io.StringIO(), Terminal()
    for out in outputs:
        narrator = Narrator(out, {"NO_COLOR": "1"})
        narrator.show("1 of 2 MiB")
        narrator.plain("done")
    assert [out.getvalue() for out in outputs] == ["done\n", "\r\x1b[K   … 1 of 2 MiB\r\x1b[Kdone\n"]
