"""`connect` upgrades a host of the latest release in the middle of a run."""

from fleettrio import __version__
from fleettrio.errors import FAILED
from fleettrio.testing.waiting import wait_until
from tests.compat.releases import LATEST, installed, version_of
from tests.support.mirror import mirror_variables
from tests.support.runs import CHECK, profile
from tests.support.ssh.network import add_machine, allow_login, network

PROJECT = """git init -qb main shop; cd shop; git config user.name Ada; git config user.email ada@example.org
echo first > base.txt; git add .; git commit -qm base"""


def in_project(machine, *words):
    return machine.sh(f"cd shop; {machine.command(*words)}", check=False)


def test_run_finishes_after_connect_has_upgraded_its_host():
    with network("laptop", "box") as net:
        laptop = add_machine(net, "laptop", env=mirror_variables())
        box = add_machine(net, "box", installed=False)
        laptop.use_packages(installed(LATEST))
        box.write(".config/fleettrio/fleettrio.toml", profile("scripted"))
        allow_login(laptop, box)
        laptop.ok("connect", "box")
        assert box.json("status")["version"] == version_of(installed(LATEST))

        held = f"touch {box.home}/began; until test -e {box.home}/go; do sleep 0.2; done"
        laptop.write("plan.md", f"- DO: touch a\n- DO: {held}; cp a b\n- DO: cp b c\n")
        laptop.sh(PROJECT)
        options = ("--on", "box", "--with", "scripted", "--in-order", "--check", CHECK)
        started = in_project(laptop, "run", "../plan.md", *options)
        assert started.code == 0, started.err
        wait_until("the second step is under way", (box.home / "began").exists, 300)

        laptop.use_packages("")
        laptop.ok("restart")
        laptop.wait_ping("box")
        refused = in_project(laptop, "review", "--wait")
        assert (refused.code, "`fleettrio connect box`" in refused.err) == (FAILED, True), refused.err

        laptop.ok("connect", "box")
        assert box.json("status")["version"] == __version__
        box.sh("touch go")
        reviewed = in_project(laptop, "review", "--wait", "--json")
        assert (reviewed.code, [task["state"] for task in reviewed.json()["tasks"]]) == (0, ["passed"] * 3)
        assert laptop.sh("git -C shop diff --name-only main run/plan/all").text.split() == ["a", "b", "c"]
