"""`init`, `config` and `host` with settings and lines as people write, save and paste them."""

import textwrap
from pathlib import Path

import pytest
import trustme

from fleettrio.config.settings import load_config
from fleettrio.daemon.broker.login import addresses
from fleettrio.identity.host import load_fleet
from fleettrio.identity.private_files import write_private
from fleettrio.wire.hostline import host_line

PASSWORDS = ["7351/s3cret", "s3cret#s3cret", "s3cret?a=b", "x@s3cret/s3cret", "[s3cret]", "s3cret, s3cret", "s3cret%ab"]
LOGIN = 'uris = ["amqps://mq.example/fleet"]\nuser = "hub"\npassword_file = "password"\n'
PROFILE = '[[profile]]\nname = "p"\nroots = ["~"]\n'


@pytest.fixture
def file(home, folder):
    return home / "fleettrio.toml"


def shown(cli):
    results = [cli("config", *words) for words in (["show"], ["show", "--json"], ["check"])]
    return "".join(result.text + result.err for result in results).replace(str(cli.home), "")


@pytest.mark.parametrize("password", PASSWORDS)
def test_init_moves_any_password_out_of_the_uri(cli, file, password):
    assert cli("init", "--broker", f"amqps://hub:{password}@localhost:5671/fleet").code == 0
    (address,) = addresses(load_config().broker())
    assert (str(address), address.vhost, address.user, address.password) == ("localhost:5671", "fleet", "hub", password)
    assert "s3cret" not in file.read_text() + shown(cli)


@pytest.mark.parametrize("uri", ["amqps://hub:7351/s3cret@mq", "amqps://hub:s3cret/fleet", "amqps://u:s3cret\udce4@mq"])
def test_init_refuses_an_unclear_uri_without_quoting_it(cli, file, uri):
    done = cli("init", "--broker", uri)
    assert (done.code, "s3cret" in done.err, file.exists()) == (2 if "\udce4" in uri else 3, False, False)


@pytest.fixture
def login_files(folder, monkeypatch):
    """Work in a folder with the files `password`, `empty`, `key.pem` and `ca.pem`, and return the CA."""
    authority = trustme.CA()
    key = authority.private_key_pem.bytes()
    contents = {"password": b"s3cret\n", "empty": b"\n", "key.pem": key, "ca.pem": key + authority.cert_pem.bytes()}
    for name, data in contents.items():
        write_private(folder / "given" / name, data, replace=False)
    monkeypatch.chdir(folder / "given")
    return authority


def test_init_copies_the_password_and_only_the_certificates(cli, file, login_files):
    done = cli("init", "--broker", "amqps://hub@mq/fleet", "--password-file", "password", "--ca-file", "ca.pem")
    assert done.code == 0
    for name in ("password", "ca.pem"):
        Path(name).unlink()
    settings = load_config().broker()
    (address,) = addresses(settings)
    assert (address.user, address.password) == ("hub", "s3cret")
    assert Path(settings.ca_file).read_bytes() == login_files.cert_pem.bytes()
    assert "s3cret" not in file.read_text() + done.text + done.err


@pytest.mark.parametrize(
    ("options", "code"),
    [
        ("--password-file password", 2),
        ("--ca-file ca.pem", 2),
        ("--broker amqps://mq/fleet --password-file password", 3),
        ("--broker amqps://hub@mq/fleet --password-file empty", 3),
        ("--broker amqps://hub@mq/fleet --password-file missing", 3),
        ("--broker amqps://hub@mq/fleet --password-file password --ca-file missing", 3),
        ("--broker amqps://hub@mq/fleet --password-file password --ca-file key.pem", 3),
        ("--broker amqp://hub@localhost/fleet --ca-file ca.pem", 3),
    ],
)
def test_init_configures_no_broker_with_unusable_login_files(cli, file, login_files, options, code):
    assert (cli("init", *options.split()).code, file.exists()) == (code, False)
    assert not list(load_config().paths.keys_dir.glob("broker*"))


