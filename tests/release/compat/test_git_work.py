"""A host of release 0.3 shows the omissions of git work as a file, and can still use the work."""

import subprocess
from pathlib import Path

from fleettrio.testing.fleet import Fleet
from tests.support.e2e.calls import attach, take
from tests.support.git_work import SECRET, age, encrypted_repository


def test_released_recipient_gets_the_list_of_omissions(broker, release_0_3, tmp_path):
    ours = encrypted_repository(tmp_path / "ours")
    ours.git("clone", "-q", ".", "../theirs")
    ours.commit(1, "lead", prod_env=SECRET)
    age(ours)
    fleet = Fleet(broker, "new", "old")
    new, old = fleet.hosts.values()
    old.env["PYTHONPATH"] = str(release_0_3)
    with fleet:
        worker = attach(old, "worker", seen_from=new)
        new.ok("send", "worker@old", "review", "--attach-git", "--base", "HEAD^", cwd=ours.folder)
        (message,) = take(old, worker)
        assert "work-omissions.txt" in old.ok("show", message.msg_id, "--framed", token=worker).text
        saved = old.ok("files", message.msg_id, "--to", str(tmp_path / "saved"), "--json", token=worker).json()
    assert "prod.env" in Path(saved["files"][2]["path"]).read_text()
    for command in ("fetch", "apply"):
        subprocess.run(["sh", "-c", saved["git"][command]], cwd=tmp_path / "theirs", check=True)
    assert (tmp_path / "theirs/prod.env").read_bytes().startswith(b"\0GITCRYPT")
