"""The tools attach no likely secret, as a file or within git work."""

import contextlib
import json
import os
import shutil

import pytest

from fleettrio._util.transfers import FileError
from fleettrio.attachments.confined import Confinement
from fleettrio.config.paths import resolve_paths
from fleettrio.schema.files import PIECE_BYTES
from tests.support.git_work import PRIVATE_KEY, SECRET, encrypted_repository, hand_over
from tests.support.repositories import Repo

HEX = "0123456789abcdef" * 4
BY_NAME = (".env", "a/.ENV.local", "prod.env", "id_ed25519", "config/master.key", "client_secret.json", ".aws/config")
BY_NAME += ("prod.tfvars", "eu.auto.tfvars.json")
HIDDEN = (".bash_history", ".config/gh/hosts.yml", "src/.private/notes.md")
BY_CONTENT = {
    "key.txt": PRIVATE_KEY,
    "account.json": json.dumps({"private_key": PRIVATE_KEY}),
    "old.pem": "-----BEGIN RSA PRIVATE KEY-----\nProc-Type: 4,ENCRYPTED\n",
    "across-pieces.log": "." * (PIECE_BYTES - 30) + PRIVATE_KEY,
    "push.log": "https://ghp_" + "a1" * 18 + "@example.org",
    "settings.py": 'URL = "postgres://app:S3cretPassw0rd@db.internal/shop"',
    "cache.yml": "url: redis://:correcthorse@cache:6379",
    "attach.log": f"export FLEETTRIO_TOKEN={HEX}\n",
    "identity": f"generation 1\nseed {HEX}\n",
    "invite.txt": "ft-invite-1:" + "ab" * 60,
}
ORDINARY = {
    **dict.fromkeys(
        ("build.log", ".tox/py/log/1.log", ".gitignore", ".github/workflows/ci.yml", ".env.example"), "#\n"
    ),
    **dict.fromkeys(("secrets.py", "tokens.json", "id_ed25519.pub", "docs/environment.md"), "text\n"),
    **dict.fromkeys(("example.tfvars", "prod.tfvars.example"), "region = 1\n"),
    "urls.md": "".join(
        f"postgres://postgres:{rest}/shop\n"
        for rest in (
            *("postgres@db", "your_password@db", "${DB_LOGIN}@db", "$DB_LOGIN@db", "<value>@db", "%s@db", "******@db"),
            *("hunter2@localhost", "5432/users/ann@db"),
        )
    ),
    "parser.py": 'HEADER = "-----BEGIN PRIVATE KEY-----"\n',
    "ca.pem": PRIVATE_KEY.replace("OPENSSH PRIVATE KEY", "CERTIFICATE"),
}
SECRETS = dict.fromkeys((*BY_NAME, *HIDDEN), SECRET) | BY_CONTENT


def write(folder, files):
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)


@pytest.fixture
def refused(tmp_path):
    """Return a function that reads files as a tool does, and returns the names of those that are refused."""

    def run(cwd, names):
        confinement = Confinement(str(cwd), resolve_paths({"FLEETTRIO_HOME": str(tmp_path / "home")}), tmp_path / "in-")
        found = set()
        for name in names:
            try:
                with contextlib.ExitStack() as opened:
                    source = confinement.open(name, opened)
                    for offset in range(0, source.size, PIECE_BYTES):
                        source.read(offset)
            except FileError as error:
                found.add(name if error.reason == "file-secret" else error.reason)
        return found

    return run


@pytest.mark.parametrize("state", ["no repository", "untracked", "tracked"])
def test_files_are_refused_by_name_content_or_place(tmp_path, refused, state):
    folder = tmp_path / ".hidden" / "work"
    repo = None if state == "no repository" else Repo.new(folder)
    write(folder, SECRETS | ORDINARY)
    if state == "tracked":
        repo.commit(0, "lead")
    assert refused(folder, SECRETS | ORDINARY) == set(SECRETS) - set(HIDDEN if state == "tracked" else ())


def test_a_secret_of_the_environment_is_refused_but_other_variables_are_not(tmp_path, refused, monkeypatch):
    variables = {"SHOP_TOKEN": "q8Zr-41xWm0pLk", "BUILD": "7Hq2-90pLw3xZk", "SSH_AUTH_SOCK": "/tmp/ssh-Xq81Lm/agent.1"}
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    write(tmp_path / "work", {f"{name}.log": f"It is {value}." for name, value in variables.items()})
    assert refused(tmp_path / "work", os.listdir(tmp_path / "work")) == {"SHOP_TOKEN.log"}


