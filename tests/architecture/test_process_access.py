"""Only `fleettrio._util.processes` depends on how the operating system describes processes."""

import ast
import re

import pytest

from tests.architecture.sources import nodes, package

ALLOWED = {
    "_util/processes.py": "the one implementation",
    "boundary/rules.py": "lets commands write there, and exists only on Linux",
    "boundary/own_tmp.py": "namespaces, which only a Linux host's boundary uses",
    "bench/benchmarks/many_agents.py": "peak memory, which psutil does not report",
}
NOT_ABOUT_PROCESSES = {"/proc/cpuinfo", "/proc/self/cwd", "/proc/self/fd", "/proc/self/mounts"}


def unportable(tree):
    """Yield the paths in /proc, `ps` commands and Linux-only names that the code uses, outside docstrings and keys."""
    inert = {node.value for node in nodes(tree) if isinstance(node, ast.Expr)}
    inert |= {key for node in nodes(tree) if isinstance(node, ast.Dict) for key in node.keys}
    for node in nodes(tree):
        if isinstance(node, ast.Attribute) and node.attr in ("waitid", "SIGRTMIN", "SIGRTMAX"):
            yield node.attr
        elif isinstance(node, ast.Constant) and node not in inert and node.value not in NOT_ABOUT_PROCESSES:
            text = node.value.decode("latin-1") if isinstance(node.value, bytes) else str(node.value)
            if re.match(r"/proc(/|$)|(\S*/)?(ps|pgrep)( |$)", text):
                yield text


def test_no_other_module_reads_proc_or_runs_ps():
    assert {name for name, tree in package().items() if any(unportable(tree))} <= set(ALLOWED)


@pytest.mark.parametrize(
    "code", ["open(f'/proc/{pid}/stat')", "Path('/proc') / pid", "run(['ps', '-A'])", "run('/bin/ps ax')", "os.waitid"]
)
def test_unportable_code_is_detected(code):
    assert any(unportable(ast.parse(code)))
