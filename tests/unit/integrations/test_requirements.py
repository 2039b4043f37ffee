"""A client of an unsupported version, or whose hooks are turned off, is refused or gets a warning before it starts."""

import pytest

from fleettrio.errors import ConfigError
from fleettrio.integrations.harnesses import HARNESSES, integration_of
from fleettrio.integrations.harnesses.requirements import Requirements

OFF, ON = '{"disableAllHooks": true}', '{"disableAllHooks": false}'


@pytest.fixture
def check(tmp_path):
    """Return a function that gives the outcome for a client, whose home has `files` and the directory `work`."""

    def check(harness, *arguments, files=(), cwd=tmp_path / "work", **env):
        for name, text in dict(files).items():
            (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
            (tmp_path / name).write_text(text)
        env = {"HOME": "~", "PATH": "~/bin", **env}
        env = {name: value.replace("~", str(tmp_path)) for name, value in env.items()}
        try:
            return "warned" if integration_of(harness).requirements.check(harness, arguments, env, cwd) else "ok"
        except ConfigError:
            return "refused"

    return check


@pytest.mark.parametrize("harness", HARNESSES)
def test_ordinary_start_passes(check, harness):
    assert check(harness, "--model", "m", "explain --bare", "--", "--bare", "--pure") == "ok"


@pytest.mark.parametrize(
    ("command", "outcome"),
    [
        ("qwen --bare", "refused"),
        ("qwen -m m --safe-mode", "refused"),
        ("claude --bare", "warned"),
        ("claude --safe-mode", "warned"),
        ("codex --disable hooks", "warned"),
        ("codex --disable=hooks", "warned"),
        ("codex -c features.hooks=false", "warned"),
        ("codex --config=features.hooks=false", "warned"),
        ("codex --disable apps -c features.hooks=true", "ok"),
        ("pi --no-extensions", "ok"),
    ],
)
def test_options(check, command, outcome):
    assert check(*command.split()) == outcome


@pytest.mark.parametrize(
    ("harness", "name", "outcome"),
    [
        ("qwen", "QWEN_CODE_SIMPLE", "refused"),
        ("qwen", "QWEN_CODE_SAFE_MODE", "refused"),
        ("claude", "CLAUDE_CODE_SIMPLE", "warned"),
        ("claude", "CLAUDE_CODE_SAFE_MODE", "warned"),
    ],
)
def test_variables(check, harness, name, outcome):
    assert [check(harness, **{name: value}) for value in ("1", "True", "0", "")] == [outcome, outcome, "ok", "ok"]


@pytest.mark.parametrize(
    ("harness", "files", "env", "outcome"),
    [
        ("qwen", {".qwen/settings.json": f"\ufeff// mine\n{OFF}"}, {}, "refused"),
        ("qwen", {"work/.qwen/settings.json": OFF, ".qwen/settings.json": ON}, {}, "refused"),
        ("qwen", {"work/.qwen/settings.json": ON, ".qwen/settings.json": OFF}, {}, "ok"),
        ("qwen", {"other/settings.json": OFF}, {"QWEN_HOME": "~/other"}, "refused"),
        ("qwen", {".qwen/settings.json": OFF}, {"QWEN_HOME": "~/other"}, "ok"),
        ("qwen", {"s.json": OFF, ".qwen/settings.json": ON}, {"QWEN_CODE_SYSTEM_SETTINGS_PATH": "~/s.json"}, "refused"),
        ("qwen", {".qwen/settings.json": "{", "work/.qwen/settings.json": "[]"}, {}, "ok"),
        ("copilot", {".copilot/settings.json": OFF}, {}, "refused"),
        ("claude", {".claude/settings.json": OFF}, {"CLAUDE_CONFIG_DIR": ""}, "warned"),
        ("claude", {"work/.claude/settings.local.json": OFF}, {}, "warned"),
        ("codex", {".codex/config.toml": "[features]\nhooks = false"}, {}, "warned"),
        ("codex", {".codex/config.toml": "[features"}, {}, "ok"),
    ],
)
def test_settings(check, harness, files, env, outcome):
    assert check(harness, files=files, **env) == outcome
    assert check(harness, cwd=None, **env) == "ok", "a sandbox has other files"


@pytest.mark.parametrize(
    ("harness", "version", "outcome"),
    [
        ("pi", "0.87.1", "too old"),
        ("pi", "1.0.9", "too old"),
        ("pi", "1.1.0", "ok"),
        ("pi", "1.110.0", "ok"),
        ("pi", "2.0.0-beta.1", "not been tested"),
        ("pi", "10.0.0", "not been tested"),
        ("pi", "", "does not report"),
        ("pi", "local", "does not report"),
        ("codex", "0.999.0", "ok"),
        ("codex", "1.0.0", "not been tested"),
    ],
)
def test_versions(harness, version, outcome):
    assert outcome in verdict(integration_of(harness).requirements, version)


def verdict(requirements, version):
    try:
        return "".join(requirements.check_version("client", version)) or "ok"
    except ConfigError as error:
        return f"{error}; {error.hint}"


def test_refusal_names_the_versions_and_how_to_install_one():
    requirements = Requirements(package="new", version="2.2.0", newest_major=3, former_package="old")
    assert verdict(requirements, "3.5.0") == "ok"
    for version in ("1.19.6", "4.0.0"):
        for part in (f"client {version}", "2.2.0 to 3.x", "npm install -g new@3"):
            assert part in verdict(requirements, version)
    assert "npm uninstall -g old" in verdict(requirements, "1.19.6")
