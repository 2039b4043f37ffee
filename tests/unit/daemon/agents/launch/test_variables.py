"""The variables with which an agent starts again."""

import json
import re

import msgspec
import pytest

from fleettrio.config.paths import Paths
from fleettrio.daemon.agents.launch.records import LaunchRecord, LaunchRecords
from fleettrio.daemon.agents.launch.variables import Variables

URL, KEY = "ANTHROPIC_BASE_URL", "ANTHROPIC_API_KEY"
PRIVATE, PUBLIC = "http://box:8080/v1", "https://example.org"


@pytest.fixture
def again(tmp_path):
    def again(before, now, program="claude", accept=()):
        variables = Variables(LaunchRecords(Paths(*[tmp_path] * 3)), [program], str(tmp_path))
        saved, hashed = variables.record(before)
        record = LaunchRecord(program=1, arguments=[], dropped=[], env=saved, hashed=hashed)
        assert "hunter" not in json.dumps(msgspec.to_builtins(record))
        restored = variables.restore(record, now, accept)
        return list(restored.differences) or restored.env

    return again


@pytest.mark.parametrize(
    ("program", "name", "value"),
    [
        ("claude", URL, PRIVATE),
        ("claude", "CLAUDE_CODE_USE_FOUNDRY", "1"),
        ("claude", "AWS_REGION", "eu-west-1"),
        ("claude", "GOOGLE_APPLICATION_CREDENTIALS", "/dev/null"),
        ("claude", "https_proxy", "http://[::1]:3128"),
        ("codex", "OPENAI_BASE_URL", PRIVATE),
        ("copilot", "COPILOT_PROVIDER_WIRE_API", "responses"),
        ("copilot", "COPILOT_ALLOW_ALL", "true"),
        ("opencode", "OPENCODE_CONFIG_DIR", "/home/me/opencode"),
        ("pi", "AZURE_OPENAI_RESOURCE_NAME", "team"),
        ("qwen", "QWEN_SANDBOX", "docker"),
        ("script", "MY_LLM", PRIVATE),
        ("script", "MY_SANDBOX", "strict"),
    ],
)
def test_plain_setting_returns_and_a_new_one_is_removed(again, program, name, value):
    assert again({name: value}, {}, program) == again({name: value}, {name: "0"}, program) == {name: value}
    assert again({}, {name: value}, program) == {}
    assert again({name: value}, {name: "0"}, program, [name]) == again({}, {name: "0"}, program, [name]) == {name: "0"}


@pytest.mark.parametrize(
    ("program", "name", "value"),
    [
        ("claude", URL, "https://me:hunter@box"),
        ("claude", URL, "https://box/hunter/v1"),
        ("claude", URL, "https://box/v1?key=hunter"),
        ("claude", URL, "https://box/#hunter"),
        ("claude", "CLAUDE_CODE_FUTURE_SETTING", "hunter"),
        ("opencode", "OPENCODE_CONFIG_CONTENT", '{"apiKey": "hunter"}'),
        ("copilot", "COPILOT_PROVIDER_HEADERS", "X-Key:hunter"),
        ("script", "MY_LLM", "https://box/hunter"),
    ],
)
def test_setting_that_may_hold_a_secret_must_be_supplied_or_accepted(again, program, name, value):
    before = {name: value}
    assert again(before, {}, program) == again(before, {name: PUBLIC}, program) == [name]
    assert again(before, before, program) == before
    assert again(before, {}, program, [name]) == {}


@pytest.mark.parametrize(
    ("program", "name"), [("claude", KEY), ("pi", "NEW_PROVIDER_API_KEY"), ("copilot", "GH_TOKEN"), ("script", KEY)]
)
def test_key_may_be_rotated_but_neither_vanish_nor_appear(again, program, name):
    assert again({name: "hunter"}, {name: "rotated"}, program) == {name: "rotated"}
    assert again({name: "hunter"}, {}, program) == again({name: "hunter"}, {name: ""}, program) == [name]
    assert again({}, {name: "new"}, program) == {}


def test_key_may_be_rotated_while_an_unrelated_endpoint_differs(again):
    unrelated = {"DOCKER_HOST": "tcp://box:2375", "MY_MIRROR": PUBLIC}
    assert again(unrelated | {KEY: "hunter"}, {KEY: "rotated"}) == unrelated | {KEY: "rotated"}


def test_login_in_a_url_may_be_rotated(again):
    assert again({URL: "https://me:hunter@box"}, now := {URL: "https://me:rotated@box"}) == now


def test_key_for_another_endpoint_is_not_sent_to_the_saved_one(again):
    before = {URL: PRIVATE, KEY: "hunter"}
    assert again(before, {KEY: "other"}) == again(before, {URL: PUBLIC, KEY: "other"}) == [KEY]
    assert again({KEY: "hunter"}, {URL: PUBLIC, KEY: "other"}) == [KEY]
    assert again(before, {KEY: "hunter"}) == before
    assert again(before, now := {URL: PRIVATE, KEY: "rotated"}) == now


def test_the_suggested_command_keeps_a_new_key_with_its_endpoint(tmp_path):
    variables = Variables(LaunchRecords(Paths(*[tmp_path] * 3)), ["claude"], str(tmp_path))
    now = {URL: PUBLIC, KEY: "other"}
    saved, hashed = variables.record({URL: PRIVATE, KEY: "hunter"})
    record = LaunchRecord(program=1, arguments=[], dropped=[], env=saved, hashed=hashed)
    accepted = re.findall(r"--accept=(\w+)", variables.restore(record, now, ()).refusal("coder", "").detail)
    restored = variables.restore(record, now, accepted)
    assert (restored.env, restored.differences) == (now, {})


@pytest.mark.parametrize(
    ("program", "file", "text"),
    [
        ("opencode", "opencode.json", '{"permission": {"bash": "{env:MINE}"}}'),
        ("codex", ".codex/config.toml", 'env_key = "MINE"'),
        ("qwen", ".qwen/settings.json", '{"baseUrl": "http://${MINE}/v1"}'),
        ("pi", ".pi/agent/models.json", '{"apiKey": "MINE"}'),
    ],
)
def test_any_variable_matters_once_the_settings_refer_to_it(again, tmp_path, program, file, text):
    home = {"HOME": str(tmp_path)}
    assert again(home | {"MINE": "hunter"}, home, program) == home
    (tmp_path / file).parent.mkdir(parents=True, exist_ok=True)
    (tmp_path / file).write_text(text)
    assert again(home | {"MINE": "hunter"}, home, program) == ["MINE"]


def test_variables_of_a_terminal_or_a_project_keep_no_agent_away(again):
    names = ("TERM_PROGRAM", "SSH_CONNECTION", "VIRTUAL_ENV", "OPENAI_API_KEY", "NPM_TOKEN", "CLAUDE_CODE_SSE_PORT")
    urls = {"DATABASE_URL": "postgres://me:hunter@db/app", "PIP_INDEX_URL": "https://box/hunter/simple"}
    assert again(dict.fromkeys(names, "hunter") | urls, now := {"EDITOR": "vi"}) == now


def test_hash_depends_on_a_key_outside_the_record(tmp_path):
    one, same, other = (LaunchRecords(Paths(*[tmp_path / name] * 3)) for name in ("a", "a", "b"))
    assert one.hash("x") == same.hash("x") != other.hash("x")
