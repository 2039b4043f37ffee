"""Print the stable imports of the installed fleettrio, one `module:name` per line. Run against the released version."""

import importlib
import pkgutil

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


def print_names(name):
    module = importlib.import_module(name)
    for attribute in getattr(module, "__all__", ["__name__"]):
        print(f"{name}:{attribute}")
    for child in pkgutil.iter_modules(getattr(module, "__path__", []), f"{name}."):
        print_names(child.name)


if __name__ == "__main__":
    for stable in STABLE:
        print_names(f"fleettrio.{stable}")
