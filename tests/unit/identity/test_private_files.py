"""Private files that another process deletes."""

import pytest

from fleettrio.identity import private_files


@pytest.mark.parametrize("step", ["private_problem", "_read"])
def test_a_file_that_is_deleted_while_it_is_checked_is_missing(tmp_path, monkeypatch, step):
    path, original = tmp_path / "folder" / "record", getattr(private_files, step)
    private_files.make_private_folder(path.parent)
    private_files.write_private(path, b"text", replace=True)
    assert private_files.read_private(path) == b"text"
    monkeypatch.setattr(private_files, step, lambda *arguments: path.unlink() or original(*arguments))
    assert private_files.read_private(path) is None
