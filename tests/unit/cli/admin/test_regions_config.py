"""`config check` and `config show` on a relay."""

import json

import pytest

from fleettrio.config.paths import resolve_paths
from fleettrio.config.settings import Config, load_config
from fleettrio.identity.keys import make_host_key, public_key
from fleettrio.identity.owner import add_host, create_fleet
from fleettrio.identity.private_files import write_private
from fleettrio.wire.fleet import DEFAULT_GRANTS

BROKER = '[broker]\nuris = ["amqps://eu.example/fleet"]\n'
URIS = 'uris = ["amqps://world.example/fleet"]\n'
LOGIN = 'user = "eu-link"\npassword_file = "world.password"\n'
PASSIVE = '[[regions.link]]\nregion = "us"\nrelay = "us-relay"\n'
LINKS = f'[[regions.link]]\nregion = "world"\nrelay = "hub"\n{URIS}{LOGIN}{PASSIVE}'
VALID = f'{BROKER}[regions]\nname = "eu"\nparent = "world"\n{LINKS}'
MISTAKES = {
    "no name": ('name = "eu"', "", "regions.name"),
    "invalid name": ('"eu"', '"EU West"', "regions.name"),
    "no broker": (BROKER, "", "regions"),
    "unknown parent": ('parent = "world"', 'parent = "wrold"', "regions.parent"),
    "own parent": ('parent = "world"', 'parent = "eu"', "regions.parent"),
    "ttl": ('parent = "world"', "ttl = 17", "regions.ttl"),
    "single brackets": (LINKS, '[regions.link]\nregion = "world"', "regions.link"),
    "plural": (PASSIVE, "[[regions.links]]", "regions.links"),
    "too many links": (PASSIVE, PASSIVE * 63, "regions.link"),
    "duplicate link": (PASSIVE, PASSIVE * 2, "regions.link[2].region"),
    "link to itself": ('"us"', '"eu"', "regions.link[1].region"),
    "no relay": ('relay = "hub"', "", "regions.link[0].relay"),
    "misspelt key": ('relay = "hub"', 'rely = "hub"', "regions.link[0].rely"),
    "shared relay": ("us-relay", "hub", "regions.link[1].relay"),
    "own relay": ("us-relay", "eu-relay", "regions.link[1].relay"),
    "unknown relay": ("us-relay", "nobody", "regions.link[1].relay"),
    "no grant": ("us-relay", "beta", "regions.link[1].relay"),
    "no login": (LOGIN, "", "regions.link[0].password_file"),
    "no user": ('user = "eu-link"', "", "regions.link[0].user"),
    "no password file": ("world.password", "absent", "regions.link[0].password_file"),
    "login without uris": (URIS, "", "regions.link[0].uris"),
    "passive connections": (PASSIVE, f"{PASSIVE}connections = 2", "regions.link[1].uris"),
    "connections": (LOGIN, f"{LOGIN}connections = 9\n", "regions.link[0].connections"),
    "queue type": (LOGIN, f'{LOGIN}queue_type = "quorum"\n', "regions.link[0].queue_type"),
    "CA file": (LOGIN, f'{LOGIN}ca_file = "absent"\n', "regions.link[0].ca_file"),
    "plaintext": ("amqps://world", "amqp://me:secret@broker", "regions.link[0].uris[0]"),
    "bad port": ("world.example", "world.example:x", "regions.link[0].uris[0]"),
    "home broker": ("world.example", "me:secret@EU.example:5671", "regions.link[0].uris"),
    "shared broker": (PASSIVE, PASSIVE + URIS + LOGIN, "regions.link[1].uris"),
}


@pytest.fixture
def paths(home):
    paths = resolve_paths({"FLEETTRIO_HOME": str(home)})
    make_host_key(paths, "eu-relay")
    create_fleet(paths, "test", 1)
    for host, grants in (("hub", {"report"}), ("us-relay", {"report"}), ("beta", set())):
        key = make_host_key(resolve_paths({"FLEETTRIO_HOME": str(home / host)}), host)
        add_host(paths, public_key(key), DEFAULT_GRANTS | grants, 1)
    write_private(home / "world.password", b"secret", replace=False)
    paths.config_file.write_text(VALID)
    return paths


def rejected_keys(result):
    assert result.code == 3
    assert "secret" not in result.err
    return [line.split()[1].rstrip(":") for line in result.err.splitlines() if line.startswith("error:")]


def test_link_files_are_relative_to_the_configuration_folder(cli, paths):
    assert cli("config", "check").code == 0
    outbound, inbound = load_config().regions.link
    assert outbound.settings().password_file == str(paths.config_dir / "world.password")
    assert inbound.settings() is None


@pytest.mark.parametrize(("old", "new", "key"), MISTAKES.values(), ids=MISTAKES)
def test_each_mistake_gives_one_error_under_its_key(cli, paths, old, new, key):
    paths.config_file.write_text(VALID.replace(old, new))
    assert rejected_keys(cli("config", "check")) == [key]


def test_readable_password_and_missing_fleet_file_are_reported_together(cli, paths):
    paths.fleet_file.unlink()
    (paths.config_dir / "world.password").chmod(0o644)
    assert rejected_keys(cli("config", "check")) == ["regions.link[0].password_file", "regions"]


def test_show_prints_a_loadable_section_without_passwords(cli, paths):
    expected = load_config().regions
    paths.config_file.write_text(VALID.replace("//world", "//me:secret@world"))
    assert "secret" not in cli("config", "show", "--json").text
    paths.config_file.write_text(cli("config", "show").text)
    assert load_config().regions == expected


def test_config_show_has_every_section(cli):
    sections = {name.removesuffix("_section") for name in Config.__struct_fields__} - {"paths"}
    assert sections <= json.loads(cli("config", "show", "--json").text).keys()