def test_broker_permissions_does_not_print_a_possible_password(cli, file):
    file.parent.mkdir(exist_ok=True)
    file.write_text('[broker]\nuris = ["amqps://hub:7351/s3cret@mq"]\n')
    done = cli("broker", "permissions", "beta")
    assert (done.code, "s3cret" in done.text + done.err) == (2, False)


@pytest.mark.parametrize("rest", ["mq.example:5671/fleet", "mq.example"])
@pytest.mark.parametrize("password", PASSWORDS)
def test_password_in_the_file_is_never_shown(cli, file, password, rest):
    uris = f'uris = ["amqps://hub:{password}@{rest}"]\n'
    file.write_text(
        f'[broker]\n{uris}[coordinator]\ncoord_id = "a"\n{uris}[regions]\nname = "eu"\n'
        f'[[regions.link]]\nregion = "us"\nrelay = "r"\n{uris.replace("mq.", "us.")}'
    )
    output = shown(cli)
    assert ("s3cret" in output, "7351" in output) == (False, False)


def test_password_in_a_notification_url_is_never_shown(cli, file):
    file.write_text('[notify]\nurl = "https://me:x@s3cret/s3cret@ntfy.example/topic"\n')
    assert "s3cret" not in shown(cli)


@pytest.mark.parametrize("password", PASSWORDS)
def test_passwords_in_an_environment_override(file, monkeypatch, password):
    monkeypatch.setenv("FLEETTRIO_BROKER_URIS", f"amqps://a, amqps://u:{password}@b/v,amqps://u:{password}@c:1,")
    found = [(each.host, each.password) for each in addresses(load_config().broker())]
    assert found == [("a", "guest"), ("b", password), ("c", password)]


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_init_writes_through_a_symlink(cli, file, folder, encoding):
    target = folder / "dotfile"
    target.write_text('# mine\r\n[log]\r\nlevel = "DEBUG" # loud', encoding)
    target.chmod(0o644)
    file.symlink_to(target)
    assert cli("init", "--broker", "amqp://localhost/fleet").code == 0
    config, data = load_config(), target.read_bytes()
    assert (config.log.level, config.broker_section.uris) == ("debug", ("amqp://localhost/fleet",))
    assert (file.is_symlink(), target.stat().st_mode & 0o777) == (True, 0o644)
    assert (data.count(b"#"), data.count(b"\r\n")) == (2, data.count(b"\n"))


def test_init_leaves_a_read_only_file_and_the_stored_password_alone(cli, file):
    file.write_text("# managed\n")
    file.chmod(0o444)
    done = cli("init", "--broker", "amqp://hub:s3cret@localhost/fleet")
    assert (done.code, "chmod u+w" in done.err, file.read_text()) == (3, True, "# managed\n")
    assert not (load_config().paths.keys_dir / "broker.password").exists()


@pytest.mark.parametrize(("section", "more"), [("broker", ""), ("coordinator", 'coord_id = "a"')])
def test_check_reports_the_password_file(cli, file, section, more):
    file.write_text(f"[{section}]\n{LOGIN}{more}")
    password = file.with_name("password")
    write_private(password, "s3cret\xa0".encode(), replace=True)
    file.parent.chmod(0o755)
    done = cli("config", "check")
    assert (done.code, "U+00A0" in done.err) == (0, True)
    password.chmod(0o644)
    file.write_text(file.read_text().replace("amqps", "amqp"))
    done = cli("config", "check")
    assert done.code == 3
    assert all(part in " ".join(done.err.split()) for part in (f"{section}.password_file", "chmod 600", ".uris[0]"))


def test_check_reports_keys_harness_files_and_the_log_file(cli, file):
    cli("init")
    paths = load_config().paths
    paths.key_file.chmod(0o644)
    write_private(paths.harness_dir / "mine.toml", "about =\xa0'x'".encode(), replace=True)
    file.write_text(f'[log]\nfile = "."\n{PROFILE}command = ["x"]\nharness = "mine"\n')
    done = cli("config", "check")
    assert done.code == 3
    assert all(part in done.err for part in ("0644", "U+00A0", "log.file"))


