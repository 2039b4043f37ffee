"""The arguments with which a harness is started again."""

import shlex

import pytest

from fleettrio.integrations.harnesses import integration_of
from fleettrio.integrations.harnesses.resume import Resume


@pytest.mark.parametrize(
    ("harness", "given", "kept", "dropped"),
    [
        ("claude", "--model opus 'fix it' --verbose again", "--model opus --verbose", ""),
        ("claude", "--model=opus 'fix it'", "--model=opus", ""),
        ("claude", "--disallowedTools Bash Edit --effort low go", "--disallowedTools Bash Edit --effort low", ""),
        ("claude", "--mcp-config secret --debug --mcp-config=secret", "", "--mcp-config --debug"),
        ("claude", "--resume abc --fork-session -c", "", ""),
        ("claude", "--verbose -- --dangerously-skip-permissions", "--verbose", ""),
        ("claude", "'--verbose is broken' '- a list'", "", ""),
        ("codex", "resume abc -mbig -s read-only 'fix it'", "-mbig -s read-only", ""),
        ("codex", "-c sandbox_mode=read-only -c token=secret -ctoken=secret", "-c sandbox_mode=read-only", "-c"),
        ("codex", "--config=model=big --config=token=secret", "--config=model=big", "--config"),
        ("opencode", "--prompt 'fix it' -m a/b --port 4096", "-m a/b", "--port"),
    ],
)
def test_only_listed_options_are_kept_and_others_are_reported_without_values(harness, given, kept, dropped):
    assert integration_of(harness).resume.select(shlex.split(given)) == (kept.split(), dropped.split())


def test_short_option_may_have_several_letters():
    resume = Resume(arguments=(), flags=frozenset({"-nt"}), options=frozenset({"-xt"}))
    assert resume.select(["-nt", "fix it", "-xt", "bash"]) == (["-nt", "-xt", "bash"], [])


def test_profile_keeps_unlisted_options_but_no_prompt():
    given = ["--port", "4096", "--prompt", "fix it", "--auto", "folder", "--continue"]
    assert integration_of("opencode").resume.select(given, keeps_unlisted=True) == (["--port=4096", "--auto"], [])
    given = ["--new-flag", "fix it", "-Z", "fix it", "-Y"]
    assert integration_of("claude").resume.select(given, keeps_unlisted=True) == (["--new-flag=fix it", "-Y"], ["-Z"])


@pytest.mark.parametrize("session", ["", "--auto", "../other", "a b", "*"])
def test_session_id_that_could_be_an_option_or_path_is_not_resumed(session):
    assert integration_of("opencode").resume.continuing(session, {}) == ()


def test_claude_session_is_saved_once_it_has_a_transcript(tmp_path):
    is_saved = integration_of("claude").resume.is_saved
    (tmp_path / ".claude/projects/-work").mkdir(parents=True)
    assert not is_saved("abc", {"HOME": str(tmp_path)})
    (tmp_path / ".claude/projects/-work/abc.jsonl").touch()
    assert is_saved("abc", {"HOME": str(tmp_path)})
    assert not is_saved("abc", {"HOME": str(tmp_path), "CLAUDE_CONFIG_DIR": str(tmp_path / "other")})
