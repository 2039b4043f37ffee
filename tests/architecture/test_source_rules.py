"""Structural rules that the linters cannot express, checked on the syntax tree."""

import ast
import importlib
import math
import re

import pytest

from tests.architecture.sources import PACKAGE, ROOT, called, imported, nodes, package

NURSERY_OWNERS = {
    "acp/adapter.py",
    "acp/approvals.py",
    "daemon/main.py",
    "daemon/fleet/session.py",
    "daemon/methods/agents/steering.py",
    "daemon/methods/teams/members.py",
    "daemon/methods/teams/places.py",
    "daemon/methods/attention/managed.py",
    "daemon/hooks/questions.py",
    "daemon/methods/runs/runners.py",
    "daemon/socket/listener.py",
    "daemon/broker/stepped_loop.py",
    "daemon/regions/service.py",
    "daemon/regions/sessions.py",
    "daemon/fleet/ssh/attempt.py",
    "daemon/fleet/ssh/keeper.py",
    "daemon/agents/first_run.py",
    "daemon/agents/steering.py",
    "ssh/far_end.py",
    "ssh/tunnel.py",
}
TOOLS = ("bench/", "demo/", "testing/")
"""Packages outside the daemon, which manage their own tasks."""
BOUNDARIES = {
    "client/blocking.py": "one thread of a worker: the thread that called `serve` raises its error",
    "client/worker.py": "one call of a worker's handler: a failure is logged and fails the task",
    "daemon/socket/connection.py": "one request: a failure is logged and returned to the caller",
    "daemon/broker/amqp.py": "aborting one connection: a failure is logged and the others still close",
    "daemon/fleet/consume.py": "one delivery: a failure is logged and the message is refused",
    "daemon/runtime/isolation.py": "the work for one agent: a failure is logged and affects only that agent",
    "runs/runner/main.py": "one step of a task: a failure is logged, and after a few tries fails only that task",
}
"""The modules that may have one catch-all handler, and the unit of work that it isolates."""


def test_nurseries_open_only_where_tasks_are_owned() -> None:
    owners = {name for name, tree in package().items() if any(called(tree, "open_nursery"))}
    assert {name for name in owners if not name.startswith(TOOLS)} <= NURSERY_OWNERS


def test_no_nursery_leaves_its_owners_file() -> None:
    others = {name for name in package() if name not in NURSERY_OWNERS and not name.startswith(TOOLS)}
    assert [name for name in others if "Nursery" in (PACKAGE / name).read_text()] == []


def test_the_model_broker_itself_has_no_tasks_and_no_clock() -> None:
    model = {
        file.name: set(imported(ast.parse(file.read_text())))
        for file in (ROOT / "tests/support/broker_model").glob("*.py")
        if file.stem != "session"
    }
    assert model
    assert {name for name, modules in model.items() if modules & {"trio", "time", "random"}} == set()


def test_only_accel_imports_the_extension() -> None:
    assert {name for name, tree in package().items() if "fleettrio._fast" in set(imported(tree))} <= {"_accel.py"}


def test_catch_all_handlers_exist_only_at_isolation_boundaries() -> None:
    broad = [
        f"{name}:{node.lineno}"
        for name, tree in package().items()
        for node in nodes(tree)
        if isinstance(node, ast.ExceptHandler)
        and (node.type is None or (isinstance(node.type, ast.Name) and node.type.id in {"Exception", "BaseException"}))
        and not any(isinstance(inside, ast.Raise) for inside in ast.walk(node))
    ]
    assert [place.partition(":")[0] for place in broad] == sorted(BOUNDARIES)


def is_bounded(call: ast.Call, constants: dict[str, object]) -> bool:
    """Whether a channel's capacity is finite. It must be a `len(…)` or be computable from module-level names."""
    (capacity,) = map(ast.unparse, [*call.args, *(keyword.value for keyword in call.keywords)])
    return capacity.startswith("len(") or math.isfinite(eval(capacity, dict(constants)))  # noqa: S307 - our own source


