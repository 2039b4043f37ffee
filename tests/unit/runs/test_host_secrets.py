"""Of the files that stay readable in the home folder, only the credentials are secrets."""

import json
import os
import random

import pytest

from fleettrio.runs.git import host_secrets
from fleettrio.runs.git.secret_values import values_of_login, values_of_settings
from tests.support.opencode_database import create_database

A = "q8Zr-41xWm0pLk"
B = "7Hq2-90pLw3xZk"
GITHUB = "ghp_" + "a1" * 18
KEY_ID = "A035C8C19219BA821ECEA86B64E628F8D684696D"
FILES = {
    ".npmrc": (
        f"""registry=https://npm.example.test/x7Kq92LmZp4w/
        //npm.example.test/:_authToken={A}
        //npm.example.test/:username=ann.b42
        //other.example.test/:_authToken=${{NPM_TOKEN}}
        _auth=YW5uOnR1bGlwcw==
        email=ann.b42@example.test
        access=restricted
        auth-type=legacy""",
        {A, "YW5uOnR1bGlwcw=="},
    ),
    ".netrc": (
        f"""machine a.example.test login ann.b42 password tulips
        machine b.example.test password "plum tree" login ann
        machine github.com login {GITHUB} password x-oauth-basic
        machine c.example.test
          login shopapp
          password shopapp
        default
          password {A}""",
        {"tulips", "plum tree", GITHUB, A},
    ),
    ".pgpass": (
        "db.example.test:5432:shop:ann:tulips=7\n*:*:*:bob:plum\\:tree #1\nlocalhost:*:shopdb:shopapp:shopapp",
        {"tulips=7", "plum:tree #1"},
    ),
    "settings.xml": (
        f"""<settings xmlns="http://maven.apache.org/SETTINGS/1.0.0">
        <server><id>releases-2</id><username>{B}</username><password>{A}</password></server>
        <privateKey>${{user.home}}/.ssh/id_rsa</privateKey>
        <passphrase>${{env.GPG_PASSPHRASE}}</passphrase>
        <!-- <server>
          <password>repopwd</password>
        </server> -->
        <gpg.keyname>{KEY_ID}</gpg.keyname>""",
        {A},
    ),
    "gradle.properties": (
        """org.gradle.jvmargs=-Xmx2g -XX:+UseG1GC
        signing.keyId=24875D73
        signing.password=plum tree ladder
        signing.secretKeyRingFile=/home/ann/.gnupg/secring.gpg
        signing.gnupg.keyName=24875D73
        mavenCentralUsername=x7Kq92Lm
        mavenCentralPassword=tulips""",
        {"plum tree ladder", "tulips"},
    ),
    "pip.conf": (
        f"[global]\nindex-url = https://ann:{A}@pypi.example.test/simple\nkeyring-provider = subprocess",
        {A, f"https://ann:{A}@pypi.example.test/simple"},
    ),
    "credentials.toml": (f'[registry]\ntoken = "{A}"\ncredential-provider = "cargo:libsecret"', {A}),
    "token": (f"{A}\n", {A}),
    ".zprofile": ("neofetch2\n", set()),
    ".bashrc": (
        f"""export SHOP_TOKEN={A}
        export ANTHROPIC_MODEL=claude-opus-4-5-20251101
        export GPG_KEY={KEY_ID}
        export GH_TOKEN="$(gh auth token)"
        export OTHER_TOKEN=$(cat ~/.token) # from the vault
        export SESSION={B}
        alias pass='gopass'
        password=$answer
        echo "Enter password please"
        bindkey '^[[1;5C' forward-word""",
        {A},
    ),
    ".gitconfig": (
        f"""[user]
        email = ann.b42@example.test
        signingkey = {KEY_ID.lower()}
        signingKey = {KEY_ID}!
        signingkey = Ann B <ann.b42@example.test>
        signingkey = key::ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIK{B}
[alias]
        pw = whatchanged
[credential]
        helper = osxkeychain
[url "https://ann.b42@dev.example.test/"]
        insteadOf = work:
[url "https://{B}@git.example.test/"]
[http]
        extraHeader = Authorization: Bearer {A}""",
        {A, B},
    ),
}


