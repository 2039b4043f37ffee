"""Follow the backup guide as printed, as an unprivileged user on two simulated machines."""

import copy
import json
import re

from fleettrio.testing.waiting import wait_until
from tests.architecture.sources import ROOT
from tests.e2e.network import two_machines
from tests.e2e.tutorial import INVITATION, parse_blocks, run_page

PAGE = (ROOT / "docs/how-to/backup.md").read_text("utf-8")
ECHO = """sh -c 'fleettrio reply $FLEETTRIO_MSG_ID "got $(cat | grep -o "from-[a-z]*")"'"""


def with_home(machine, home, start):
    """Return `machine` with another fleettrio home. All work in `start`, which stands for copying files."""
    other = copy.copy(machine)
    other.env = machine.env | {"FLEETTRIO_HOME": str(machine.home / home), "START": start}
    return other


def run(machine, script):
    with machine.new_terminal() as terminal:
        return terminal.run(script)


def join(owner, member, name):
    (line,) = re.findall(INVITATION, run(owner, f"fleettrio invite {name}"))
    run(member, f"fleettrio join {line}")


def status(machine):
    return json.loads(run(machine, "fleettrio status --json"))


def problems(machine):
    checks = json.loads(run(machine, "fleettrio doctor --json || true"))["checks"]
    return {(check["name"], check["reason"]) for check in checks if not check["ok"] and check["name"] != "extension"}


def test_owner_is_rebuilt_elsewhere_from_a_backup_that_predates_a_removal_and_a_join():
    backing_up, rest = PAGE.split("## Rebuild a lost machine")
    rebuilding, separator, inviting = rest.partition("<!-- run: prompts, paste")
    assert all(map(parse_blocks, (backing_up, rebuilding, separator + inviting)))
    with two_machines() as machines:
        desk = machines["desk"]  # with the default folders
        hosts = {name: with_home(machines["laptop"], name, "../desk") for name in ("box", "stolen", "phone")}
        hosts |= {"desk": desk, "new": with_home(desk, "another home", "")}
        box, stolen, phone, _, new = hosts.values()
        run(desk, "fleettrio up --with-broker --advertise desk.example")
        join(desk, box, "box")
        join(desk, stolen, "stolen")
        run(desk, f"cat > echo <<'END'\n{ECHO}\nEND\nfleettrio attach --name echo --command \"$(cat echo)\"")

        run_page(backing_up, hosts)
        assert (desk.home / "desk.db").stat().st_mode & 0o777 == 0o600

        run(desk, "fleettrio up --wait-ready")
        run(stolen, "fleettrio down")  # it learns nothing, and keeps trying its login
        run(desk, "fleettrio host remove stolen --yes")
        join(desk, phone, "phone")
        wait_until("box has the changes", lambda: "phone" in run(box, "fleettrio host list"))
        run(desk, 'fleettrio down; rm -r "$(fleettrio config path state)" ~/.config/fleettrio')
        run(stolen, "fleettrio up")

        run_page(rebuilding, hosts)
        wait_until("doctor names the later host", lambda: problems(new) == {("login phone", "login-missing")})
        run_page(separator + inviting, hosts)

        for name in ("box", "phone"):
            with hosts[name].new_terminal() as terminal:
                terminal.run_until("fleettrio ping desk", "desk")
                terminal.run_until("fleettrio list", "echo")
                assert terminal.run(f"fleettrio send echo@desk from-{name} --wait").endswith(f"got from-{name}\n")
        run(phone, "fleettrio send human@box 'between members'")
        wait_until("it arrives", lambda: "between members" in run(box, "fleettrio inbox"))
        wait_until("the removed host is refused", lambda: status(stolen)["broker"] == "refused-login")
        for host in (new, box, phone):
            wait_until("doctor finds nothing", lambda host=host: not problems(host))
