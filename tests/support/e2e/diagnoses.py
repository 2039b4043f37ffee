"""Read the results of `fleettrio doctor`."""

from fleettrio.testing.hosts import Host


def problems(host: Host) -> dict[str, str]:
    """Return the advice of each failing check that has a reason code, by that code."""
    checks = host.cli("doctor", "--json").json()["checks"]
    return {check["reason"]: check["fix"] for check in checks if not check["ok"] and check["reason"]}


def reasons(host: Host) -> list[str]:
    return [*problems(host)]
