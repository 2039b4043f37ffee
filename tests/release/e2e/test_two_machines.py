"""Connect two machines with `up --with-broker`, `invite` and `join`, and check what the network can reach."""

import json
import re
import shlex
import shutil
import sys

import pytest

from tests.e2e.network import UID, two_machines
from tests.e2e.tutorial import INVITATION
from tests.support.e2e.acp import PROGRAM

TLS_PORT = 5671
REVIEWER = """sh -c 'grep -q "please review" && fleettrio reply $FLEETTRIO_MSG_ID "approved on $(hostname)"'"""


@pytest.fixture(scope="module")
def machines():
    with two_machines() as found:
        desk, laptop = found.values()
        desk.run("fleettrio up --with-broker --advertise desk.example")
        desk.run(f"fleettrio attach --name reviewer --command {shlex.quote(REVIEWER)}")
        (line,) = re.findall(INVITATION, desk.run("fleettrio invite laptop"))
        laptop.run(f"fleettrio join {line}")
        yield desk, laptop


def test_four_commands_deliver_a_review_over_tls_and_expose_nothing_else(machines):
    desk, laptop = machines
    assert [machine.run("id -u; hostname").split() for machine in machines] == [
        [str(UID), "desk"],
        [str(UID), "laptop"],
    ]

    printed = laptop.run("fleettrio send reviewer@desk 'please review' --wait")

    assert printed.splitlines()[-1] == "approved on desk"
    # The only open port speaks TLS, so the messages cannot have travelled without it.
    assert laptop.probe("ports", "desk.example").json() == [TLS_PORT]
    assert desk.probe("ports", "laptop.example").json() == []
    # RabbitMQ refuses a remote guest by default, so only the local attempt shows that the login does not exist.
    for machine, host in ((laptop, "desk.example"), (desk, "localhost")):
        assert machine.probe("guest", host, str(TLS_PORT)).text.split() == ["Connection.Close", "403"]


def test_an_acp_agent_returns_a_long_answer_and_git_work_without_plaintext_secrets(machines):
    desk, laptop = machines
    report = "".join(f"  finding {number}: é\r\n" for number in range(5_000)).encode()
    (laptop.home / "report").write_bytes(report)
    shutil.copy(PROGRAM[-1], laptop.home / "agent.py")
    git = "git -c user.name=agent -c user.email=agent@example.org"
    laptop.run(
        "git init -q -b main ~/project && cd ~/project && git crypt init"
        " && echo '*.env filter=git-crypt diff=git-crypt' > .gitattributes && echo PASSWORD=first > prod.env"
        f" && git add . && {git} commit -qm start && git bundle create -q ~/start.bundle main"
    )
    shutil.copy(laptop.home / "start.bundle", desk.home)
    desk.run("git clone -q -b main ~/start.bundle ~/project")
    # Git trusts files that are older than its index, and would read them in place of their encrypted blobs.
    laptop.run(
        "cd ~/project && echo PASSWORD=second > prod.env && echo fixed > fix.txt && touch -d yesterday prod.env"
        f" && git add . && {git} commit -qm fix && echo PASSWORD=third > staging.env && echo PASSWORD=fourth > .netrc"
    )
    laptop.run(f"cd ~/project && fleettrio acp --name worker -- {shlex.quote(sys.executable)} ~/agent.py ~")

    for verb in ("quote", "return"):  # as the turn's last text, then through the reply tool with the git work
        desk.run(f"cd ~/project && fleettrio send worker@laptop '{verb} report' --wait > ~/answer 2> ~/notes")
        assert (desk.home / "answer").read_bytes() == report
    short = re.search(r"fleettrio files (\w+)", (desk.home / "notes").read_text())[1]
    saved = json.loads(desk.run(f"fleettrio files {short} --to ~/saved --json 2> /dev/null"))["git"]
    history = desk.run(f"cd ~/project && {saved['fetch']} && {saved['apply']} && git log -p --text --all | cat -v")

    assert (desk.home / "project/fix.txt").read_text() == "fixed\n"
    assert (desk.home / "project/prod.env").read_bytes().startswith(b"\0GITCRYPT")
    assert sorted(path for paths in saved["omitted"].values() for path in paths) == [
        ".netrc",
        "prod.env",
        "staging.env",
    ]
    assert ("GITCRYPT" in history, "PASSWORD" in history) == (True, False)
    files = [path for path in desk.home.rglob("*") if path.is_file()]
    assert [path for path in files if re.search(rb"PASSWORD=(first|second|third|fourth)", path.read_bytes())] == []
