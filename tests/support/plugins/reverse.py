"""pytest plugin that selects the modules whose tests share hosts, and runs the tests of each in reverse order.

Enable it with `-p tests.support.plugins.reverse`.
"""

import pytest

WITHOUT_HOSTS = {"room", "browser"}
"""Module-scoped fixtures that start no host. So do those whose names begin with an underscore."""


def shares_hosts(item):
    fixtures = item._fixtureinfo.name2fixturedefs
    return "shared_fleets_stay_intact" in fixtures and any(
        definitions[-1].scope in ("class", "module") and name not in WITHOUT_HOSTS and not name.startswith("_")
        for name, definitions in fixtures.items()
    )


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config, items):
    modules = {item.path for item in items if shares_hosts(item)}
    config.hook.pytest_deselected(items=[item for item in items if item.path not in modules])
    items[:] = [item for item in reversed(items) if item.path in modules]
