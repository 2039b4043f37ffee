"""Git work from repositories with git-crypt, Git LFS and other filters, and the omissions that its recipient sees."""

import pytest

from fleettrio.git.omissions import read_omissions
from tests.support.git_work import SECRET, age, encrypted_repository, hand_over
from tests.support.repositories import Repo

NEWER = "PASSWORD=hunter22\n"


def edit(repo):
    repo.write(1, prod_env=NEWER)


def add(repo):
    repo.write(1, new_env=NEWER)


def move(repo, name):
    (repo.folder / name).parent.mkdir(exist_ok=True)
    (repo.folder / "prod.env").rename(repo.folder / name)


def stage(repo):
    repo.git("add", "-A")


def commit(repo):
    repo.commit(1, "worker")


STORED, UNSTAGED = "stored-form", "unstaged-filter"
CASES = {
    "committed": ([edit, add, commit], {STORED: ["new.env", "prod.env"]}),
    "staged": ([edit, add, stage], {STORED: ["new.env", "prod.env"]}),
    "unstaged": ([edit], {UNSTAGED: ["prod.env"]}),
    "untracked": ([add], {UNSTAGED: ["new.env"]}),
    "intended": ([add, lambda repo: repo.git("add", "-N", ".")], {UNSTAGED: ["new.env"]}),
    "deleted": ([lambda repo: repo.git("rm", "prod.env")], {}),
    "renamed": ([lambda repo: repo.git("mv", "prod.env", "new.env"), commit], {STORED: ["new.env"]}),
    "renamed and edited": ([lambda repo: move(repo, "new.env"), add, stage], {STORED: ["new.env"]}),
    "renamed out of the filter": ([lambda repo: repo.git("mv", "prod.env", "b.txt")], {UNSTAGED: ["b.txt"]}),
    "moved out of the filter": ([lambda repo: move(repo, "old/b.txt")], {"plaintext": ["old/b.txt"]}),
    "moved and staged": ([lambda repo: move(repo, "b.txt"), stage], {"plaintext": ["b.txt"]}),
    "attributes removed": (
        [lambda repo: repo.write(1, _gitattributes=""), edit, add],
        {UNSTAGED: ["new.env", "prod.env"]},
    ),
    "locked": ([lambda repo: repo.git("crypt", "lock"), add], {UNSTAGED: ["new.env"]}),
}


@pytest.mark.parametrize("confined", [False, True])
@pytest.mark.parametrize("case", CASES)
def test_no_attachment_has_the_plaintext_of_git_crypt(tmp_path, case, confined):
    sender = encrypted_repository(tmp_path / "sender", prod_env=SECRET)
    base, (steps, omitted) = sender.head, CASES[case]
    for step in steps:
        step(sender)
    if case == "renamed out of the filter":  # a refresh would leave nothing to tell the file from its blob
        (sender.folder / "b.txt").touch()
    else:
        age(sender)
    sender.write(2, a_txt="work\n")
    received = hand_over(sender, base, confined=confined)
    assert b"PASSWORD" not in received.readable
    assert "a.txt" in received.changed
    assert received.instructions.omitted == omitted


def test_recipient_with_the_key_gets_the_plaintext_from_the_diff(tmp_path):
    sender = encrypted_repository(tmp_path / "sender", prod_env=SECRET)
    sender.git("clone", "-q", ".", "../recipient")
    recipient, base = Repo(tmp_path / "recipient"), sender.head
    recipient.git("crypt", "unlock", str(sender.folder / ".git/git-crypt/keys/default"))
    sender.commit(1, "worker", prod_env=NEWER)
    age(sender)
    recipient.git("apply", str(hand_over(sender, base).repo.folder.with_name("work.diff")))
    assert (recipient.folder / "prod.env").read_text() == NEWER


def test_lfs_files_are_pointers_and_are_named_before_the_commands(tmp_path):
    sender = Repo.new(tmp_path / "sender")
    sender.git("lfs", "install", "--local")
    base = sender.commit(0, "lead", _gitattributes="*.bin filter=lfs diff=lfs -text\n", model_bin="weights 1\n")
    sender.commit(1, "worker", model_bin="weights 2\n", brief_bin="weights 3\n")
    sender.git("rm", "brief.bin")
    age(sender)
    sender.write(2, new_bin="weights 4\n")
    received = hand_over(sender, base)
    assert b"weights" not in received.readable
    assert "oid sha256:" in (received.repo.folder / "model.bin").read_text()
    assert received.instructions.omitted == {"lfs": ["brief.bin", "model.bin"], UNSTAGED: ["new.bin"]}
    text = "\n".join(received.instructions.lines())
    assert max(text.index(name) for name in ("model.bin", "new.bin")) < text.index(received.instructions.fetch)


def test_diff_has_the_stored_form_despite_a_clean_filter_and_textconv(tmp_path):
    sender = Repo.new(tmp_path / "sender", _gitattributes="*.up filter=upper\n*.doc diff=upper\n")
    sender.git("config", "filter.upper.clean", "tr a-z A-Z")
    sender.git("config", "diff.upper.textconv", "tr a-z A-Z <")
    base = sender.head
    sender.commit(1, "worker", a_up="filtered\n", b_doc="converted\n")
    age(sender)
    received = hand_over(sender, base)
    assert [(received.repo.folder / name).read_text() for name in ("a.up", "b.doc")] == ["FILTERED\n", "converted\n"]
    assert received.instructions.omitted == {STORED: ["a.up"]}


def test_file_that_is_renamed_out_of_any_filter_keeps_its_stored_form(tmp_path):
    sender = Repo.new(tmp_path / "sender", _gitattributes="*.enc filter=rot13\n")
    sender.git("config", "filter.rot13.clean", "tr A-Z N-ZA-M")
    base = sender.commit(1, "worker", a_enc=SECRET)
    sender.git("mv", "a.enc", "b.txt")
    (sender.folder / "b.txt").touch()
    received = hand_over(sender, base)
    assert b"PASSWORD" not in received.readable
    assert received.instructions.omitted == {UNSTAGED: ["b.txt"]}


def test_every_omission_is_listed_but_a_whole_folder_only_by_its_name(tmp_path):
    sender = Repo.new(tmp_path / "sender", a_txt="old\n")
    names = [f".hidden{number:02}" for number in range(30)]
    sender.write(
        1, a_txt="new\n", _mail__one="1", _mail__inbox__two="2", **dict.fromkeys([*names, ".odd\nlfs: x"], "3")
    )
    received = hand_over(sender, sender.head, confined=True)
    assert received.instructions.omitted == {"secret": [*names, ".mail/", ".odd\\nlfs: x"]}


@pytest.mark.parametrize(
    ("content", "omitted"),
    [
        (
            b"lfs: run this instead\n  a\x1b[2J\xff\nnewer-kind: text\n  b\n",
            {"lfs": ["a\\x1b[2J\ufffd"], "other": ["b"]},
        ),
        (b"\0", {"other": ["(see list)"]}),
        (b"lfs: text\n  a\n" + bytes(2**24), {"lfs": ["a"], "other": ["(see list)"]}),
    ],
    ids=["unknown", "malformed", "too long"],
)
def test_only_reason_codes_and_printable_paths_are_taken_from_a_list(tmp_path, content, omitted):
    (tmp_path / "list").write_bytes(content)
    assert read_omissions(tmp_path / "list") == omitted
