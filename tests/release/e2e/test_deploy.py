"""Follow "Deploy the bus" as printed, as an unprivileged user on three simulated machines, and answer no prompt.

The installation, ssh, systemd, the broker and Prometheus are real. LavinMQ is tried too if it is on the PATH. The
broker runs as a unit of the user's own manager, so `sudo` needs no privileges.
"""

import contextlib
import json
import re
import shutil
import sys
from pathlib import Path

import pytest

from fleettrio.deploy.broker.installation import find_installation
from fleettrio.testing.waiting import wait_until
from tests.architecture.sources import ROOT
from tests.e2e.network import UID, network
from tests.e2e.tutorial import parse_blocks, run_page
from tests.support.machine_systemd import machine_systemd
from tests.support.metrics import ALERTS, Exposition, alert_names
from tests.support.mirror import mirror_variables
from tests.support.ssh.network import add_clone, add_machine, allow_login
from tests.support.user_systemd import unit_of

pytestmark = pytest.mark.needs_root

PAGE = (ROOT / "docs/how-to/deploy.md").read_text("utf-8")
SET_UP, _, FIRST_TASK = PAGE.partition("## Send a first task")
HOSTS = ("hub", "box1", "box2")
HAS_LAVINMQ = bool(shutil.which("lavinmq") and shutil.which("lavinmqctl"))
BROKERS = ("rabbitmq", "lavinmq") if HAS_LAVINMQ else ("rabbitmq",)
PATH = f"{Path(sys._base_executable).parent}:/usr/bin:/bin"
SUDO = """
if [ "$1" = systemctl ]; then shift; set -- systemctl --user "$@"; fi
set -a; . ~/broker.env; exec "$@"
"""
UNIT = """[Service]
Type=notify
NotifyAccess=all
TimeoutStartSec=600
EnvironmentFile=%h/broker.env
ExecStart={command}
[Install]
WantedBy=default.target
"""


def install_broker(hub, broker):
    """Provide what the broker's package would: its account, its folder in a private /etc, its programs and its unit."""
    if broker == "rabbitmq":
        programs, erlang = find_installation("", "")
        unit, command = "rabbitmq-server", f"{programs}/rabbitmq-server"
        variables = {
            "PATH": f"{programs}:{erlang}:{PATH}",
            "RABBITMQ_CONFIG_FILE": "/etc/rabbitmq/rabbitmq.conf",
            "RABBITMQ_MNESIA_BASE": hub.home / "data",
            "RABBITMQ_LOG_BASE": hub.home / "log",
        }
    else:
        unit, command = "lavinmq", f"{shutil.which('lavinmq')} -c /etc/lavinmq/lavinmq.ini"
        variables = {
            "PATH": f"{Path(shutil.which('lavinmqctl')).parent}:{PATH}",
            "LAVINMQ_DATADIR": hub.home / "data",
            "LAVINMQ_CONTROL_UNIX_PATH": hub.home / "control.sock",
            "LAVINMQCTL_CONTROL_UNIX_PATH": hub.home / "control.sock",
        }
    etc = hub.home.with_name("hub.etc")
    hub.as_root(
        f"cp -a /etc {etc}; rm -rf {etc}/{broker}; install -d -o {UID} {etc}/{broker};"
        f"echo {broker}:x:{UID}:{UID}::/:/bin/false >> {etc}/passwd; mount --bind {etc} /etc"
    )
    hub.write("broker.env", "".join(f"{name}={value}\n" for name, value in variables.items()))
    hub.write(f".config/systemd/user/{unit}.service", UNIT.format(command=command))
    hub.install("sudo", SUDO)


