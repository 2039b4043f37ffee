"""Print the stable interface of the installed fleettrio, one item per line. Works with every release."""

import importlib
import inspect
import json
import pkgutil
import sys
from pathlib import Path

import click
import msgspec

import fleettrio

PACKAGE = Path(fleettrio.__file__).parent
CLI = "fleettrio.cli" if (PACKAGE / "cli").exists() else "fleettrio.clients.cli"
STABLE = (
    "api.schema",
    "clients.client",
    "config",
    "errors",
    "identity",
    "ids",
    "local.harness",
    "local.port",
    "local.typist",
    "panes.terminal",
    "testing",
    "wire",
)
"""Modules below `fleettrio`, each with its submodules."""


def modules(name):
    """Import a module and return it with its submodules, including those registered as aliases."""
    for child in pkgutil.walk_packages(getattr(importlib.import_module(name), "__path__", []), f"{name}."):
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
            if name == "__init__" or not name.startswith("_"):
                yield from python_names(f"{path}.{name}", member)


def options(path, command):
    yield path
    for parameter in command.params:
        for flag in (*parameter.opts, *parameter.secondary_opts) if isinstance(parameter, click.Option) else ():
            yield f"{path} {flag}"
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


def interface():
    for stable in STABLE:
        for name, module in modules(f"fleettrio.{stable}"):
            for attribute in getattr(module, "__all__", ()):
                yield from python_names(f"python {name}:{attribute}", getattr(module, attribute))
    yield from options("command", pkgutil.resolve_name(f"{CLI}.main:cli"))
    for name, module in modules(CLI):
        for struct in vars(module).values():
            if hasattr(struct, "__struct_fields__") and struct.__module__ == name:
                yield from (f"json {field}" for field in struct.__struct_encode_fields__)
    for method, (request, result) in pkgutil.resolve_name("fleettrio.api.schema:METHODS").items():
        yield from keys(f"request {method}", msgspec.inspect.type_info(request))
        yield from keys(f"result {method}", msgspec.inspect.type_info(result))
    for section, struct in pkgutil.resolve_name("fleettrio.config:SECTIONS").items():
        yield from keys(f"config {section}", msgspec.inspect.type_info(struct))
    (table,) = PACKAGE.glob("*/tools.json")
    for names, tools in json.loads(table.read_bytes())["tools"].items():
        for tool in tools:
            yield from (f"tool {names}/{tool['name']}({key})" for key in ("", *tool["inputSchema"]["properties"]))


if __name__ == "__main__":
    print("\n".join(sorted(set(interface()))))
