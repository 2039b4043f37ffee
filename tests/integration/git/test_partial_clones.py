"""Completing the recent history of a partial clone."""

import pytest

from fleettrio._util.transfers import FileError
from fleettrio.git.projects.packs import fetch_missing, opened
from tests.support.repositories import Repo


def test_only_the_new_history_is_fetched_and_an_absent_remote_is_an_error(tmp_path):
    origin = Repo.new(tmp_path / "origin", notes="old")
    old = origin.git("rev-parse", "HEAD:notes")
    shared = origin.commit(0, "lead", notes="shared")
    for text in ("passed", "newest"):
        origin.commit(0, "lead", notes=text)
    origin.git("config", "uploadpack.allowFilter", "true")
    origin.git("clone", "-q", "--filter=tree:0", origin.folder.as_uri(), str(tmp_path / "clone"))
    clone = Repo(tmp_path / "clone")

    away = origin.folder.rename(tmp_path / "away")
    with pytest.raises(FileError, match="partial clone"), opened(clone.folder) as repo:
        fetch_missing(repo, repo.head, [shared])

    away.rename(origin.folder)
    with opened(clone.folder) as repo:
        fetch_missing(repo, repo.head, [shared])
    assert "?" not in clone.git("rev-list", "--objects", "--missing=print", "HEAD", f"^{shared}")
    assert old not in clone.git("cat-file", "--batch-all-objects", "--batch-check")
