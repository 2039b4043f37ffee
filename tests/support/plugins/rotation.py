"""pytest plugin that selects a part of `tests/e2e`, because CI has no time for all of it. Other folders run whole.

It keeps the tests that docs/guarantees.md cites, those of `ALWAYS`, and every fourth other module of each folder. The
commit decides which.
"""

import re
import subprocess

PARTS = 4
ALWAYS = (
    # The manual's commands
    "manual/",
    "client/test_examples.py",
    "fleet/test_without_rabbitmq.py::test_demo",
    "test_containers.py",
    "test_operations.py",
    "test_tutorial.py",
    "test_two_machines.py",
    # Fail points
    "agents/test_spawn.py::test_crash_at_any_spawn_step",
    "client/test_restarts.py",
    "client/test_two_hosts.py::test_sender_crash",
    "messages/test_batches.py::test_batch_outlives_the_daemon",
    "messages/test_bridge.py::test_killed_daemon",
    "messages/test_dead_letters.py::test_reporter_crash",
    # One path through each feature
    "acp/test_turns.py::test_a_task_sent_during_start_up",
    "admin/test_metrics.py::test_command_needs_no_endpoint",
    "agents/test_panes.py::test_herdr_delivery_waits",
    "dashboard/test_access.py::test_foreign_request",
    "dashboard/test_page.py::test_hostile_bodies",
    "encryption/test_guards.py",
    "fleet/test_fleet_commands.py",
    "hooks/test_hooks.py",
    "messages/test_erase.py",
    "messages/test_quick_commands.py",
    "messages/test_refusals.py",
    "runs/",
    "ssh/test_logins.py",
    "teams/test_work.py::test_a_crew_starts",
)
"""Prefixes of test ids below `tests/e2e`."""


def required(root):
    cited = re.findall(r"`(tests/e2e/[^`]+)`", (root / "docs/guarantees.md").read_text(encoding="utf-8"))
    return *cited, *(f"tests/e2e/{prefix}" for prefix in ALWAYS)


def omitted_modules(root, turn):
    """Return the modules that wait for another turn. A folder of fewer than `PARTS` modules still runs one."""
    omitted = set()
    for number, folder in enumerate(sorted({file.parent for file in root.glob("tests/e2e/**/test_*.py")})):
        modules = sorted(folder.glob("test_*.py"))
        del modules[(turn + number) % min(PARTS, len(modules)) :: PARTS]
        omitted.update(modules)
    return omitted


def pytest_collection_modifyitems(config, items):
    commit = subprocess.check_output(["git", "rev-parse", "HEAD"], cwd=config.rootpath)
    omitted = omitted_modules(config.rootpath, int(commit, 16))
    prefixes = required(config.rootpath)
    deselected = {item for item in items if item.path in omitted and not item.nodeid.startswith(prefixes)}
    config.hook.pytest_deselected(items=[*deselected])
    items[:] = [item for item in items if item not in deselected]