@pytest.fixture(scope="module", params=BROKERS)
def deployed(request):
    """The machines and their service managers, by name, after the steps before the first task."""
    other_broker = "RabbitMQ" if request.param == "lavinmq" else "LavinMQ"
    steps = re.sub(rf"### {other_broker}\n.*?(?=\n##)", "", SET_UP, flags=re.DOTALL)
    with network(*HOSTS) as net, contextlib.ExitStack() as stack:
        env = mirror_variables(conda=False) | {"PATH": PATH, "PIP_COMPILE": "0", "CFLAGS": "-O0"}  # these save time
        sshd = f"SetEnv PATH={PATH} PIP_COMPILE=0"
        machines = {name: add_machine(net, name, installed=False, sshd=sshd, env=env) for name in HOSTS}
        hub = machines["hub"]
        install_broker(hub, request.param)
        managers = {name: stack.enter_context(machine_systemd(machines[name])) for name in HOSTS}
        for name in ("box1", "box2"):
            allow_login(hub, machines[name])
        add_clone(hub)
        hub.write("clone/examples/prometheus/alerts.yml", ALERTS.read_text())
        with hub.new_terminal(START="clone") as terminal:
            for block in parse_blocks(steps):
                print(f"hub$ {block.script}{terminal.run(block.script)}")
        yield machines, managers


def prometheus(hub, path):
    """Return the data of a request to Prometheus, or None while it starts."""
    url = f"http://127.0.0.1:9090/api/v1/{path}"
    fetch = f"from urllib.request import urlopen; print(urlopen('{url}').read().decode())"
    done = hub.sh("python3", fetch.encode(), check=False)
    return json.loads(done.text)["data"] if done.code == 0 else None


def test_the_first_task_is_answered_before_and_after_every_machine_reboots(deployed):
    machines, managers = deployed
    hub = machines["hub"]
    run_page(FIRST_TASK, machines)

    for manager in managers.values():
        manager.reboot()

    for name in ("box1", "box2"):
        hub.wait_ping(name)
    assert hub.ok("send", "worker@box1", "And now?", "--wait").text.endswith("box1\n")
    for machine in machines.values():
        (daemon,) = machine.processes("fleettrio up --foreground")
        assert unit_of(daemon.pid).startswith("fleettrio-daemon-")  # no login session, so no logout, holds it


def test_two_hosts_watch_the_dead_letters(deployed):
    machines, _ = deployed

    def counts_them(name):
        return "fleettrio_dead_letters_stored" in Exposition(machines[name].ok("metrics").text).labels()

    wait_until("hub and box1 count the dead letters", lambda: [*map(counts_them, HOSTS)] == [True, True, False])
    assert [machines[name].cli("dlq", "list").code for name in HOSTS] == [0, 0, 3]


def test_the_broker_accepts_only_tls(deployed):
    listeners = deployed[0]["hub"].sh("ss -Hltn").text
    assert (":5671 " in listeners, ":5672 " in listeners) == (True, False)


def test_prometheus_scrapes_every_host_and_has_the_rules(deployed):
    hub = deployed[0]["hub"]
    configuration = re.search(r"```yaml\n(.*?)```", PAGE, re.DOTALL)[1]
    hub.write("deploy/prometheus.yml", f"global: {{scrape_interval: 1s}}\n{configuration}")
    hub.sh("cd deploy; systemd-run --user --same-dir prometheus --config.file=prometheus.yml --storage.tsdb.path=data")

    def health():
        found = prometheus(hub, "targets")
        return found and [target["health"] for target in found["activeTargets"]]

    wait_until("three targets are up", lambda: health() == ["up"] * 3)
    assert [rule["name"] for rule in prometheus(hub, "rules")["groups"][0]["rules"]] == alert_names()


def test_the_script_fails_without_lingering_and_can_be_run_again(deployed):
    machines, managers = deployed
    hub, manager = machines["hub"], managers["box2"]
    manager.lingering.unlink()
    manager.refuses_lingering.touch()

    failed = hub.sh("ssh box2 sh -e < deploy/start.sh", check=False)

    said = " ".join(failed.text.split())
    assert (failed.code, "lingering is off" in said, f"sudo loginctl enable-linger {UID}" in said) == (3, True, True)
    manager.lingering.touch()
    hub.sh("ssh box2 sh -e < deploy/start.sh")
