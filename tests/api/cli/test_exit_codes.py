"""Exit codes that scripts can rely on, and the hints printed with errors."""

from pathlib import Path

import pytest

from fleettrio.testing.hosts import Host
from tests.support.e2e.calls import attach
from tests.support.in_process import InProcessFleet


@pytest.fixture(scope="module")
def beta_reader(fleet: InProcessFleet) -> str:
    """Attach a pull agent on beta, wait until alpha sees it, and return its token."""
    return attach(fleet["beta"], "reader", seen_from=fleet["alpha"])


def test_success_exits_0_and_usage_error_exits_2(fleet: InProcessFleet, beta_reader: str) -> None:
    alpha = fleet["alpha"]
    sent = alpha.cli("send", "reader@beta", "hello")
    assert sent.code == 0
    assert sent.text.split()[1] == "reader@beta"
    assert alpha.cli("send").code == 2
    assert alpha.cli("sned", "reader@beta", "x").code == 2
    assert "'send'" in alpha.cli("sned", "reader@beta", "x").err


def test_id_prefix_is_accepted_unless_ambiguous(fleet: InProcessFleet, beta_reader: str) -> None:
    alpha = fleet["alpha"]
    sent = [alpha.ok("send", "reader@beta", "hello", "--json").json()["messages"][0] for _ in range(2)]
    assert alpha.ok("trace", sent[0]["trace_id"][:12], "--json").json()["trace_id"] == sent[0]["trace_id"]
    one, other = (message["msg_id"] for message in sent)
    shared = one[: next(at for at in range(len(one)) if one[at] != other[at])]
    for command in ("trace", "show"):
        assert sent[1]["short"] in alpha.ok(command, sent[1]["msg_id"][:-1]).text
        ambiguous = alpha.cli(command, shared)
        assert ambiguous.code == 2
        assert all(message["short"] in ambiguous.err for message in sent)


def test_unknown_recipient_exits_3_and_suggests_similar_name(fleet: InProcessFleet, beta_reader: str) -> None:
    for name in ("raeder@beta", "reader@betta", "readr"):
        done = fleet["alpha"].cli("send", name, "hello")
        assert done.code == 3, done
        assert "reader@beta" in done.err


def test_missing_daemon_exits_7(tmp_path: Path) -> None:
    host = Host("lonely", tmp_path)
    for command in (("status",), ("send", "reader@beta", "hello"), ("list",)):
        done = host.cli(*command)
        assert done.code == 7
        assert "fleettrio up" in done.err


def test_unidentified_caller_exits_3_with_token_hint(fleet: InProcessFleet) -> None:
    done = fleet["alpha"].cli("send", "reader@beta", "hello", token="")
    assert done.code == 3
    assert "fleettrio token create" in done.err


@pytest.mark.parametrize("extra", [(), ("--budget", "5")], ids=["quick", "click"])
def test_value_past_a_limit_exits_2_and_names_the_option(fleet: InProcessFleet, extra: tuple[str, ...]) -> None:
    done = fleet["alpha"].cli("send", "reader@beta", "hello", "--key", "k" * 257, *extra)
    assert (done.code, done.err.splitlines()[0]) == (2, "error: --key has 257 characters, but the limit is 256")