def test_key_file_with_a_byte_order_mark_is_read(cli, file):
    before = cli("init").text.split("ft-host-1:")[1]
    key = load_config().paths.key_file
    key.write_text(key.read_text(), "utf-8-sig")
    assert cli("init").text.split("ft-host-1:")[1] == before


@pytest.mark.parametrize(
    ("written", "expected"),
    [
        (["~/bin/x", "~", "--rc=~/rc", "a~/b", "~5 min"], ["H/bin/x", "H", "--rc=H/rc", "a~/b", "~5 min"]),
        (["bash", "-lc", "~/x y", "~/z"], ["bash", "-lc", "~/x y", "H/z"]),
        (["claude", "-c", "~/x"], ["claude", "-c", "H/x"]),
        (["~/bin/ssh", "box", "~/x"], ["H/bin/ssh", "box", "~/x"]),
    ],
)
def test_tilde_in_commands(file, folder, written, expected):
    file.write_text(f"[notify]\ncommand = {written}\n{PROFILE}sandbox = {written[:2]}\ncommand = {written[2:]}")
    config, expected = load_config(), tuple(word.replace("H", str(folder)) for word in expected)
    assert (config.notify.command, config.profiles[0].argv) == (expected, expected)
    assert config.profiles[0].sandbox == expected[:2]


def test_tilde_in_variables(cli, file, folder):
    file.write_text(f'{PROFILE}command = ["x"]\nenv = {{A = "~/.a", PATH = "/bin:~/bin", B = "box:~/b", C = "$HOME"}}')
    assert load_config().profiles[0].env == {
        "A": f"{folder}/.a",
        "PATH": f"/bin:{folder}/bin",
        "B": "box:~/b",
        "C": "$HOME",
    }
    done = cli("config", "check")
    assert (done.code, done.err.count("warning:"), "env.C" in done.err) == (0, 1, True)


@pytest.mark.parametrize(
    ("text", "named"),
    [
        ('[log]\nfile = "~logs/x"', "log.file"),
        ('[bridge]\nroot = "a\\u0000"', "bridge.root"),
        (f'[broker]\n{LOGIN}ca_file = "~ca.pem"', "broker.ca_file"),
        (f'{PROFILE}command = ["x"]\ncwd = "~src"', "profile.p.cwd"),
        ('[log]\nlevel = "loud"', "debug, info, warning, error"),
        ('[notify]\non = ["Host", "mail"]', "blocked, loop"),
        ("[LOG]", '"log"'),
        ('[log]\nlevel =\xa0"info"', "U+00A0"),
    ],
)
def test_mistake_gives_one_error_that_names_it(cli, file, text, named):
    file.write_text(text)
    done = cli("config", "check")
    assert (done.code, done.err.count("error:"), named in " ".join(done.err.split())) == (3, 1, True)


def test_choices_are_accepted_in_any_case(file, monkeypatch):
    file.write_text(f'[notify]\non = ["Host"]\n{PROFILE}command = ["x"]\nruntime = "TMUX"')
    monkeypatch.setenv("FLEETTRIO_LOG_LEVEL", "WARNING")
    config = load_config()
    assert (config.notify.on, config.profiles[0].runtime, config.log.level) == (("host",), "tmux", "warning")


def test_host_add_joins_a_line_that_the_shell_split(cli, file):
    cli("init", "--host", "hub", "--new-fleet", "home")
    pieces = textwrap.wrap(host_line("box", 1, b"\6" * 32), 80, break_on_hyphens=False)
    assert cli("host", "add", "--yes", *pieces).code == 0
    assert "box" in load_fleet(load_config().paths).hosts


@pytest.mark.parametrize(
    "spoil", [lambda d: d + b"\n", lambda d: d[:-9], lambda d: d.decode("latin-1").encode("utf-16")]
)
def test_fleet_file_damaged_in_transit_is_refused(cli, file, spoil):
    cli("init", "--host", "hub", "--new-fleet", "home")
    done = cli("host", "import", "-", stdin=spoil(cli("host", "export").out))
    assert (done.code, "binary" in done.err) == (3, True)
