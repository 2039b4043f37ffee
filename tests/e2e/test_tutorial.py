"""Run the commands in docs/tutorial.md in order and compare their output with the samples on the page."""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from fleettrio.client.connection import Client, ConnectionLost, DaemonMissing
from fleettrio.config.paths import resolve_paths
from fleettrio.testing.agents.room import SOURCE
from fleettrio.testing.broker_node import BrokerNode
from fleettrio.testing.broker_process import BrokerNodeError
from fleettrio.testing.hosts import Host, clean_environment
from tests.e2e.tutorial import Block, Machine, install_fake_claude, output_matches, parse_blocks

PAGE = Path(__file__).resolve().parents[2] / "docs" / "tutorial.md"
MACHINES = ("desk", "box")


@pytest.fixture
def machines(broker: BrokerNode) -> Iterator[dict[str, Machine]]:
    """Provide two machines with no daemon running. Loopback replaces the SSH tunnel to the broker."""
    folder = Path(tempfile.mkdtemp(prefix="ft-"))
    env = {**clean_environment(), "TMUX_TMPDIR": str(folder), "BROKER": f"127.0.0.1:{broker.port}"}
    found = {name: Machine(name, folder, env) for name in MACHINES}
    variables = " ".join(f"{key}='{value}'" for key, value in broker.environment.items() if key != "PATH")
    found["desk"].install(
        "rabbitmqctl", f'exec env {variables} {broker.program("rabbitmqctl")} --node {broker.name} "$@"'
    )
    install_fake_claude(found["box"], SOURCE, Path(__file__).with_name("reviewer.py"))
    try:
        with found["desk"], found["box"]:
            yield found
    finally:
        for machine in found.values():
            _clean_up(machine)
        with contextlib.suppress(BrokerNodeError):  # the test failed before creating them
            for user in MACHINES:
                broker.rabbitmqctl("delete_user", user)
            broker.delete_vhost("fleet")
        shutil.rmtree(folder, ignore_errors=True)


def _clean_up(machine: Machine) -> None:
    """Kill any daemon and agents still running on the machine."""
    paths = resolve_paths(machine.env)
    try:
        with Client.connect(paths.socket, "") as client:
            os.kill(client.welcome.pid, signal.SIGKILL)
    except (DaemonMissing, ConnectionLost, ProcessLookupError):
        pass
    Host(machine.name, paths.config_dir, machine.env).end_panes()


def test_tutorial_commands_print_the_documented_output(machines: dict[str, Machine]) -> None:
    page = parse_blocks(PAGE.read_text("utf-8"))
    assert {block.machine for block in page} == set(MACHINES)
    for block in page:
        printed = _run_block(machines[block.machine], block)
        if block.prints:
            assert output_matches(block.prints, printed), (
                f"{block.script}\nprinted:\n{printed}\nexpected:\n{block.prints}"
            )


def _run_block(machine: Machine, block: Block) -> str:
    if block.until:
        return machine.run_until(block.script, block.until, block.answer)
    return machine.run(block.script, block.answer)


def test_only_installation_and_network_setup_blocks_are_skipped() -> None:
    text = PAGE.read_text("utf-8")
    scripts = [part.partition("\n")[2] for part in text.split("```sh")[1:] if part]
    run = {block.script for block in parse_blocks(text)}
    skipped = [script.partition("```")[0] for script in scripts if script.partition("```")[0] not in run]
    assert [script.split()[0] for script in skipped] == ["python3", "ssh", "export"]
