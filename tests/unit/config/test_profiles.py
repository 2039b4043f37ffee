"""Decoding and validation of `[[profile]]` tables."""

from pathlib import Path

import pytest
from click.testing import CliRunner

from fleettrio.cli.main import cli
from fleettrio.config.profiles import Profile
from fleettrio.config.settings import load_config
from fleettrio.errors import ConfigError

EXAMPLES = Path(__file__).parents[3] / "examples" / "profiles"


def load(home: Path, text: str) -> tuple[Profile, ...]:
    home.joinpath("fleettrio.toml").write_text(text)
    return load_config({"FLEETTRIO_HOME": str(home)}).profiles


def problems(home: Path, text: str) -> list[str]:
    with pytest.raises(ConfigError) as caught:
        load(home, text)
    return list(caught.value.problems)


def profile(**values: str) -> str:
    given = {"name": '"worker"', "command": '["true"]', "roots": '["/srv"]', **values}
    return "[[profile]]\n" + "".join(f"{key} = {value}\n" for key, value in given.items())


def test_profile_is_loaded_with_defaults(home: Path) -> None:
    (read,) = load(home, profile(command='["claude", "--model", "x"]', sandbox='["bwrap", "--"]', harness='"claude"'))
    assert read.argv == ("bwrap", "--", "claude", "--model", "x")
    assert (read.cwd, read.roots, read.runtime, read.ready, read.max) == ("/srv", ("/srv",), "tmux", "hook", 8)
    assert (read.reply, read.role) == ("auto", "worker")


def test_tilde_is_expanded_and_roots_default_to_cwd(home: Path) -> None:
    (read,) = load(home, '[[profile]]\nname = "worker"\ncommand = ["true"]\ncwd = "~/src"\n')
    assert read.cwd == str(Path.home() / "src")
    assert read.roots == (read.cwd,)


def test_config_show_hides_environment_values(home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    load(home, profile(env='{ API_KEY = "hunter2" }'))
    monkeypatch.setenv("FLEETTRIO_HOME", str(home))
    for arguments in ([], ["--json"]):
        shown = CliRunner().invoke(cli, ["config", "show", *arguments]).output
        assert "worker" in shown
        assert "API_KEY" in shown
        assert "hunter2" not in shown


def test_profile_may_use_a_user_defined_harness(home: Path) -> None:
    (problem,) = problems(home, profile(harness='"murmur"'))
    assert problem.startswith("profile.worker.harness:")
    assert "'murmur'" in problem
    (home / "harness").mkdir()
    (home / "harness" / "murmur.toml").write_text("about = 'murmur'")
    (read,) = load(home, profile(harness='"murmur"'))
    assert read.harness == "murmur"


def test_profiles_are_optional(home: Path) -> None:
    assert load(home, "") == ()


def test_all_profile_errors_are_reported_together_by_key(home: Path) -> None:
    found = problems(
        home,
        """
        [[profile]]
        name = "Not A Name"
        command = ["true"]
        roots = ["/srv"]
        [[profile]]
        name = "worker"
        comand = ["true"]
        limit_s = 0
        max = "many"
        [[profile]]
        name = "other"
        roots = ["srv"]
        groups = ["#"]
        harness = "cloude"
        ready = "pattern"
        [profile.env]
        FLEETTRIO_TOKEN = "x"
        "A B" = "x"
        [[profile]]
        name = "other"
        command = ["true"]
        roots = ["/srv"]
        """,
    )
    assert [problem.split(":", 1)[0] for problem in found] == [
        "profile[0].name",
        "profile.worker.comand",
        "profile.worker.limit_s",
        "profile.worker.max",
        "profile.other.command",
        "profile.other.env.FLEETTRIO_TOKEN",
        "profile.other.env.A B",
        "profile.other.harness",
        "profile.other.roots",
        "profile.other.pattern",
        "profile.other.groups",
        "profile.other.name",
    ]
    assert '"command"' in found[1]


@pytest.mark.parametrize(
    ("values", "key", "detail"),
    [
        ({"runtime": '"herdr"', "sandbox": '["bwrap"]'}, "sandbox", "herdr"),
        ({"runtime": '"process"', "ready": '"quiet"'}, "ready", "'quiet'"),
        ({"runtime": '"acp"', "ready": '"quiet"'}, "ready", "ACP"),
        ({"runtime": '"acp"', "approver": '"lead@desk"'}, "approver", "human@HOST"),
        ({"runtime": '"acp"', "harness": '"line"'}, "harness", '"acp"'),
        ({"mode": '"plan"'}, "mode", '"acp"'),
        ({"harness": '"acp"'}, "harness", '"acp"'),
        ({"ready": '"port"'}, "port", 'ready = "port"'),
        ({"pattern": '"x"'}, "pattern", 'ready = "pattern"'),
        ({"ready": '"pattern"', "pattern": '"("'}, "pattern", "position 0"),
        ({"ready": '"quiet"', "quiet_s": "9", "limit_s": "9"}, "quiet_s", "limit_s"),
        ({"cwd": '"/etc"'}, "cwd", "/srv"),
        ({"roots": "[]"}, "roots", "folder"),
        ({"command": "[]"}, "command", '["claude"]'),
    ],
)
def test_unusable_profile_is_reported_by_key(home: Path, values: dict[str, str], key: str, detail: str) -> None:
    (problem,) = problems(home, profile(**values))
    assert problem.startswith(f"profile.worker.{key}:")
    assert detail in problem


@pytest.mark.parametrize("text", ["profile = 3\n", 'profile = ["x"]\n'])
def test_profile_must_be_an_array_of_tables(home: Path, text: str) -> None:
    (problem,) = problems(home, text)
    assert "[[profile]]" in problem


@pytest.mark.parametrize("file", sorted(EXAMPLES.glob("*.toml")), ids=lambda file: file.stem)
def test_example_profiles_are_valid(home: Path, file: Path) -> None:
    assert load(home, file.read_text(encoding="utf-8"))
