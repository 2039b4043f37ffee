"""The fleet that the stories run on: a private broker, the hosts alpha and beta, two agents and a git project.

`Stage.restore` restarts anything that a story has killed, so that the next story begins with a working fleet.
"""

import contextlib
import json
import secrets
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Self

from fleettrio.core.model.topology import MSG
from fleettrio.demo import shop
from fleettrio.demo.hosts import START_TIMEOUT_S, Host
from fleettrio.demo.narrate import Narrator
from fleettrio.demo.pane import WorkerPane
from fleettrio.demo.repository import Repository
from fleettrio.demo.workers import WorkerLog
from fleettrio.ids import FleetId
from fleettrio.testing.broker_node import BrokerNode
from fleettrio.testing.definitions import definitions
from fleettrio.testing.hosts import COMMAND, clean_environment

FLEET = FleetId("demo")
VHOST = "fleet"
LEAD, WORKER, CODER = "lead@alpha", "worker@beta", "coder@beta"
PROJECT_FILE = "retry.py"
_GRANTS = "send,ask,reply,broadcast,report,stop,peek,interrupt,spawn:coder,manage:beta"
_PROFILE = """
[[profile]]
name = "coder"
command = {command}
cwd = {cwd}
harness = "script"
groups = ["crew"]
[[profile]]
name = "builder"
command = {builder}
cwd = {cwd}
runtime = "process"
"""
_BUILD = f"""part=$(sed -n 's/.*Build the //p'); cp {PROJECT_FILE} "$part.py"; git add "$part.py"
GIT_CONFIG_GLOBAL=/dev/null git -c user.name=builder -c user.email=builder@example.org commit -qm "Build the $part"
echo notes > "$part.draft"; exec "$@" reply "$FLEETTRIO_MSG_ID" built"""
"""A builder commits one file for each task, and leaves another uncommitted."""


