"""`--client NAME` selects the tests that need no client other than the named ones.

A test needs the clients in its `clients` marker, in its parameters (`codex`, or a variant such as `codex-launch`), and
the one in its module's name (`test_pi.py`).
"""

import re

import pytest

from tests.real.harnesses import CLIENTS
from tests.real.packages import PACKAGES

NAME = re.compile(f"({'|'.join(sorted(PACKAGES, key=len, reverse=True))})(?:$|[- ])")


def pytest_addoption(parser):
    parser.addoption("--client", action="append", choices=list(PACKAGES), help="test only this client; repeatable")


def pytest_configure(config):
    config.addinivalue_line("markers", "clients(*names): the real clients that the test starts")
    config.addinivalue_line("markers", "needs(fact): only for the clients for which this field of `Facts` is set")
    config.addinivalue_line("markers", "only(*values): only for the parameters that include one of these values")


def needed_clients(item):
    parameters = item.callspec.params.values() if hasattr(item, "callspec") else ()
    texts = [item.path.stem.removeprefix("test_"), *(one for one in parameters if isinstance(one, str))]
    marked = {name for marker in item.iter_markers("clients") for name in marker.args}
    return marked | {found[1] for text in texts if (found := NAME.match(text))}


def applies(item):
    if (only := item.get_closest_marker("only")) and not any(one in only.args for one in item.callspec.params.values()):
        return False
    facts = [marker.args[0] for marker in item.iter_markers("needs")]
    return all(getattr(CLIENTS[client], fact) for client in needed_clients(item) for fact in facts)


def pytest_collection_modifyitems(config, items):
    items[:] = filter(applies, items)  # after parametrising, so that the tests of one session stay together
    if not (selected := set(config.getoption("client") or ())):
        return
    needs = {item: needed_clients(item) for item in items}
    if unmarked := [item.nodeid for item in items if not needs[item]]:
        raise pytest.UsageError(f"add @pytest.mark.clients(NAME, ...) to: {', '.join(unmarked)}")
    config.hook.pytest_deselected(items=[item for item in items if not needs[item] <= selected])
    items[:] = [item for item in items if needs[item] <= selected]
