"""The processes of a run stay within their memory goals only without the gateway's model and the wire format."""

import subprocess
import sys

import pytest


@pytest.mark.parametrize("modules", ["runs.__main__", "acp.__main__ acp.approvals acp.session"])
def test_a_process_does_not_load_the_protocol(modules):
    program = "; ".join(
        ["import sys", *(f"import fleettrio.{name}" for name in modules.split()), "print(*sys.modules)"]
    )
    loaded = subprocess.check_output([sys.executable, "-c", program], text=True).split()
    assert {"fleettrio.core.model.events", "fleettrio.wire.records", "cbor2"}.intersection(loaded) == set()