def test_every_memory_channel_is_bounded() -> None:
    channels = [(name, call) for name, tree in package().items() for call in called(tree, "open_memory_channel")]
    assert channels
    for name, call in channels:
        module = importlib.import_module("fleettrio." + name.removesuffix(".py").replace("/", "."))
        assert is_bounded(call, vars(module)), f"{name}:{call.lineno}"


@pytest.mark.parametrize("function", ["open_memory_channel", "trio.open_memory_channel[list[int]]"])
@pytest.mark.parametrize("capacity", ["math.inf", "float('inf')", "2 * LIMIT", "max_buffer_size=LIMIT"])
def test_an_unbounded_memory_channel_is_detected(function, capacity):
    (call,) = called(ast.parse(f"{function}({capacity})"), "open_memory_channel")
    assert not is_bounded(call, {"math": math, "LIMIT": math.inf})


def foreign_assignments(tree):
    """Yield assignments to an attribute of a collaborator: `self.other.x`, or `other.x` in a constructor."""
    for function in nodes(tree):
        if isinstance(function, ast.FunctionDef | ast.AsyncFunctionDef):
            owner = r"self\.\w+|executor|gateway|realm" + (r"|(?!self\b)\w+" if function.name == "__init__" else "")
            for node in ast.walk(function):
                is_target = isinstance(getattr(node, "ctx", None), ast.Store | ast.Del)
                if is_target and re.match(rf"({owner})\.\w+\b(?!\()", ast.unparse(node)):
                    yield ast.unparse(node)


def test_no_component_assigns_to_attributes_of_another():
    components = r"core/|daemon/(agents|bridge|fleet|main|notify|regions|runtime|turns|upkeep)\b"
    modules = {name: tree for name, tree in package().items() if re.match(components, name)}
    assert [(name, target) for name, tree in modules.items() for target in foreign_assignments(tree)] == []


@pytest.mark.parametrize("target", ["self._inbox.hook", "self._roster.entities[gid]", "inbox.hook"])
def test_a_foreign_assignment_is_detected(target):
    tree = ast.parse(f"def __init__(self, inbox): self.own, {target} = 1, 2")
    assert list(foreign_assignments(tree)) == [target]


def class_tests(tree):
    """Yield the names of the classes that `isinstance`, `issubclass`, a pattern or a comparison of `type` tests for."""
    aliases = {ast.unparse(node.targets[0]): node.value for node in tree.body if isinstance(node, ast.Assign)}
    tests = [call.args[1] for function in ("isinstance", "issubclass") for call in called(tree, function)]
    for node in nodes(tree):
        if isinstance(node, ast.MatchClass):
            tests.append(node.cls)
        elif isinstance(node, ast.Compare) and isinstance(node.left, ast.Call) and any(called(node.left, "type")):
            tests += node.comparators
    for test in tests:
        yield from re.findall(r"\w+", ast.unparse(aliases.get(ast.unparse(test), test)))


def test_only_transports_test_for_a_concrete_transport():
    concrete = {
        node.name
        for tree in package().values()
        for node in tree.body
        if isinstance(node, ast.ClassDef) and "Protocol" not in map(ast.unparse, node.bases)
        if node.name.endswith("Transport") or {"reserve", "deliver"} <= {getattr(one, "name", "") for one in node.body}
    }
    assert {"AcpTransport", "ClientTransport", "InputFile"} <= concrete
    outside = {name: tree for name, tree in package().items() if not name.startswith("transports/")}
    assert [(name, found) for name, tree in outside.items() for found in class_tests(tree) if found in concrete] == []


@pytest.mark.parametrize(
    "source", ["isinstance(x, A | m.B)", "C = A | B\nisinstance(x, C)", "type(x) is B", "match x:\n case B(): pass"]
)
def test_a_class_test_is_detected(source):
    assert "B" in class_tests(ast.parse(source))
