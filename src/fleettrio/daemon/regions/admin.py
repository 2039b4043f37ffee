"""Administer the relay that runs in this daemon: health checks, reloads and the procedures that other hosts call."""

from collections.abc import Mapping
from typing import Any

import msgspec

from fleettrio.config.paths import Paths
from fleettrio.config.settings import load_config, written_settings
from fleettrio.core.control.rpc import ProcedureError
from fleettrio.core.gateway import Gateway
from fleettrio.core.model.actions import Action
from fleettrio.daemon.config_checks import link_problems, relay_trust_problems
from fleettrio.daemon.regions.service import RelayService
from fleettrio.errors import ConfigError
from fleettrio.ids import HostId, Now
from fleettrio.schema.fleet import Check
from fleettrio.schema.regions import RegionLink, RegionsReloaded
from fleettrio.wire.gids import is_name
from fleettrio.wire.records import MAX_BODY

_MAX_RESULT = MAX_BODY - 64


class RelayAdmin:
    """Checks and reloads a relay, and serves the RPC procedures `regions` and `route`."""

    def __init__(self, service: RelayService, gateway: Gateway, paths: Paths, env: Mapping[str, str]) -> None:
        self._service = service
        self._gateway = gateway
        self._paths = paths
        self._env = env
        self.reloaded: dict[str, Any] = {}
        """The sections of the configuration file that were applied after start-up, as they were written."""
        gateway.components.rpc.register("regions", lambda *_: (_encode(service.status()), []))
        gateway.components.rpc.register("route", self._route)

    def checks(self) -> list[Check]:
        """Return a failing check for each of the relay's problems, and a check for each link."""
        status = self._service.status()
        problems = [Check("relay", False, problem.text, problem.hint, problem.reason) for problem in status.problems]
        return [*problems, *(_link_check(link, status.region) for link in status.links)]

    def reload(self) -> RegionsReloaded:
        """Apply the current `[regions]` section. If the file is invalid, raise `ConfigError` and change nothing."""
        written = written_settings(self._paths.config_file) or {}
        section, gateway = load_config(self._env, self._paths).regions, self._gateway
        if not section.name:
            hint = "to stop relaying, run `fleettrio restart`"
            raise ConfigError([f"regions: the section is missing from {self._paths.config_file}"], hint=hint)
        problems = [*link_problems(section), *relay_trust_problems(section, gateway.settings.me.host, gateway.fleet)]
        if problems:
            raise ConfigError(problems, hint=f"edit {self._paths.config_file}, then run `fleettrio config check`")
        self._service.reload(section)
        self.reloaded = {name: table for name, table in written.items() if name == "regions"}
        return RegionsReloaded(section.name, [link.region for link in section.link])

    def _route(self, _caller: HostId, args: Mapping[str, Any], _now: Now) -> tuple[bytes, list[Action]]:
        host = args.get("host")
        if not isinstance(host, str) or not is_name(host):
            raise ProcedureError("`host` must be a host id")
        return _encode(self._service.route(host)), []


def _encode(result: msgspec.Struct) -> bytes:
    """Encode a result as JSON, because it nests more deeply than an RPC body may."""
    data = msgspec.json.encode(result)
    if len(data) > _MAX_RESULT:
        raise ProcedureError(f"the result exceeds {_MAX_RESULT} bytes")
    return data


def _link_check(link: RegionLink, own_region: str) -> Check:
    name = f"link {link.region}"
    if link.state == "up":
        return Check(name, True, f"up, {link.rtt_ms} ms to {link.relay}")
    fix = f"check that {link.relay} is running and has a [[regions.link]] to {own_region}"
    fix += ", and this link's uris and login" if link.dials else " with uris"
    if link.reason:
        fix = (
            "compare `fleettrio host list` on both relays, and run `fleettrio host import FILE` on one that is behind; "
            "replace a revoked relay in [[regions.link]]"
        )
    return Check(name, False, f"the link to region {link.region} is down ({link.detail})", fix, link.reason)
