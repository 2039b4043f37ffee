"""`config check` warns about values that only a shell would expand."""

import json

import pytest

PROFILE = '[[profile]]\nname = "p"\nroots = ["~"]\n'
PROGRAM = f'{PROFILE}command = ["x"]\n'


@pytest.fixture
def warned_keys(cli, home, folder):
    def check(text):
        (home / "fleettrio.toml").write_text(text)
        done = cli("config", "check")
        assert "s3cret" not in done.err
        return [line.split(": ")[1] for line in done.err.splitlines() if line.startswith("warning:")]

    return check


@pytest.mark.parametrize("value", ["$WORK_KEY", "${A:-b}", "pa$s3cret", "$(pass show s3cret)", "`cat s3cret`", "$_a"])
def test_each_form_is_reported_without_quoting_the_value(warned_keys, value):
    assert warned_keys(f"{PROGRAM}env = {{API_KEY = {json.dumps(value)}}}") == ["profile.p.env.API_KEY"]


@pytest.mark.parametrize(
    ("text", "key"),
    [
        (f'{PROFILE}command = ["x", "--model=$MODEL", "$MORE"]', "profile.p.command"),
        (f'{PROFILE}command = ["sh", "-c", "x $1", "sh", "$ARGUMENT"]', "profile.p.command"),
        (f'{PROGRAM}sandbox = ["bwrap", "--bind", "$PWD", "/w"]', "profile.p.sandbox"),
        (f'{PROGRAM}cwd = "~/$PROJECT"', "profile.p.cwd"),
        ('[notify]\ncommand = ["x", "$TOPIC"]', "notify.command"),
        ('[notify]\nurl = "https://ntfy.example/$TOPIC"', "notify.url"),
        ('[log]\nfile = "$NAME.log"', "log.file"),
        ('[broker]\nuris = ["amqps://hub:$PASSWORD@mq.example/fleet"]', "broker.uris"),
    ],
)
def test_every_kind_of_setting_is_checked(warned_keys, text, key):
    assert warned_keys(text) == [key]


@pytest.mark.parametrize(
    "text",
    [
        f'{PROFILE}command = ["bash", "-lc", "KEY=$WORK_KEY exec x"]',
        f'{PROFILE}command = ["ssh", "box", "x", "$HOME"]',
        f'{PROFILE}command = ["x", "run `make test`, and spend at most $5"]',
        f'{PROGRAM}env = {{PS1 = "$ "}}\nready = "pattern"\npattern = "ready$(?#end)"',
    ],
)
def test_text_for_a_shell_and_plain_text_are_not_reported(warned_keys, text):
    assert warned_keys(text) == []
