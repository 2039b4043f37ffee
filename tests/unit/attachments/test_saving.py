"""Saving attachments: nothing is overwritten, and nothing is left after a failure."""

import os
import resource

import pytest

from fleettrio._util.transfers import FileError
from fleettrio.attachments.saving import save
from tests.support.cli.canned import downloads, file_list

FILES = {"a.log": b"first file", "empty": b"", "b.png": b"\x89PNG\0second file"}


def save_files(to=None, files=FILES, stored=None, **options):
    return save(lambda _, params: downloads(stored or files)(params), file_list(files), to, **options)


def reason_for(*arguments, **options):
    with pytest.raises(FileError) as caught:
        save_files(*arguments, **options)
    assert caught.value.exit_code
    assert caught.value.hint
    return caught.value.reason


def contents(folder):
    return {path.name: path.read_bytes() for path in folder.iterdir()}


@pytest.fixture(autouse=True)
def _temporary_folder(tmp_path, monkeypatch):
    monkeypatch.setenv("TMPDIR", str(tmp_path))


def test_the_default_is_a_new_private_folder(tmp_path):
    paths, again = save_files(), save_files()
    assert [path.name for path in paths] == [*FILES]
    assert contents(folder := paths[0].parent) == FILES
    assert folder.parent == tmp_path
    assert folder != again[0].parent
    assert [path.stat().st_mode & 0o777 for path in (folder, *paths)] == [0o700, 0o600, 0o600, 0o600]


def test_an_unusable_tmpdir_does_not_select_the_working_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("TMPDIR", os.devnull)
    assert reason_for() == "file-unwritable"
    assert contents(tmp_path) == {}


def test_repeating_keeps_identical_files_and_adds_missing_ones(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    paths = save_files("new/folder")
    inode = paths[0].stat().st_ino
    paths[2].unlink()
    assert save_files("new/folder") == paths
    assert contents(tmp_path / "new/folder") == FILES
    assert paths[0].is_absolute()
    assert paths[0].stat().st_ino == inode


@pytest.mark.parametrize("kind", ["other", "same-size", "symlink", "dangling", "folder", "fifo"])
def test_a_taken_name_is_refused_before_any_download(tmp_path, kind):
    (to := tmp_path / "to").mkdir()
    (tmp_path / "same").write_bytes(FILES["b.png"])
    {
        "other": lambda path: path.write_bytes(b"mine"),
        "same-size": lambda path: path.write_bytes(FILES["b.png"][::-1]),
        "symlink": lambda path: path.symlink_to(tmp_path / "same"),
        "dangling": lambda path: path.symlink_to(tmp_path / "absent"),
        "folder": os.mkdir,
        "fifo": os.mkfifo,
    }[kind](to / "b.png")
    assert reason_for(to, progress=lambda *_: pytest.fail("downloaded")) == "file-exists"
    assert (os.listdir(to), sorted(os.listdir(tmp_path))) == (["b.png"], ["same", "to"])


def test_a_file_that_appears_meanwhile_is_not_overwritten(tmp_path):
    assert reason_for(tmp_path, progress=lambda *_: (tmp_path / "b.png").write_bytes(b"mine")) == "file-unwritable"
    assert contents(tmp_path) == {"b.png": b"mine"}


def test_a_folder_that_is_replaced_by_a_symlink_is_not_followed(tmp_path):
    (elsewhere := tmp_path / "elsewhere").mkdir()

    def replace(*_):
        if not (tmp_path / "moved").exists():
            (folder,) = tmp_path.glob("fleettrio-*")
            folder.rename(tmp_path / "moved")
            folder.symlink_to(elsewhere)

    save_files(progress=replace)
    assert (contents(elsewhere), contents(tmp_path / "moved")) == ({}, FILES)


@pytest.mark.parametrize("name", ["../x", "/x", ".profile", "-rf", "a\nb", ""])
def test_an_unsafe_name_is_refused(tmp_path, name):
    assert reason_for(tmp_path / "to", {"a": b"1", name: b"2"}) == "invalid-files"
    assert contents(tmp_path) == {}


@pytest.mark.parametrize("stored", [b"", FILES["b.png"][:-1], FILES["b.png"][::-1]])
def test_damaged_contents_leave_nothing(tmp_path, stored):
    assert reason_for(tmp_path / "new/folder", stored={**FILES, "b.png": stored}) == "file-corrupt"
    assert contents(tmp_path) == {}


def test_an_interrupt_leaves_nothing(tmp_path):
    def interrupt(done, _total):
        if done > len(FILES["a.log"]):
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        save_files(progress=interrupt)
    assert contents(tmp_path) == {}


def test_a_write_error_leaves_nothing(tmp_path):
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (len(FILES["a.log"]), limits[1]))
    try:
        reason = reason_for()
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)
    assert (reason, contents(tmp_path)) == ("file-unwritable", {})
