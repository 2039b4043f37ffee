"""Run the cases named `stepped` on the event loop of Python 3.14, whatever the version."""

import pytest

from tests.support.stepped_loop import use_stepped_loop


@pytest.fixture(autouse=True)
def _select_loop(request, monkeypatch):
    if hasattr(request.node, "callspec") and "stepped" in request.node.callspec.params.values():
        use_stepped_loop(monkeypatch)
