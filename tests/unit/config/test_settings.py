"""Loading the configuration: defaults, the file, environment overrides and validation."""

import re
from pathlib import Path

import pytest

from fleettrio.config.broker import BrokerSettings
from fleettrio.config.env import override_keys
from fleettrio.config.paths import make_run_dir, resolve_paths
from fleettrio.config.settings import SECTIONS, Config, NotifySection, default_host_id, load_config
from fleettrio.errors import ConfigError
from fleettrio.wire.gids import is_name

ROOT = Path(__file__).parents[3]
PAGES = [ROOT / "README.md", *sorted((ROOT / "docs").rglob("*.md"))]
DOCUMENTED = [
    pytest.param(text, id=f"{page.stem}-{place}")
    for page in PAGES
    for place, text in enumerate(
        re.findall(r"^```toml\n(\[(?!project\.).*?)^```$", page.read_text(), re.MULTILINE | re.DOTALL)
    )
]


def load(home: Path, text: str = "", **env: str) -> Config:
    if text:
        home.joinpath("fleettrio.toml").write_text(text)
    return load_config({"FLEETTRIO_HOME": str(home), **env})


def problems(home: Path, text: str = "", **env: str) -> list[str]:
    with pytest.raises(ConfigError) as caught:
        load(home, text, **env)
    return list(caught.value.problems)


def test_defaults_are_standalone(home: Path) -> None:
    config = load(home)
    assert config.is_standalone
    assert config.broker() is None
    assert is_name(config.host_id)
    assert config.limits.body_bytes == 256 * 1024


def test_one_home_holds_configuration_state_and_socket(home: Path) -> None:
    paths = load(home).paths
    assert paths.config_file == home / "fleettrio.toml"
    for inside in (paths.store, paths.key_file, paths.fleet_file, paths.lock, paths.token_file):
        assert inside.is_relative_to(home / "state")
    assert paths.socket.is_relative_to(home / "run")


def test_platform_folders_are_used_without_fleettrio_home(monkeypatch: pytest.MonkeyPatch, home: Path) -> None:
    monkeypatch.setenv("XDG_CONFIG_HOME", str(home / "c"))
    monkeypatch.setenv("XDG_STATE_HOME", str(home / "s"))
    monkeypatch.setenv("XDG_RUNTIME_DIR", str(home / "r"))
    paths = resolve_paths({})
    assert "fleettrio" in str(paths.config_file)
    assert len({paths.config_dir, paths.state_dir, paths.run_dir}) == 3


def test_every_session_of_a_user_finds_the_same_socket(monkeypatch: pytest.MonkeyPatch, home: Path) -> None:
    """A login session has XDG_RUNTIME_DIR, but a cron job of the same user does not."""
    monkeypatch.setenv("XDG_STATE_HOME", str(home / "s"))
    monkeypatch.setenv("XDG_RUNTIME_DIR", str(home / "r"))
    in_session = resolve_paths({}).socket
    monkeypatch.delenv("XDG_RUNTIME_DIR")
    assert resolve_paths({}).socket == in_session
    assert in_session.is_relative_to(home / "s")


def test_relative_home_is_refused_with_the_absolute_path_as_hint() -> None:
    with pytest.raises(ConfigError, match="FLEETTRIO_HOME: 'here'") as caught:
        resolve_paths({"FLEETTRIO_HOME": "here"})
    assert str(Path.cwd() / "here") in caught.value.hint


def test_socket_folder_is_private_and_must_be_a_real_folder(home: Path) -> None:
    paths = resolve_paths({"FLEETTRIO_HOME": str(home)})
    make_run_dir(paths)
    assert paths.run_dir.stat().st_mode & 0o777 == 0o700
    paths.run_dir.rmdir()
    paths.run_dir.symlink_to(home)
    with pytest.raises(ConfigError, match="symlink"):
        make_run_dir(paths)
    paths.run_dir.unlink()
    paths.run_dir.write_text("a file")
    with pytest.raises(ConfigError, match="File exists"):
        make_run_dir(paths)


def test_misspelt_section_in_a_variable_suggests_the_override(home: Path) -> None:
    (problem,) = problems(home, FLEETTRIO_BROKR_URIS="amqps://h")
    assert problem.startswith("FLEETTRIO_BROKR_URIS:")
    assert '"FLEETTRIO_BROKER_URIS"' in problem


