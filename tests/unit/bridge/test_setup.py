import re
import textwrap

import pytest

from fleettrio.bridge.keys import parse_public_line
from fleettrio.bridge.settings import load_settings, url_problem
from fleettrio.cli.bridge.rendezvous import rendezvous
from fleettrio.cli.main import run as fleettrio
from fleettrio.config.settings import load_config
from fleettrio.errors import ConfigError
from tests.support.bridge import Host, pair


def member(folder, name, *options):
    host = Host(folder, name)
    result = host("init", "--host", name, *options, program=fleettrio)
    return host, re.search(r"ft-host-1:\S+", result.text)[0]


def line_of(folder, name):
    return Host(folder, name).json("init", "--host", name)["line"]


def test_init_again_keeps_the_key_and_other_settings(home):
    near, _ = pair(home)
    line = near.line
    assert near.json("init", "--rendezvous", "https://relay.example/s/", "--agents", "a, my_bot")["line"] == line
    assert near.json("init")["line"] == near.json("identity", "init")["line"] == line
    assert near("init", "--host", "other").code == 3
    assert near("init", "--root", near.root.settings_file).code == 2
    settings = near.bridge.settings
    assert (settings.rendezvous, settings.receive) == ("https://relay.example/s", ("claude", "a", "my_bot"))
    assert settings.peers["far"].bot_may_send == ("claude",)
    assert not (near.home / "fleettrio.toml").exists()


@pytest.mark.parametrize("command", ["init", "status", "apply-file", "identity init", "trust remove far", "drain bot"])
def test_command_without_a_host_name_creates_nothing(home, command):
    host = Host(home, "near")
    assert (host(*command.split()).code, host.home.exists()) == (3, False)


@pytest.mark.parametrize("trust_first", [True, False])
def test_trust_add_before_or_after_joining_the_fleet(home, trust_first):
    near, _ = member(home, "near", "--new-fleet", "lab")
    far, host_line = member(home, "far")
    near("host", "add", host_line, "--yes", program=fleettrio)
    (home / "fleet").write_bytes(near("host", "export", program=fleettrio).out)
    assert (near.json("init")["host"], far.json("init")["host"]) == ("near", "far")
    steps = [
        lambda: far("trust", "add", near.line),
        lambda: far("host", "import", home / "fleet", "--yes", program=fleettrio),
    ]
    assert [step().code for step in (steps if trust_first else reversed(steps))] == [0, 0]
    assert (load_config(far.env).bridge.hosts, far.bridge.settings.receive) == (("near",), ("fleettrio",))


def test_daemon_settings_keep_comments_symlink_and_mode(home):
    near, _ = member(home, "near")
    target, link = home / "dotfile", near.home / "fleettrio.toml"
    target.write_text('[bridge]\nhosts = ["old"] # mine\n')
    target.chmod(0o640)
    link.unlink(missing_ok=True)
    link.symlink_to(target)
    near.json("init", "--root", home / "custom")
    assert [near.json("trust", "add", line_of(home, "far"))["restart_daemon"] for _ in range(2)] == [True, False]
    assert near.json("trust", "remove", "old")["restart_daemon"]
    near.json("init", "--root", home / "second")
    near.json("trust", "add", line_of(home, "third"), "--root", home / "second")
    config = load_config(near.env)
    assert (config.bridge_root, config.bridge.hosts) == (home / "custom", ("far",))
    assert (link.is_symlink(), target.stat().st_mode & 0o777, "# mine" in target.read_text()) == (True, 0o640, True)


def test_plain_amq_peers_stay_out_of_the_daemon_settings(home):
    near, _ = member(home, "near")
    near.json("init")
    near.json("trust", "add", line_of(home, "my_mac"), "--wire", "1")
    near.json("trust", "add", line_of(home, "far"), "--no-fleet")
    near.json("trust", "add", line_of(home, "far"))
    near.json("init")
    assert load_config(near.env).bridge.hosts == ()
    assert {peer["host"]: peer["wire"] for peer in near.json("trust", "list")["peers"]} == {"far": 2, "my_mac": 1}