def test_plaintext_and_key_of_git_crypt_are_refused_but_lfs_files_are_not(tmp_path, refused):
    repo = encrypted_repository(tmp_path / "work", a_enc=SECRET, moved_enc=SECRET)
    repo.git("lfs", "install", "--local")
    repo.git("lfs", "track", "*.png")
    repo.git("mv", "moved.enc", "moved.txt")
    repo.git("crypt", "export-key", "exported")
    repo.write(1, sub__new_enc=SECRET, screen_png="image", build_log="ok")
    secrets = {"a.enc", "sub/new.enc", "moved.txt", "exported", ".git/config", ".git/git-crypt/keys/default"}
    assert refused(repo.folder, [*secrets, "screen.png", "build.log"]) == secrets
    assert refused(repo.folder / "sub", ["new.enc"]) == {"new.enc"}
    assert refused(tmp_path, ["work/a.enc", "work/build.log"]) == {"work/a.enc"}


def test_without_git_a_file_is_refused_only_if_a_filter_may_encrypt_it(tmp_path, refused, monkeypatch):
    encrypted_repository(tmp_path / "encrypted", a_enc=SECRET)
    Repo.new(tmp_path / "plain", build_log="ok", _gitattributes="*.png filter=lfs\n")
    monkeypatch.setenv("PATH", os.devnull)
    assert refused(tmp_path, ["encrypted/a.enc", "plain/build.log"]) == {"encrypted/a.enc"}


@pytest.mark.parametrize("is_staged", [False, True])
def test_git_work_omits_uncommitted_secrets_unless_a_shell_has_staged_them(tmp_path, is_staged):
    sender = Repo.new(tmp_path / "sender", a_txt="a\n")
    write(sender.folder, SECRETS | ORDINARY | {"own.log": "the-token"})
    if is_staged:
        sender.git("add", "--", *BY_NAME, *BY_CONTENT, *ORDINARY)
    received = hand_over(sender, sender.head, confined=True, tokens=[b"the-token"])
    assert set(received.changed) == set(ORDINARY)
    assert set(received.instructions.omitted["secret"]) == {*SECRETS, "own.log"}
    assert b"PASSWORD" not in received.readable
    withheld = {*SECRETS} - ({*BY_NAME, *BY_CONTENT} if is_staged else set())
    assert set(hand_over(sender, sender.head).changed) == {*SECRETS, *ORDINARY, "own.log"} - withheld


@pytest.mark.parametrize("change", ["edit", "delete", "rename", "replace with a folder"])
def test_diff_does_not_reveal_a_tracked_secret(tmp_path, change):
    sender = Repo.new(tmp_path / "sender", _env=SECRET)
    shutil.move(sender.folder / ".env", sender.folder / "b.txt" if change == "rename" else tmp_path)
    sender.write(
        1, a_txt="a\n", **{"edit": {"_env": SECRET * 2}, "replace with a folder": {"_env__b": "b"}}.get(change, {})
    )
    received = hand_over(sender, sender.head, confined=True)
    assert received.changed == ["a.txt"]
    assert ".env" in received.instructions.omitted["secret"]
    assert b"PASSWORD" not in received.readable


@pytest.mark.parametrize("how", ["added", "added and removed", "removed", "merged", "message", "unencrypted"])
def test_git_work_with_a_committed_secret_is_refused(tmp_path, how):
    sender = Repo.new(tmp_path / "sender", old_txt=PRIVATE_KEY)
    base = sender.head
    if how == "merged":
        sender.git(
            "merge", "--no-ff", "--no-commit", sender.git("commit-tree", "-p", base, "-m", "side", "HEAD^{tree}")
        )
    if how == "message":
        sender.git("commit", "--allow-empty", "-m", PRIVATE_KEY)
    elif how == "unencrypted":
        sender.commit(1, "worker", _gitattributes="*.enc filter=git-crypt\n", a_enc=SECRET)
    elif how != "removed":
        sender.commit(1, "worker", _env=SECRET)
    if how in ("added and removed", "removed", "merged"):
        sender.git("rm", "old.txt" if how == "removed" else ".env")
    later = sender.commit(2, "worker")
    sender.write(3, a_txt="a\n")
    with pytest.raises(FileError) as caught:
        hand_over(sender, base, confined=True)
    assert (caught.value.reason, caught.value.exit_code) == ("file-secret", 2)
    assert hand_over(sender, later, confined=True).changed == ["a.txt"]
    assert "a.txt" in hand_over(sender, base).changed
