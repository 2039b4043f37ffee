"""Repositories with real git filters, and what the recipient of their git work can read."""

import os
import tempfile
from pathlib import Path
from typing import NamedTuple

from fleettrio.attachments.handover import Instructions, build_handover, handover_instructions
from tests.support.repositories import Repo

SECRET = "PASSWORD=hunter2\n"
PRIVATE_KEY = "-----BEGIN OPENSSH PRIVATE KEY-----\n" + "b3BlbnNzaC1rZXktdjEA" * 3 + "\n"


def encrypted_repository(folder, **files):
    """Return an unlocked git-crypt repository that encrypts `*.env` and `*.enc`."""
    repo = Repo.new(folder)
    repo.git("crypt", "init")
    attributes = "".join(f"*.{suffix} filter=git-crypt diff=git-crypt\n" for suffix in ("env", "enc"))
    repo.commit(-60, "lead", _gitattributes=attributes, **files)
    return repo


def age(repo):
    """Make the files older than the index. Only then does git trust that they match their blobs."""
    for name in repo.git("ls-files").splitlines():
        if (repo.folder / name).exists():
            os.utime(repo.folder / name, (1e9, 1e9))
    repo.git("status")


class Received(NamedTuple):
    repo: Repo
    """A clone without filters, in which the diff has been applied."""
    instructions: Instructions
    readable: bytes
    """The attachments, with the objects of the bundle unpacked."""

    @property
    def changed(self):
        return self.repo.git("diff", "--cached", "--name-only", "--no-renames").splitlines()


def hand_over(sender, base, **options):
    """Hand over the work since the commit `base`, and check that the diff and the bundle give the same tree."""
    into = Path(tempfile.mkdtemp(dir=sender.folder.parent))
    paths = build_handover(sender.folder, into, base=base, **options).paths
    repo = Repo.new(into / "recipient")
    repo.git("fetch", "-q", sender.cwd, base)
    repo.git("checkout", "-q", base)
    repo.git("fetch", "-q", str(paths[0]), "work")
    repo.git("apply", "--index", "--allow-empty", str(paths[1]))
    assert repo.git("write-tree") == repo.git("rev-parse", "FETCH_HEAD^{tree}")
    history = into / "history"
    repo.git("log", "-p", "--text", f"--output={history}", f"{base}..FETCH_HEAD")
    return Received(repo, handover_instructions(paths, "a665f711"), b"".join(map(Path.read_bytes, (*paths, history))))
