"""Run `fleettrio-bridge` on test hosts, as their operators would. All functions block."""

import contextlib
import shutil
import subprocess
import tempfile
from collections.abc import Iterator

from fleettrio.bridge.amq.root import Root
from fleettrio.client.connection import CallFailed
from fleettrio.config.settings import load_config
from fleettrio.schema import MessageView, Trace
from fleettrio.testing.hosts import Host, end_process
from fleettrio.testing.rendezvous import BRIDGE, RendezvousProcess
from fleettrio.testing.waiting import BOUND_S, HostTrouble, wait_until

__all__ = ("bridge_command", "carry_files", "connect", "couriers", "find_sent", "root_of")


def root_of(host: Host) -> Root:
    return Root(load_config(host.env).bridge_root)


def bridge_command(host: Host, *arguments: str) -> str:
    """Run a command and return its output. Raise `HostTrouble` if it fails."""
    result = subprocess.run(
        [*BRIDGE, *arguments], env=host.env, input="", capture_output=True, text=True, check=False, timeout=BOUND_S
    )
    if result.returncode:
        raise HostTrouble(f"{host.name}$ fleettrio-bridge {arguments[0]}: exit {result.returncode}\n{result.stderr}")
    return result.stdout


def connect(one: Host, other: Host) -> None:
    """Create bridge keys for two members of a fleet and exchange them. Their daemons then need a restart."""
    for host in (one, other):
        bridge_command(host, "init")
    for host, peer in ((one, other), (other, one)):
        bridge_command(host, "trust", "add", bridge_command(peer, "identity", "public").strip())


def carry_files(sender: Host, recipient: Host) -> None:
    """Export the sender's spool, copy the files to the recipient's drop folder and apply them."""
    with tempfile.TemporaryDirectory(dir=sender.paths.state_dir) as stick:
        bridge_command(sender, "export", recipient.name, "--out", stick)
        shutil.copytree(stick, root_of(recipient).drop, dirs_exist_ok=True)
    bridge_command(recipient, "apply-file")


@contextlib.contextmanager
def couriers(rendezvous: RendezvousProcess, *hosts: Host) -> Iterator[None]:
    """Run a courier on each host during the block, which starts when every running daemon sees its courier."""
    with contextlib.ExitStack() as stack:
        for host in hosts:
            bridge_command(host, "init", "--rendezvous", rendezvous.url, "--ca-file", str(rendezvous.ca_file))
            with open(host.paths.state_dir / "courier.log", "ab") as log:
                courier = subprocess.Popen(
                    [*BRIDGE, "run"], env=host.env, stdin=subprocess.DEVNULL, stdout=log, stderr=log
                )
            stack.callback(end_process, courier)
        wait_until("the couriers are connected", lambda: all(_is_live(host) for host in hosts if host.is_up))
        yield


def find_sent(host: Host, trace_id: str, kind: str, stage: str) -> MessageView | None:
    """Return a message in the trace that any sender on `host` has sent, if its parcel is at `stage`."""
    with host.client() as client:
        try:
            views: list[MessageView] = client.call("trace", Trace(trace_id, local=True)).messages
        except CallFailed:  # nothing of the trace has arrived yet
            return None
    return next((view for view in views if (view.kind, view.bridge) == (kind, stage)), None)


def _is_live(host: Host) -> bool:
    return any(view.bridge and view.bridge.live for view in host.status().fleet.hosts)
