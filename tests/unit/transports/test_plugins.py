"""Transport plugins are found by name, and their failures affect only the agent that uses them."""

import sys
from collections.abc import Iterator, Mapping
from pathlib import Path

import pytest

from fleettrio.core.model.rows import Entity
from fleettrio.errors import ConfigError
from fleettrio.ids import Gid
from fleettrio.transports import plugins
from fleettrio.transports.base import AgentState, DeliveryOutcome, NotReady, Reserved, Text, Transport
from fleettrio.transports.factory import open_transport, open_transport_or_null
from fleettrio.transports.harness import load_harness
from fleettrio.transports.plugins import open_plugin, plugin_names

GID = Gid("00000000-0000-4000-8000-000000000001")
TEXT = Text("a framed text", "a notice", "9c41d2aa", "5f1c77e2")
ENV: Mapping[str, str] = {}
MODULE = """
import trio
from fleettrio.errors import ConfigError
from fleettrio.transports.base import AgentState, Delivery, DeliveryOutcome, Reserved

class Good:
    name, wakes = "good", True
    def __init__(self, target, harness, env):
        if target == "refused":
            raise ConfigError(["unsupported target"])
        if target == "bug":
            raise KeyError("bug")
    async def state(self): return AgentState.IDLE
    async def reserve(self, when): return Reserved("1", AgentState.IDLE)
    async def deliver(self, reserved, text): return Delivery(DeliveryOutcome.SUBMITTED)
    async def close(self): pass

class Raises(Good):
    async def state(self): raise RuntimeError("no\\x1b[2Jstate")
    async def reserve(self, when): raise RuntimeError("check failed")
    async def deliver(self, reserved, text): raise RuntimeError("broke midway")
    async def close(self): raise RuntimeError("close failed")

class Lies(Good):
    wakes = property(lambda self: 1 / 0)
    async def state(self): return "asleep"
    async def reserve(self, when): return None
    async def deliver(self, reserved, text): return "sure"

class Hangs(Good):
    async def state(self): await trio.sleep_forever()
    async def reserve(self, when): await trio.sleep_forever()
    async def close(self): await trio.sleep_forever()
"""
ENTRY_POINTS = """[fleettrio.transports]
good = pigeons:Good
raises = pigeons:Raises
lies = pigeons:Lies
hangs = pigeons:Hangs
absent = pigeons_that_never_were:Good
exits = pigeons_that_exit:Good
none = pigeons:None_
tmux = pigeons:Good
"""


@pytest.fixture
def installed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Install a package of transport plugins, laid out as pip would."""
    info = tmp_path / "pigeons-1.0.dist-info"
    info.mkdir()
    (info / "METADATA").write_text("Metadata-Version: 2.1\nName: pigeons\nVersion: 1.0\n")
    (info / "entry_points.txt").write_text(ENTRY_POINTS)
    (tmp_path / "pigeons.py").write_text(MODULE)
    (tmp_path / "pigeons_that_exit.py").write_text("raise SystemExit('never mind')\n")
    monkeypatch.syspath_prepend(str(tmp_path))
    yield
    sys.modules.pop("pigeons", None)


def opened(name: str, target: str = "somewhere") -> Transport:
    return open_plugin(name, target, load_harness("script"), ENV)


@pytest.mark.usefixtures("installed")
async def test_plugin_works_like_a_built_in_transport() -> None:
    assert "good" in plugin_names()
    transport = opened("good")
    assert (transport.name, transport.wakes, await transport.state()) == ("good", True, AgentState.IDLE)
    reserved = await transport.reserve("idle")
    assert isinstance(reserved, Reserved)
    assert (await transport.deliver(reserved, TEXT)).outcome is DeliveryOutcome.SUBMITTED


@pytest.mark.usefixtures("installed")
@pytest.mark.parametrize(
    ("name", "target", "expected"),
    [
        ("never-was", "x", "'never-was'"),
        ("absent", "x", "No module named 'pigeons_that_never_were'"),
        ("exits", "x", "never mind"),
        ("none", "x", "None_"),
        ("good", "refused", "unsupported target"),
        ("good", "bug", "KeyError"),
    ],
)
def test_failure_to_open_a_plugin_reports_the_cause(name: str, target: str, expected: str) -> None:
    with pytest.raises(ConfigError, match=expected):
        opened(name, target)


@pytest.mark.usefixtures("installed")
@pytest.mark.parametrize(
    ("name", "why"),
    [
        ("raises", "RuntimeError: check failed"),
        ("lies", "None"),
        ("hangs", "0.05 s"),
    ],
)
async def test_failing_readiness_check_is_not_ready_with_the_cause(
    name: str, why: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(plugins, "CHECK_LIMIT_S", 0.05)
    monkeypatch.setattr(plugins, "CLOSE_LIMIT_S", 0.05)
    transport = opened(name)
    assert await transport.state() is AgentState.UNKNOWN
    readiness = await transport.reserve("idle")
    assert isinstance(readiness, NotReady)
    assert (readiness.state, readiness.gone) == (AgentState.UNKNOWN, False)
    assert name in readiness.why
    assert why in readiness.why
    await transport.close()


@pytest.mark.usefixtures("installed")
@pytest.mark.parametrize(("name", "detail"), [("raises", "broke midway"), ("lies", "sure")])
async def test_failing_delivery_is_unconfirmed(name: str, detail: str) -> None:
    result = await opened(name).deliver(Reserved("1", AgentState.IDLE), TEXT)
    assert result.outcome is DeliveryOutcome.UNCONFIRMED
    assert detail in result.detail


@pytest.mark.usefixtures("installed")
def test_failing_wakes_property_counts_as_false() -> None:
    assert not opened("lies").wakes


@pytest.mark.usefixtures("installed")
async def test_plugin_cannot_override_a_built_in_transport(tmp_path: Path) -> None:
    entity = Entity(gid=GID, name="worker", salt=b"", transport="tmux", target="nothing")
    with pytest.raises(ConfigError, match="'nothing'"):
        open_transport(entity, {"FLEETTRIO_HOME": str(tmp_path)})


async def test_agent_with_an_uninstalled_transport_is_not_ready(tmp_path: Path) -> None:
    entity = Entity(gid=GID, name="worker", salt=b"", transport="uninstalled", target="somewhere")
    transport = open_transport_or_null(entity, {"FLEETTRIO_HOME": str(tmp_path)})
    assert (transport.name, await transport.state()) == ("uninstalled", AgentState.UNKNOWN)
    readiness = await transport.reserve("now")
    assert isinstance(readiness, NotReady)
    assert "'uninstalled'" in readiness.why
    assert not readiness.gone
    assert (await transport.deliver(Reserved("", AgentState.IDLE), TEXT)).outcome is DeliveryOutcome.NOTHING_WRITTEN