class Stage:
    """A context manager that sets up the demo fleet and stops all its processes on exit."""

    def __init__(self, folder: Path, narrator: Narrator, *, with_beta: bool = True) -> None:
        """Prepare the fleet in `folder`. If `with_beta` is false, beta is a member but is never started."""
        self.narrator = narrator
        self.with_beta = with_beta
        self.folder = folder
        tmux_folder = folder / "tmux"
        tmux_folder.mkdir(mode=0o700)
        env = {**clean_environment(), "TMUX_TMPDIR": str(tmux_folder)}
        self.alpha = Host("alpha", folder / "alpha", env, narrator)
        self.beta = Host("beta", folder / "beta", env, narrator)
        self.hosts = (self.alpha, self.beta)
        self.logs = {address: WorkerLog(folder, address.partition("@")[0]) for address in (WORKER, CODER)}
        self.worker = self.logs[WORKER]
        self.pane = WorkerPane(self.worker, self.beta.env, narrator)
        self.passwords = {host.name: secrets.token_urlsafe(18) for host in self.hosts}
        self.broker = BrokerNode(folder / "broker")
        self._broker_running = False
        self.lead_token = ""

    def __enter__(self) -> Self:
        try:
            self._set_up()
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _set_up(self) -> None:
        say = self.narrator.say
        with ThreadPoolExecutor(max_workers=1) as pool:
            starting = pool.submit(self.start_broker)
            self.project = Repository.create(self.folder / "work-alpha", PROJECT_FILE, "TRIES = 3\n")
            self.clone = self.project.clone(self.folder / "work-beta")
            profile = _PROFILE.format(
                command=json.dumps(self.logs[CODER].command),
                builder=json.dumps(["/bin/sh", "-c", _BUILD, "sh", *COMMAND]),
                cwd=json.dumps(str(self.clone.folder)),
            )
            profile += shop.profiles(self.worker.hold_file)
            for host, extra in ((self.alpha, ""), (self.beta, profile)):
                host.write_config(f"amqp://127.0.0.1:{self.broker.port}/{VHOST}", self.passwords[host.name], extra)
            create_fleet(self.alpha, self.beta, self.folder)
            starting.result()
        # An administrator's one-time setup: the exchanges, and for each host a login limited to its own queues.
        logins = {name: (name, password) for name, password in self.passwords.items()}
        self.broker.import_definitions(definitions(VHOST, logins, reporter="alpha"))
        say(f"broker   a private RabbitMQ node on port {self.broker.port}, with a restricted login for each host")
        for host in self._running():
            host.begin()
        for host in self._running():
            host.wait_ready()
        attach = ("attach", "--name", "lead", "--role", "lead", "--json")
        attached = self.alpha.call(*attach, cwd=self.project.folder).json()
        self.lead_token = attached["token"]
        say(f"alpha    stands for your laptop, and has the agent {LEAD}")
        if self.with_beta:
            self.pane.start()
            pane = ("--pane", self.pane.target, "--harness", "script")
            self.beta.call("attach", "--name", "worker", "--role", "worker", *pane)
            self.narrator.until(
                "the roster", lambda: self.alpha.agent(WORKER) and self.beta.agent(LEAD), START_TIMEOUT_S
            )
            say(f"beta     stands for a server, and has the agent {WORKER} in a tmux pane")
            say("All agents are scripts. To prove that it read a task, the worker replies with its SHA-256.")
        else:
            say("beta     is a member of the fleet, but is offline")

    def _running(self) -> tuple[Host, ...]:
        return self.hosts if self.with_beta else (self.alpha,)

    def restore(self) -> None:
        """Release the workers, restart the broker and any stopped daemon, and wait until all are connected."""
        for log in self.logs.values():
            log.release()
        self.start_broker()
        for host in self._running():
            if not host.is_up:
                host.begin()
        for host in self._running():
            host.wait_ready()

    def expire_messages(self, gid: str) -> None:
        """Set a broker policy that expires the messages queued for the agent `gid` after 100 ms."""
        policy = {"vhost": VHOST, "name": f"short-{gid}", "pattern": f"^agent\\.{gid}\\.", "apply-to": "queues"}
        self.broker.import_definitions({"policies": [{**policy, "priority": 1, "definition": {"message-ttl": 100}}]})

    def copy_messages(self, gid: str) -> str:
        """Have the broker copy the messages for the agent `gid` to a new queue that beta may read. Return its name."""
        name = f"roster.beta.copy-{gid}"
        queue = {"vhost": VHOST, "name": name, "durable": True, "auto_delete": False, "arguments": {}}
        ends = {"source": MSG, "destination": name, "destination_type": "queue"}
        binding = {"vhost": VHOST, **ends, "routing_key": gid, "arguments": {}}
        self.broker.import_definitions({"queues": [queue], "bindings": [binding]})
        return name

    def kill_broker(self) -> None:
        """Simulate a broker crash. The port and the data are kept."""
        self.broker.kill()
        self._broker_running = False

    def start_broker(self) -> None:
        """Start the broker unless it is already running."""
        if not self._broker_running:
            with self.narrator.progress("starting the broker"):
                self.broker.start()
            self._broker_running = True

    def close(self) -> None:
        """Stop the worker, the daemons and the broker, continuing even if one of them fails to stop."""
        with contextlib.ExitStack() as stack:
            stack.callback(self.broker.close)
            for host in self.hosts:
                stack.callback(host.stop)
                stack.callback(host.end_panes)
            stack.callback(self.pane.close)


def create_fleet(alpha: Host, beta: Host, folder: Path) -> None:
    """Create the fleet on alpha, add beta's key, and import the signed fleet file on beta, as operators would."""
    alpha.call("init", "--new-fleet", FLEET)
    alpha.call("host", "add", _key_line(beta), "--yes")
    alpha.call("host", "add", _key_line(alpha), "--yes", "--grants", _GRANTS)
    file = folder / "fleet.cbor"
    file.write_bytes(alpha.call("host", "export").out)
    beta.call("host", "import", str(file), "--yes")


def _key_line(host: Host) -> str:
    """Run `fleettrio init` and return the public key line that the fleet's owner passes to `host add`."""
    return next(word for word in host.call("init").out.decode().split() if word.startswith("ft-host-1:"))
