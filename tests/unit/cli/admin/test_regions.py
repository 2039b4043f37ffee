"""The output and exit codes of `fleettrio regions`."""

import typing

import pytest

from fleettrio.schema.regions import (
    RegionBacklog,
    RegionLink,
    RegionRoute,
    Regions,
    RegionView,
    RelayProblem,
    ShowRoute,
)

REASONS = typing.get_args(typing.get_type_hints(RegionRoute)["reason"])
ROUTE = RegionRoute(
    host="beta",
    region="us",
    reason="cheapest",
    path=["eu", "world", "us"],
    costs_ms=[10, 12],
    alternative=["eu", "us"],
    alternative_costs_ms=[200],
)


def regions(name):
    return Regions(
        region="eu",
        relay="eu-relay",
        cost_aware=True,
        links=[
            RegionLink(region="world", relay="hub", state="up", dials=True, connections=2, rtt_ms=10),
            RegionLink(region=name, relay=name, state="down", dials=False, connections=0, detail="no response"),
        ],
        regions=[
            RegionView(region="eu", relay="eu-relay", hosts=3, path=["eu"]),
            RegionView(region="world", relay="hub", hosts=1, path=["eu", "world"], cost_ms=10),
            RegionView(region=name, hosts=2),
        ],
        backlogs=[RegionBacklog(region=name, messages=120, control=4)],
        problems=[RelayProblem("duplicate-region", f"two relays claim {name}", "rename one")],
    )


def test_tables_and_route(cli, daemon, snapshot):
    daemon.answers.update(regions=lambda _: regions("us"), regions_route=lambda _: ROUTE)
    snapshot("regions", cli("regions").text + "\n" + cli("regions", "route", "beta").text)


def test_text_from_a_relay_cannot_control_the_terminal(cli, daemon):
    name = "\x1b[2J\x07"
    route = RegionRoute(host=name, region=name, reason="tree", path=[name])
    daemon.answers.update(regions=lambda _: regions(name), regions_route=lambda _: route)
    for result in (cli("regions"), cli("regions", "route", "beta")):
        assert result.code == 0
        assert not {"\x1b", "\x07"} & set(result.text)


def test_route_fails_only_if_there_is_none(cli, daemon):
    daemon.answers["regions_route"] = lambda params: RegionRoute(host="beta", region="", reason=params.host)
    codes = {reason: cli("regions", "route", reason).code for reason in REASONS}
    assert codes == dict.fromkeys(REASONS, 0) | {"unreachable": 3, "unknown-host": 3}


@pytest.mark.parametrize("line", ["--relay hub --json route beta", "route beta --relay hub --json"])
def test_options_apply_before_or_after_the_subcommand(cli, daemon, line):
    daemon.answers["regions_route"] = lambda _: ROUTE
    assert cli("regions", *line.split()).decoded(RegionRoute) == ROUTE
    assert daemon.params_of("regions_route") == [ShowRoute("beta", "hub")]


def test_another_relay_cannot_be_reloaded(cli):
    assert cli("regions", "--relay", "hub", "reload").code == 2
