"""`fleettrio remote`: what another host runs here through ssh. Its release may differ, so the arguments are fixed.

    describe                      print this host's description
    use-link                      reach the broker through the link from now on
    tunnel PROTOCOL HOST FLEET    be the far end of a link; FLEET is empty while this host joins

The last two need the operator token. Each action imports only what it needs, since a tunnel runs all day.
"""

import hmac
import os
import sys

import msgspec

from fleettrio import __version__
from fleettrio.config.settings import Config, load_config
from fleettrio.errors import USAGE, FleetTrioError
from fleettrio.identity.private_files import read_private


def main(words: list[str]) -> int:
    try:
        match words:
            case ["describe"]:
                from fleettrio.ssh.description import describe

                print(msgspec.json.encode(describe(load_config(os.environ))).decode())
            case ["use-link"]:
                _use_link(_as_operator(load_config(os.environ)))
            case ["tunnel", protocol, host, fleet]:
                _tunnel(load_config(os.environ), protocol, host, fleet)
            case _:
                print("error: `fleettrio remote` is only for `fleettrio connect` to run", file=sys.stderr)
                return USAGE
    except FleetTrioError as error:
        print(f"error: {error}" + (f"\nhint: {error.hint}" if error.hint else ""), file=sys.stderr)
        return error.exit_code
    return 0


def _as_operator(config: Config) -> Config:
    token = (read_private(config.paths.token_file) or b"").strip()
    if not token or not hmac.compare_digest(token, os.environb.get(b"FLEETTRIO_TOKEN", b"")):
        raise FleetTrioError(f"this needs the operator token, {config.paths.token_file}")
    return config


def _use_link(config: Config) -> None:
    from fleettrio.config.editing import edit_toml, subtable

    with edit_toml(config.paths.config_file) as document:
        subtable(document, "broker")["socket"] = str(config.paths.broker_socket)


def _tunnel(config: Config, protocol: str, host: str, fleet_id: str) -> None:
    from fleettrio.identity.host import load_fleet
    from fleettrio.identity.keys import read_host_key
    from fleettrio.ssh.far_end import serve
    from fleettrio.ssh.tunnel import PROTOCOL

    if protocol != str(PROTOCOL):
        raise FleetTrioError(f"fleettrio {__version__} on {host} does not support version {protocol} of the link")
    key, fleet = read_host_key(config.paths), load_fleet(config.paths)
    if fleet_id and (key is None or fleet is None or (key.host, fleet.fleet_id) != (host, fleet_id)):
        raise FleetTrioError(f"that machine is no longer host {host} of fleet {fleet_id}")
    serve(_as_operator(config))