@pytest.mark.parametrize(
    "name", ["TOKEN", "NAME", "CLOCK_OFFSET_MS", "FAILPOINT", "MSG_ID", "NO_EXTENSIONS", "FAULT_ROUNDS", "EXPECT"]
)
def test_unrelated_variable_is_not_mistaken_for_an_override(home: Path, name: str) -> None:
    assert load(home, **{f"FLEETTRIO_{name}": "x"}).is_standalone


def test_the_file_is_read_into_broker_settings(home: Path) -> None:
    config = load(
        home,
        """
        [host]
        id = "alpha"
        [broker]
        uris = ["amqps://one.example:5671/fleet", "amqps://two.example/fleet"]
        user = "alpha"
        password_file = "login/password"
        ca_file = "/etc/fleet/ca.pem"
        heartbeat_s = 5
        fast_lane = false
        """,
    )
    assert config.host_id == "alpha"
    assert config.broker() == BrokerSettings(
        uris=("amqps://one.example:5671/fleet", "amqps://two.example/fleet"),
        user="alpha",
        password_file=str(home / "login/password"),
        ca_file="/etc/fleet/ca.pem",
        heartbeat_s=5,
        fast_lane=False,
    )


def test_encryption_is_required_unless_the_file_says_auto(home: Path) -> None:
    assert load(home, "").host.encryption == "required"
    assert load(home, '[host]\nencryption = "auto"\n').host.encryption == "auto"


def test_the_environment_overrides_the_file(home: Path) -> None:
    config = load(
        home,
        '[host]\nid = "alpha"\n[timers]\nbeat_s = 9\n',
        FLEETTRIO_HOST_ID="beta",
        FLEETTRIO_TIMERS_BEAT_S="0.5",
        FLEETTRIO_LIMITS_BODY_BYTES="4096",
        FLEETTRIO_BROKER_URIS="amqp://127.0.0.1:1, amqp://127.0.0.1:2",
        FLEETTRIO_BROKER_ALLOW_PLAINTEXT="yes",
    )
    assert (config.host_id, config.timers.beat_s, config.limits.body_bytes) == ("beta", 0.5, 4096)
    assert config.broker_section.uris == ("amqp://127.0.0.1:1", "amqp://127.0.0.1:2")
    assert config.broker_section.allow_plaintext


def test_override_names_map_to_distinct_keys() -> None:
    keys = override_keys(SECTIONS)
    assert keys["FLEETTRIO_BROKER_PASSWORD_FILE"] == ("broker", "password_file")
    assert len(set(keys.values())) == len(keys)


@pytest.mark.parametrize("text", DOCUMENTED)
def test_documented_configurations_are_valid(home: Path, text: str) -> None:
    load(home, text)


def test_every_problem_is_reported_at_once_with_its_key(home: Path) -> None:
    found = problems(
        home,
        """
        [host]
        id = "Alpha Centauri"
        [broker]
        uris = ["http://broker.example"]
        heartbeat_s = 1
        alow_plaintext = true
        [limits]
        body_bytes = "much"
        [log]
        level = "loud"
        [brokr]
        """,
        FLEETTRIO_TIMERS_GRACE_S="soon",
    )
    keys = {problem.split(":", 1)[0] for problem in found}
    assert keys == {
        "host.id",
        "broker.uris[0]",
        "broker.heartbeat_s",
        "broker.alow_plaintext",
        "limits.body_bytes",
        "log.level",
        "brokr",
        "FLEETTRIO_TIMERS_GRACE_S",
    }


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("[broker]\nalow_plaintext = true\nuris = ['amqp://h']", '"allow_plaintext"'),
        ("[brokr]\n", '"broker"'),
        ("[log]\nlevle = 'info'", '"level"'),
        ("[limits]\nzzz = 1", "body_bytes inbox_messages"),
    ],
)
def test_an_unknown_key_names_the_nearest_one(home: Path, text: str, expected: str) -> None:
    (problem,) = problems(home, text)
    assert expected in problem


def test_an_unknown_override_names_the_nearest_one(home: Path) -> None:
    (problem,) = problems(home, FLEETTRIO_BROKER_URI="amqp://h")
    assert '"FLEETTRIO_BROKER_URIS"' in problem


def test_several_unrelated_variables_are_ignored(home: Path) -> None:
    load(home, FLEETTRIO_TOKEN="t", FLEETTRIO_FAILPOINT="x", FLEETTRIO_CLOCK_OFFSET_MS="5")


