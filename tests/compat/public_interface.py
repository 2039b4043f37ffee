"""Print the stable interface of the source tree that provides `fleettrio`, one item per line.

Parts that the tree lacks are left out, so a removed part shows as the absence of all its items.
"""

import hashlib
import importlib
import inspect
import json
import pkgutil
import re
import sys
import tomllib
from pathlib import Path
from unittest import mock

import click
import msgspec

import fleettrio

PACKAGE = Path(fleettrio.__file__).parent
TREE = PACKAGE.parents[1]
STABLE = (
    "fleettrio",
    "fleettrio.client.connection",
    "fleettrio.config",
    "fleettrio.errors",
    "fleettrio.identity",
    "fleettrio.ids",
    "fleettrio.panes.terminal",
    "fleettrio.schema.*",
    "fleettrio.testing.*",
    "fleettrio.transports.base",
    "fleettrio.transports.harness",
    "fleettrio.transports.terminal",
    "fleettrio.wire.*",
)
"""`.*` includes the submodules."""
INTERNAL = "fleettrio.testing.broker_model"
SPECIAL = ("__init__", "__enter__", "__aenter__", "__await__", "__iter__", "__aiter__", "__getitem__")


def find(name):
    """Return a `module` or `module:attribute`, or None if the module does not exist."""
    path = TREE / "src" / name.partition(":")[0].replace(".", "/")
    return pkgutil.resolve_name(name) if path.with_suffix(".py").exists() or (path / "__init__.py").exists() else None


def modules(pattern):
    """Import and return the modules that match."""
    name = pattern.removesuffix(".*")
    if (module := find(name)) is None:
        return []
    if name == pattern:
        return [(name, module)]
    for child in pkgutil.walk_packages(getattr(module, "__path__", []), f"{name}."):
        importlib.import_module(child.name)
    return [(key, module) for key, module in sys.modules.items() if f"{key}.".startswith(f"{name}.")]


def python_names(path, value):
    yield path
    if not str(getattr(value, "__module__", "")).startswith("fleettrio"):
        return
    if inspect.isfunction(value):
        yield from (f"{path}({name})" for name in inspect.signature(value).parameters)
    elif inspect.isclass(value):
        for name, member in inspect.getmembers(value):
            if not name.startswith("_") or name in SPECIAL:
                yield from python_names(f"{path}.{name}", member)


def options(path, command):
    yield path
    for parameter in command.params:
        for flag in (*parameter.opts, *parameter.secondary_opts) if isinstance(parameter, click.Option) else ():
            yield f"{path} {flag}"
            yield from (f"{path} {flag}={choice}" for choice in getattr(parameter.type, "choices", ()))
    context = click.Context(command)
    for name in command.list_commands(context) if isinstance(command, click.Group) else ():
        yield from options(f"{path} {name}", command.get_command(context, name))


def keys(path, info):
    """Yield the path of every serialised field below a `msgspec.inspect` type."""
    yield path
    for field in getattr(info, "fields", ()):
        yield from keys(f"{path}.{field.encode_name}", field.type)
    nested = [getattr(info, name, None) for name in ("type", "item_type", "value_type")]
    for child in filter(None, [*nested, *getattr(info, "types", ())]):
        yield from keys(path, child)


def fields(path, struct):
    return keys(path, msgspec.inspect.type_info(struct))


def imports():
    for pattern in STABLE:
        for name, module in modules(pattern):
            for attribute in () if name.startswith(INTERNAL) else getattr(module, "__all__", ()):
                yield from python_names(f"python {name}:{attribute}", getattr(module, attribute))


def programs():
    for name, target in tomllib.loads((TREE / "pyproject.toml").read_text())["project"]["scripts"].items():
        if find(target):
            yield f"script {name} = {target}"  # an installed script names its target, and may outlive an upgrade
    for file in PACKAGE.rglob("*.py"):
        if b'\nif __name__ == "__main__":' in file.read_bytes():
            name = ".".join(file.relative_to(PACKAGE.parent).with_suffix("").parts)
            yield f"module {name.removesuffix('.__main__')}"
    errors = find("fleettrio.errors")
    yield from (f"exit {name} = {code}" for name in errors.__all__ if type(code := getattr(errors, name)) is int)


def commands():
    mains = {
        "fleettrio": find("fleettrio.cli.main"),
        "fleettrio-bridge": find("fleettrio.cli.bridge.main"),
    }
    for program, main in mains.items():
        if main is None:
            continue
        yield from options(f"command {program}", main.cli)
        for name, module in modules(f"{main.__package__}.*"):
            is_other_program = program == "fleettrio" and name.startswith("fleettrio.cli.bridge")
            for struct in () if is_other_program else vars(module).values():
                if hasattr(struct, "__struct_fields__") and struct.__module__ == name:
                    yield from (f"json {program} {field}" for field in struct.__struct_encode_fields__)
    for name in ("apply:Applied", "drain:Drained", "refusals:Refusal"):  # the bridge's commands print these too
        if struct := find(f"fleettrio.bridge.{name}"):
            yield from fields(f"json fleettrio-bridge {struct.__name__}", struct)


def settings():
    for section, struct in find("fleettrio.config:SECTIONS").items():
        yield from fields(f"config fleettrio.toml {section}", struct)
    if struct := find("fleettrio.bridge.settings:Settings"):
        yield from fields("config bridge.toml", struct)


def methods():
    for method, (request, result) in find("fleettrio.schema:METHODS").items():
        yield from fields(f"request {method}", request)
        yield from fields(f"result {method}", result)
    (table,) = PACKAGE.glob("*/tools.json")
    for names, tools in json.loads(table.read_bytes())["tools"].items():
        for tool in tools:
            yield from (f"tool {names}/{tool['name']}({key})" for key in ("", *tool["inputSchema"]["properties"]))


def routes():
    for server, name in (("rendezvous", "fleettrio.bridge.rendezvous.app"), ("dashboard", "fleettrio.dashboard.app")):
        if module := find(name):
            with mock.patch.object(module, "Starlette") as application:
                module.make_app(mock.Mock(), "secret")
            for route in application.call_args.kwargs["routes"]:
                yield from (
                    f"http {server} {method} {route.path or '/'}" for method in getattr(route, "methods", ["GET"])
                )
    for method, names in (find("fleettrio.dashboard.actions:REQUESTS") or {}).items():
        yield from (f"http dashboard {method} /api/{name}" for name in names)
    if endpoint := find("fleettrio.daemon.metrics.endpoint"):
        yield from (f"http metrics GET {path}" for path in re.findall(r'b"(/\w+)"', inspect.getsource(endpoint)))


def metrics():
    """Read the reference, which tests/release/e2e/admin/test_metrics.py compares with the scrapes of real daemons."""
    page = TREE / "docs/reference/metrics.md"
    text = page.read_text() if page.exists() else ""
    for name, labels in re.findall(r"^\| `(fleettrio_\w+)` \|([^|]*)\|", text, re.MULTILINE):
        yield from (f"metric {name}{{{label}}}" for label in ("", *re.findall(r"\w+", labels)))


def migrations():
    """Identify each store migration by all its statements, because a released schema may not even be extended."""
    steps = find("fleettrio.daemon.store.schema:MIGRATIONS")
    for version, statements in enumerate(steps, 1):
        text = " ".join(";".join(statements).split())
        yield f"schema {version} {hashlib.sha256(text.encode()).hexdigest()}"


if __name__ == "__main__":
    parts = imports, programs, commands, settings, methods, routes, metrics, migrations
    print("\n".join(sorted({item for part in parts for item in part()})))