@pytest.mark.parametrize(
    "text",
    [
        "peers.a.wire = 1",
        "peers = { a = { wire = 1 } }",
        "[peers]\na = { wire = 1 }",
        "\ufeff[peers.a]\r\nwire = 1\r\n",
    ],
)
def test_other_toml_styles_can_be_edited(home, text):
    near, far = pair(home)
    near.root.settings_file.write_text(text)
    near.json("trust", "add", far.line, "--bot-may-send", "x")
    near.json("init", "--agents", "y")
    settings = near.bridge.settings
    assert (settings.peers["a"].wire, settings.peers["far"].bot_may_send, settings.receive) == (1, ("x",), ("y",))
    near.json("trust", "remove", "a")
    assert near.bridge.sources == settings.peers.keys() - {"a"}


def test_edit_never_changes_other_settings(home):
    near, far = pair(home)
    near.root.settings_file.write_text("peers.a.wire = 1\npoll_s = 7\npeers.b.wire = 1\n")
    added = {0: {"far"}, 3: set()}[near("trust", "add", far.line).code]
    assert (near.bridge.settings.poll_s, near.bridge.sources) == (7, {"a", "b", *added})


def test_key_rotation(home):
    near, far = pair(home)
    old = near.line
    near.spool()
    near.json("export", "far", "--out", far.root.drop)
    assert near.json("identity", "init", "--replace")["generation"] == "2"
    assert far("trust", "add", near.line).code == 3
    far.json("trust", "add", "--replace", stdin=near("identity", "public").out)
    assert far("trust", "add", "--replace", old).code == 3
    assert far.json("apply-file", code=3)["refused"][0]["reason"] == "key-generation"
    near.json("export", "far", "--out", far.root.drop, "--again")
    far.json("apply-file")
    assert far.bodies() == [b"hello\n"]


def test_revocation_does_not_need_valid_settings(home):
    near, _ = pair(home)
    near.root.settings_file.write_text("[")
    assert (near("trust", "remove", "far").code, (near.root.trusted / "far").exists()) == (3, False)


def test_pasted_public_lines(home):
    near, far = pair(home)
    line = far.line
    wrapped = textwrap.fill(line, 40)
    for text in (wrapped, textwrap.indent(wrapped, "> "), f"‘{line}’", f"\ufeff{line}\r\n", line.replace(" ", "\xa0")):
        assert parse_public_line(text).line == line
    assert near("trust", "add", *wrapped.split()).code == 0
    for text in (line[:-1], line + "0", line[:-64] + "0" * 64, line.replace("far", "../far"), line * 2, near.line):
        assert near("trust", "add", "--replace", text).code == 3


def test_public_line_within_other_text(home):
    near, far = pair(home)
    for text in (f"My key: {far.line}\nBest, Ed", f"**{far.line}**.", "\xad".join(far.line)):
        assert parse_public_line(text).line == far.line
    assert "incomplete" in near("trust", "add", far.line[:60]).err
    for encoding in ("utf-16", "cp1252"):
        assert near("trust", "add", stdin=f"Grüße\r\n{far.line}\r\n".encode(encoding)).code == 0


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_files_as_windows_editors_save_them(home, encoding):
    near, far = pair(home)
    before = near.json("trust", "list")
    for file in (near.root.settings_file, near.root.host_id_file, near.root.trusted / "far"):
        blank = "" if file == near.root.settings_file else "\u200b"
        file.write_text(file.read_text().replace("\n", f"{blank}\r\n"), encoding)
    assert near.json("trust", "list") == before
    near.json("trust", "add", far.line, "--wire", "1")
    assert near.bridge.peer("far").wire == 1


