"""Output and exit codes of `claim` and `release`."""

from fleettrio.schema import claims as schema
from fleettrio.schema.base import Done
from tests.support.cli.fake_daemon import Cli, FakeDaemon

GRANTED = schema.Claimed(
    key="issue-149", arbiter="beta", granted=True, holder="lead@alpha", fence=12, at=1_800_000_000_000, lapsed=False
)


def denied(*, lapsed: bool) -> schema.Claimed:
    return schema.Claimed(
        key="issue-149", arbiter="beta", granted=False, holder="w9@beta", fence=12, at=GRANTED.at, lapsed=lapsed
    )


def test_granted_claim_prints_fence_and_arbiter(cli: Cli, daemon: FakeDaemon) -> None:
    daemon.answers["claim"] = GRANTED
    result = cli("claim", "beta:issue-149")
    assert result.code == 0
    assert all(value in result.text for value in ("issue-149", "12", "beta"))
    assert daemon.params_of("claim") == [schema.Claim("beta:issue-149")]
    assert cli("claim", "issue-149", "--json").decoded(schema.Claimed) == GRANTED


def test_denied_claim_exits_3_and_names_holder(cli: Cli, daemon: FakeDaemon) -> None:
    daemon.answers["claim"] = denied(lapsed=False)
    result = cli("claim", "issue-149")
    assert result.code == 3
    assert "w9@beta" in result.err
    assert "--lapsed" not in result.err
    daemon.answers["claim"] = denied(lapsed=True)
    assert "fleettrio claim issue-149 --lapsed" in " ".join(cli("claim", "issue-149").err.split())


def test_claim_list_shows_claims_or_empty_notice(cli: Cli, daemon: FakeDaemon) -> None:
    daemon.answers["claims"] = schema.Claims("alpha", [denied(lapsed=True)], False)
    result = cli("claim", "--list")
    assert "w9@beta" in result.text
    assert "lapsed" in result.text
    daemon.answers["claims"] = schema.Claims("alpha", [], False)
    assert "alpha" in cli("claim", "--list").text


def test_a_claim_without_a_key_is_a_usage_error(cli: Cli, daemon: FakeDaemon) -> None:
    assert cli("claim").code == 2


def test_release_passes_fence_and_prints_result(cli: Cli, daemon: FakeDaemon) -> None:
    daemon.answers["release"] = Done("released 'issue-149' on alpha")
    result = cli("release", "issue-149", "--fence", "12")
    assert (result.code, result.text.strip()) == (0, "released 'issue-149' on alpha")
    assert daemon.params_of("release") == [schema.Release("issue-149", 12)]
