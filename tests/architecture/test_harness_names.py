"""Outside `integrations`, code asks a harness's record what it can do, and never tests its name."""

import ast

import pytest

from fleettrio.integrations.harnesses import HARNESSES
from fleettrio.integrations.harnesses.headless import HEADLESS_CLIENTS
from tests.architecture.sources import nodes, package

EXEMPT = ("integrations/", "testing/", "bench/", "demo/")
PROGRAM_USERS = {"transports/codex_queue.py": {"codex"}}
"""Transports that speak one program's protocol, and use its name as an executable."""
PROGRAM_USERS |= {f"acp/headless/{client}.py": {client} for client in HEADLESS_CLIENTS}  # and the adapter's drivers


def names_in(tree):
    """Return the harness names that are whole literals. Every comparison, pattern or table needs one."""
    values = (node.value for node in nodes(tree) if isinstance(node, ast.Constant))
    return HARNESSES.keys() & {value.decode("latin-1") if isinstance(value, bytes) else value for value in values}


def packages_in(tree):
    """Return the harnesses whose packages are imported, which would bypass the registry."""
    paths = [
        f"{getattr(node, 'module', '')}.{alias.name}."
        for node in nodes(tree)
        if isinstance(node, ast.Import | ast.ImportFrom)
        for alias in node.names
    ]
    return {harness for harness in HARNESSES if any(f".harnesses.{harness}." in path for path in paths)}


def harnesses_in(tree):
    return names_in(tree) | packages_in(tree)


def test_no_code_names_a_harness():
    found = {name: harnesses_in(tree) for name, tree in package().items() if not name.startswith(EXEMPT)}
    assert {name: harnesses for name, harnesses in found.items() if harnesses} == PROGRAM_USERS


@pytest.mark.parametrize("name", PROGRAM_USERS)
def test_transports_that_name_a_program_do_not_branch_on_it(name):
    branches = ast.Compare | ast.MatchValue | ast.Dict | ast.Set
    assert not any(names_in(node) for node in nodes(package()[name]) if isinstance(node, branches))


@pytest.mark.parametrize(
    "source",
    [
        "if entity.harness == 'codex': pass",
        "is_known = harness in ('script', 'codex')",
        "match harness:\n case 'codex': pass",
        "budget = {'codex': 9_000}.get(harness)",
        "SPECIAL = 'codex'",
        "argv[0].endswith(b'codex')",
        "from fleettrio.integrations.harnesses import codex",
        "from fleettrio.integrations.harnesses.codex.dialect import Codex",
    ],
)
def test_a_branch_on_a_name_is_detected(source):
    assert harnesses_in(ast.parse(source)) == {"codex"}


def test_text_that_mentions_a_harness_is_allowed():
    assert not harnesses_in(ast.parse("hint = 'run `fleettrio codex`'; transport = 'codex-queue'"))