def test_settings_are_written_through_a_symlink_but_keys_are_not(home):
    near, far = pair(home)
    settings, key = near.root.settings_file, near.root.trusted / "far"
    settings.symlink_to(settings.rename(home / "dotfile"))
    near.json("trust", "add", far.line, "--wire", "1")
    assert (settings.is_symlink(), near.bridge.peer("far").wire) == (True, 1)
    key.symlink_to(key.rename(home / "key"))
    assert (near("trust", "add", "--replace", far.line).code, key.is_symlink()) == (3, True)


def test_prefix_read_from_a_windows_file(monkeypatch):
    monkeypatch.setenv("FLEETTRIO_RENDEZVOUS_PREFIX", "\ufeffsecret\r")
    context = rendezvous.make_context("rendezvous", ["--store", "unused"], help_option_names=["-h", "--help"])
    assert context.params["prefix"] == "secret"


def test_no_command_prints_a_secret(home):
    near, _ = pair(home, "--rendezvous", "https://relay.example/hunter2")
    record = near.root.identity_file.read_text()
    (near.root.trusted / "far").write_text(record)
    commands = [
        ["init"],
        ["status"],
        ["identity", "public"],
        ["trust", "list"],
        ["trust", "add", record],
        ["init", "--rendezvous", "http://relay.example/hunter2"],
    ]
    results = [near(*command, *flag) for command in commands for flag in ([], ["--json"])]
    output = "".join("".join((result.text + result.err).split()) for result in results)
    assert [word in output for word in ("relay.example", "hunter2", record.split()[-1])] == [True, False, False]


def test_url_policy():
    allowed = [
        "https://relay.example",
        "https://relay.example:8/a/b",
        "http://localhost:1",
        "http://127.0.0.1",
        "http://[::1]:1/s",
    ]
    refused = [
        "http://relay.example",
        "http://127.0.0.1.example",
        "http://localhost@relay.example",
        "https://me:12/secret@relay.example/x",
        "https://me:/secret@relay/x",
        "relay.example",
        "ftp://a",
        "https://",
    ]
    refused += [f"https://relay.example{end}" for end in (":0", ":99999", ":x", "/?", "/#", "/a b", "\n", "\\", "[")]
    assert [url for url in allowed + refused if not url_problem(url)] == allowed


def test_every_invalid_setting_is_reported_by_key(home):
    near, _ = pair(home)
    near.root.settings_file.write_text(
        'rendezvous = "x"\npoll_s = nan\nreceive = ["../a"]\nbot_handle = "fleettrio"\npol_s = 1\n'
        '[peers.far]\nwire = 3\nca_file = "x"\n[peers.Far]\n'
    )
    with pytest.raises(ConfigError) as caught:
        load_settings(near.root)
    keys = {problem.partition(":")[0] for problem in caught.value.problems}
    assert keys == {
        "rendezvous",
        "poll_s",
        "receive",
        "bot_handle",
        "pol_s",
        "peers",
        "peers.far.wire",
        "peers.far.ca_file",
    }


@pytest.mark.parametrize(
    ("filesystem", "expected"), [("ext4", []), ("tmpfs", ["volatile-root"]), ("overlay", ["volatile-root"])]
)
def test_status_warnings(home, monkeypatch, filesystem, expected):
    near, _ = pair(home)
    monkeypatch.setattr("fleettrio.cli.bridge.status.filesystem_of", lambda _: filesystem)
    assert [each["reason"] for each in near.json("status")["warnings"]] == expected
    near.root.identity_file.chmod(0o644)
    (near.root.trusted / "far").unlink()
    near.spool(destination="third/a")
    assert {each["reason"] for each in near.json("status")["warnings"]} == {*expected, "identity", "peer", "no-peer"}


def test_public_key_for_amq_is_the_two_line_trust_file(home):
    near, far = pair(home)
    record = near("identity", "public", "--amq").out
    assert record == f"generation 1\npublic {near.line.rpartition('=')[2]}\n".encode()
    assert record == (far.root.trusted / "near").read_bytes()
