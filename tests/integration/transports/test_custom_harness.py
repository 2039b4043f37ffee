"""User-defined harness files, which add support for a program without any code."""

import re
from pathlib import Path

import pytest

from fleettrio.errors import ConfigError
from fleettrio.integrations.harnesses import HARNESSES
from fleettrio.testing.agents.room import TmuxRoom, until
from fleettrio.testing.transport_case import framed
from fleettrio.transports.base import AgentState, DeliveryOutcome, Reserved
from fleettrio.transports.harness import _File, harness_names, harness_of, load_harness
from fleettrio.transports.tmux import TmuxTransport

GUIDE = Path(__file__).resolve().parents[3] / "docs" / "how-to" / "new-harness.md"

FILE = """
about = "a program of ours"
programs = ["murmur"]
composer = '^murmur> (?P<draft>.*)$'
bracketed_paste = true
"""


@pytest.fixture
def harness_dir(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Create an empty directory for the user's harness files."""
    monkeypatch.setenv("FLEETTRIO_HOME", str(tmp_path))
    folder = tmp_path / "harness"
    folder.mkdir()
    return folder


def test_user_file_defines_a_harness(harness_dir: Path) -> None:
    (harness_dir / "murmur.toml").write_text(FILE)
    assert "murmur" in harness_names()
    assert load_harness("murmur").about == "a program of ours"
    assert harness_of(["bash", "murmur"]) == "murmur"


def test_user_file_overrides_a_built_in_harness(harness_dir: Path) -> None:
    """A program's screen may change before fleettrio is updated."""
    shipped = load_harness("claude")
    (harness_dir / "claude.toml").write_text(FILE)
    assert load_harness("claude") != shipped
    (harness_dir / "claude.toml").unlink()
    assert load_harness("claude") == shipped


def test_corrected_file_is_reloaded(harness_dir: Path) -> None:
    (harness_dir / "murmur.toml").write_text(FILE + "bogus = 1\n")
    with pytest.raises(ConfigError, match="bogus") as caught:
        load_harness("murmur")
    assert str(harness_dir / "murmur.toml") in caught.value.hint
    assert harness_of(["claude"]) == "claude", "an invalid file must not affect the others"
    (harness_dir / "murmur.toml").write_text(FILE)
    assert load_harness("murmur").programs == {"murmur"}


@pytest.mark.parametrize("name", ["Murmur.toml", "-x.toml", "a b.toml", "murmur.toml~", "x" * 40 + ".toml"])
def test_files_with_invalid_names_are_ignored(harness_dir: Path, name: str) -> None:
    (harness_dir / name).write_text(FILE)
    assert harness_names() == tuple(sorted((*HARNESSES, "acp", "line", "script")))


def test_harness_directory_is_optional(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("FLEETTRIO_HOME", str(tmp_path / "nowhere"))
    assert load_harness("").name == "line"
    with pytest.raises(ConfigError, match="secret"):
        load_harness("../secret")


def test_directory_in_place_of_a_file_is_an_error(harness_dir: Path) -> None:
    (harness_dir / "murmur.toml").mkdir()
    with pytest.raises(ConfigError):
        load_harness("murmur")


def test_guide_documents_every_key_and_has_a_valid_example(harness_dir: Path) -> None:
    guide = GUIDE.read_text("utf-8")
    lines = guide.splitlines()
    named = {word for line in lines if line.startswith("| `") for word in re.findall(r"`(\w+)`", line)}
    assert {field for field in _File.__struct_fields__ if field not in named} == set()
    example = guide.partition("```toml\n")[2].partition("```")[0]
    (harness_dir / "murmur.toml").write_text(example, "utf-8")
    assert load_harness("murmur").programs == {"murmur"}


async def test_guide_example_works_with_the_program_it_describes(harness_dir: Path, room: TmuxRoom) -> None:
    example = GUIDE.read_text("utf-8").partition("```toml\n")[2].partition("```")[0]
    (harness_dir / "murmur.toml").write_text(example, "utf-8")
    agent = await room.start("--glyph", "murmur>", "--hold")
    transport = TmuxTransport(agent.target, load_harness("murmur"), env=room.env)
    reserved = await transport.reserve("idle")
    assert isinstance(reserved, Reserved)
    assert (await transport.deliver(reserved, framed())).outcome is DeliveryOutcome.SUBMITTED
    assert await until("its turn", agent.turns) == [framed().framed]
    await until("the busy indicator is visible", lambda: "Working" in room.screen(agent.pane))
    assert await transport.state() is AgentState.WORKING
    agent.open_dialog()
    await until("the dialog is visible", lambda: "1. Yes" in room.screen(agent.pane))
    assert await transport.state() is AgentState.BLOCKED