@pytest.mark.parametrize("section", ["dashboard"])
def test_reserved_section_is_not_reported_as_a_misspelling(home: Path, section: str) -> None:
    (problem,) = problems(home, f"[{section}]\n")
    assert problem.startswith(f"{section}:")
    assert not any(known in problem for known in SECTIONS)


def test_notifications_are_off_until_a_channel_is_set(home: Path) -> None:
    assert not load(home).notify.is_on
    config = load(home, '[notify]\non = ["reply"]\ncommand = ["notify-send", "fleettrio", "{text}"]\n')
    assert config.notify.is_on
    assert config.notify.on == ("reply",)
    assert load(home, FLEETTRIO_NOTIFY_BELL="yes").notify.is_on
    assert NotifySection().on == ("blocked", "loop", "failed", "reply", "host")


@pytest.mark.parametrize(
    ("text", "key"),
    [
        ('on = ["replies"]', "notify.on"),
        ('command = "notify-send"', "notify.command"),
        ('command = [""]', "notify.command"),
        ('url = "http://ntfy.example/secret"', "notify.url"),
        ('url = "file:///etc/passwd"', "notify.url"),
        ('url = "https://"', "notify.url"),
        ("bodys = true", "notify.bodys"),
    ],
)
def test_notify_errors_name_the_key_and_hide_the_url(home: Path, text: str, key: str) -> None:
    (problem,) = problems(home, f"[notify]\n{text}\n")
    assert problem.startswith(key)
    assert "secret" not in problem


LEADS = '[coordinator]\ncoord_id = "lead-a"\nuris = ["amqps://hub/leads"]\n'


def test_coordinator_has_its_own_broker_settings(home: Path) -> None:
    config = load(home, LEADS + 'user = "a"\npassword_file = "leads.password"\n')
    settings = config.coordinator_broker()
    assert settings is not None
    assert settings.uris == ("amqps://hub/leads",)
    assert settings.password_file == str(home / "leads.password")
    assert (config.coordinator.coord_id, config.coordinator.lead) == ("lead-a", "lead")
    assert config.is_standalone


@pytest.mark.parametrize(
    ("text", "key"),
    [
        ('[coordinator]\nuris = ["amqps://hub/leads"]\n', "coordinator.coord_id:"),
        ('[coordinator]\ncoord_id = "a"\n', "coordinator.uris:"),
        (LEADS.replace("lead-a", "Lead A"), "coordinator.coord_id: 'Lead A'"),
        (LEADS + 'lead = "no one"\n', "coordinator.lead:"),
        (LEADS + 'password_file = "x"\n', "coordinator.user:"),
        (LEADS + 'coordId = "x"\n', "coordinator.coordId:"),
    ],
)
def test_coordinator_errors_name_the_key(home: Path, text: str, key: str) -> None:
    (problem,) = problems(home, text)
    assert problem.startswith(key)


@pytest.mark.parametrize("text", ["[host", "host = 3", "\xff\xfe[", "# Gr\xf6\xdfe"])
def test_malformed_file_yields_one_error(home: Path, text: str) -> None:
    home.joinpath("fleettrio.toml").write_bytes(text.encode("latin-1"))
    assert len(problems(home)) == 1


def test_broker_section_requires_a_uri(home: Path) -> None:
    (problem,) = problems(home, '[broker]\nuser = "a"\n')
    assert problem.startswith("broker.uris:")


@pytest.mark.parametrize("uri", ["amqps://me:hunter2@[broken", "ftp://me:hunter2@host", "amqps://me:hunter2@host:port"])
def test_errors_never_quote_a_uri(home: Path, uri: str) -> None:
    assert "hunter2" not in "\n".join(problems(home, f'[broker]\nuris = ["{uri}"]\n'))


def test_errors_never_quote_a_misplaced_password(home: Path) -> None:
    (problem,) = problems(home, '[broker]\nuris = ["amqp://h"]\nheartbeat_s = "hunter2"\n')
    assert "hunter2" not in problem


@pytest.mark.parametrize(
    ("machine", "expected"),
    [
        ("Annas-MacBook.local", "annas-macbook"),
        ("gpu_box.example.org", "gpu-box"),
        ("all", "host-all"),
        ("日本", "host"),
        ("x" * 40, "x" * 32),
        ("-.-", "host"),
    ],
)
def test_a_host_name_becomes_a_valid_id(machine: str, expected: str) -> None:
    assert default_host_id(machine) == expected
    assert is_name(expected)