def test_only_the_credentials_of_settings_count():
    found = {name: {*map(bytes.decode, values_of_settings(text.encode(), name))} for name, (text, _) in FILES.items()}
    assert found == {name: expected for name, (_, expected) in FILES.items()}


@pytest.mark.parametrize("indent", [None, 2])
def test_only_the_tokens_of_a_login_count(indent):
    codex = {"auth_mode": "chatgpt", "OPENAI_API_KEY": None, "last_refresh": "2027-01-10T05:13:58.123456Z"}
    codex["tokens"] = {"access_token": A, "refresh_token": "made-up-1", "account_id": B}
    opencode = {"one": {"type": "oauth", "access": "made-up-2", "refresh": "made-up-3", "expires": 1799558038123}}
    opencode["two"] = {"type": "api", "key": "made-up-4", "accountId": B, "model": "gpt-5.1-codex"}
    found = values_of_login(json.dumps(codex | opencode, indent=indent).encode(), "auth.json")
    assert {*map(bytes.decode, found)} == {A, *(f"made-up-{n}" for n in range(1, 5))}


@pytest.fixture
def home(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setattr(host_secrets, "_of_files", {})
    return tmp_path


def test_a_refreshed_token_stays_a_secret(home, monkeypatch):
    login = home / "auth.json"
    monkeypatch.setenv("CODEX_HOME", str(home))
    for token in (A, f"{B}-2"):
        login.write_text(json.dumps({"tokens": {"access_token": token}}))
        host_secrets.host_secrets()
    login.unlink()
    origins = dict(host_secrets.host_secrets())
    assert origins[A.encode()] == origins[f"{B}-2".encode()] == "access_token in ~/auth.json"


def test_the_keys_in_opencodes_database_are_secrets(home, monkeypatch):
    monkeypatch.setenv("XDG_DATA_HOME", str(home))
    tokens = {"type": "oauth", "access": "made-up-1", "refresh": "made-up-2", "metadata": {"accountID": B}}
    create_database(home / "opencode/opencode.db", one={"type": "key", "key": A}, cred_4f1c9a07be3d52x8KqZ1=tokens)
    found = {value.decode() for value, origin in host_secrets.host_secrets() if "~/opencode/opencode.db" in origin}
    assert found == {A, "made-up-1", "made-up-2"}


@pytest.mark.parametrize("file", ["opencode/opencode.json", "opencode/config.json", ".opencode/opencode.jsonc"])
def test_the_keys_in_a_clients_settings_are_secrets(home, monkeypatch, file):
    for name in ("CODEX_HOME", "XDG_CONFIG_HOME"):
        monkeypatch.setenv(name, str(home))
    keys = (B, "{env:SHOP_API_KEY}", "{file:~/shop-key}", "lm-studio")
    providers = {str(n): {"options": {"apiKey": key}} for n, key in enumerate(keys)}
    (home / file).parent.mkdir()
    (home / file).write_text(json.dumps({"provider": providers}))
    (home / ".env").write_text(f"SHOP_API_KEY={A}")
    (home / "config.toml").write_text('[model_providers.shop]\nenv_key = "SHOP_API_KEY"')
    found = {value.decode(): origin for value, origin in host_secrets.host_secrets() if " in ~/" in origin}
    assert found == {A: "SHOP_API_KEY in ~/.env", B: f"apiKey in ~/{file}"}


def test_odd_files_hide_no_other_secret(home, monkeypatch):
    os.mkfifo(home / "pipe")
    (home / "folder").mkdir()
    (home / "loop").symlink_to("loop")
    (home / "binary").write_bytes(random.Random(1).randbytes(20_000))
    (home / "cut").write_text('{"tokens": {"access_token": "\\ud800 \\u00')
    (home / "token").write_text(A)
    (home / "auth.json").symlink_to("pipe")
    monkeypatch.setenv("CODEX_HOME", str(home))
    monkeypatch.setenv("OPENCODE_DB", str(home / "binary"))
    monkeypatch.setattr(host_secrets, "credential_files", lambda _env: [*map(str, home.iterdir()), str(home / "gone")])
    assert A.encode() in dict(host_secrets.host_secrets())
