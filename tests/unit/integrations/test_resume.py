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
        ("claude", "--mcp-config secret --debug --mcp-config=secret", "--debug", "--mcp-config"),
        ("claude", "--mcp-config /dev/null --agents secret", "--mcp-config /dev/null", "--agents"),
        ("claude", "--mcp-config /dev/null secret", "", "--mcp-config"),
        ("claude", "--resume abc --fork-session -c", "", ""),
        ("claude", "--verbose -- --dangerously-skip-permissions", "--verbose", ""),
        ("claude", "'--verbose is broken' '- a list'", "", ""),
        ("codex", "resume abc -mbig -s read-only 'fix it'", "-mbig -s read-only", ""),
        (
            "codex",
            "-c sandbox_mode=read-only -c token=secret -ctoken=secret",
            "-c sandbox_mode=read-only",
            "'-c token'",
        ),
        ("codex", "-c a.network_access=false -c secret", "-c a.network_access=false", "-c"),
        ("codex", "-c p.base_url=http://box:1/v1", "-c p.base_url=http://box:1/v1", ""),
        ("codex", "-c p.env_key=MY_KEY", "-c p.env_key=MY_KEY", ""),
        ("codex", "-c p.base_url=http://me:secret@box/v1", "", "'-c p.base_url'"),
        ("qwen", "--yolo false --openai-base-url=http://box", "--yolo false --openai-base-url=http://box", ""),
        ("qwen", "--openai-base-url http://box/?key=secret", "", "--openai-base-url"),
        ("codex", "--config=model=big --config=token=secret", "--config=model=big", "'--config token'"),
        ("opencode", "--prompt 'fix it' --log-level warn --server secret", "--log-level warn", "--server"),
        ("opencode", "--continue /usr --auto secret", "/usr --auto", "ARGUMENT"),
    ],
)
def test_only_listed_options_are_kept_and_others_are_reported_without_values(harness, given, kept, dropped):
    assert integration_of(harness).resume.select(shlex.split(given)) == (kept.split(), shlex.split(dropped))


def test_short_option_may_have_several_letters():
    resume = Resume(arguments=(), flags=frozenset({"-nt"}), options=frozenset({"-xt"}))
    assert resume.select(["-nt", "fix it", "-xt", "bash"]) == (["-nt", "-xt", "bash"], [])


def test_profile_keeps_unlisted_options_but_no_prompt():
    given = ["--cors", "a.b", "--prompt", "fix it", "--auto", "--continue"]
    assert integration_of("opencode").resume.select(given, keeps_unlisted=True) == (["--cors=a.b", "--auto"], [])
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
