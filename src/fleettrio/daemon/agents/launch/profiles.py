"""This host's current profiles: those in its configuration file, and a built-in one for each installed client."""

import os
from collections.abc import Mapping, Sequence

from fleettrio.config.profiles import Profile
from fleettrio.config.settings import Config, load_config
from fleettrio.core.model.rows import Spawnable
from fleettrio.daemon.agents.launch.errors import LaunchError
from fleettrio.errors import ConfigError
from fleettrio.integrations.harnesses import DEFAULT_HARNESSES, HARNESSES
from fleettrio.integrations.harnesses.headless import HEADLESS_CLIENTS, would_use_free_model
from fleettrio.runs.model.records import RunError
from fleettrio.schema.runs import RunProfile
from fleettrio.transports.conversations import at_spawn
from fleettrio.transports.process import find_program

_NO_CLIENT = "install a client on that host, then run `fleettrio restart` there, in a shell that finds the client"


def installed_clients(config: Config, env: Mapping[str, str]) -> list[str]:
    """Return the names of the built-in profiles. Blocks briefly."""
    taken = {profile.name for profile in config.profiles}
    names = [name for name in HARNESSES if name not in taken] if config.clients.builtin_profiles else []
    return [name for name in names if find_program(name, "/", env.get("PATH"))]


class Profiles:
    """Follows the configuration file and the programs on the `PATH` of `env`. Methods block briefly."""

    def __init__(self, config: Config, env: Mapping[str, str]) -> None:
        self._config = config
        self._env = env
        self._file = config.paths.config_file
        self._text: bytes | None = None
        self._problem = ""
        self._builtin = installed_clients(config, env)
        self.has_sandboxes = any(profile.sandbox for profile in config.profiles)
        """Whether a profile has had a sandbox since the daemon started. Its agents outlive a change."""

    def refresh(self) -> None:
        """Look for changes. While the file is invalid, its earlier profiles stay listed but cannot be used."""
        if self.is_edited() or self._problem:
            self._text = self._read()
            try:
                self._config, self._problem = load_config(self._env, self._config.paths), ""
            except ConfigError:
                self._problem = "its configuration has become invalid; run `fleettrio config check` on that host"
        self._builtin = installed_clients(self._config, self._env)
        self.has_sandboxes |= any(profile.sandbox for profile in self._config.profiles)

    def is_edited(self) -> bool:
        return self._read() != self._text

    def _read(self) -> bytes:
        try:
            return self._file.read_bytes()
        except OSError:
            return b""

    def get(self, name: str) -> Profile:
        """Return the profile as it is now. Raises `LaunchError`."""
        self.refresh()
        if self._problem:
            raise LaunchError("config", self._problem)
        if profile := next((each for each in self._all() if each.name == name), None):
            return profile
        raise LaunchError("no-such-profile", f"there is no longer a profile or an installed client {name}")

    def for_run(self, names: Sequence[str], verifier: str = "") -> list[RunProfile]:
        """Return the profile of each agent of a run, by default from the installed clients. Raises `FleetTrioError`."""
        self.refresh()
        if self._problem:
            raise RunError("config", f"the host cannot start agents: {self._problem}")
        known = [profile.name for profile in self._all()]
        usable = [profile.name for profile in self._all() if profile.runs or self._config.clients.builtin_profiles]
        unchosen = [name for name in usable if self.is_builtin(name) and would_use_free_model(name, self._env)]
        if not names:
            names = [name for name in DEFAULT_HARNESSES if name in usable and name not in unchosen]
            names *= min(2, self.get(names[0]).max) if len(names) == 1 else 1
        hint = f"choose with --with from: {', '.join(usable)}" if usable else _NO_CLIENT
        if not names:
            text = f"the host has none of {', '.join(DEFAULT_HARNESSES)} for runs"
            if unchosen:
                text = f"the host's {unchosen[0]} has neither a login nor a configured model, and would use a free one"
                hint = f"log in to {unchosen[0]} there, or install another client"
            raise RunError("no-such-profile", text, hint)
        further = [verifier] if verifier and verifier not in names else []
        for name in (*names, *further):
            hint = hint.replace("--with", "--verify") if name in further else hint
            if name not in known:
                raise RunError("no-such-profile", f"the host has no profile or installed client {name!r}", hint)
            if name not in usable:
                text = f"the host has turned its built-in profiles off, and the profile {name} is not open to runs"
                raise RunError("not-authorised", text, "on that host, add `runs = true` to the profile")
            if names.count(name) > (limit := self.get(name).max):
                raise RunError("max", f"the profile {name} allows {limit} agents", "ask for fewer, or raise its `max`")
        return [self._run_profile(self.get(name), only_verifies=name in further) for name in (*names, *further)]

    def _run_profile(self, profile: Profile, *, only_verifies: bool) -> RunProfile:
        is_builtin = self.is_builtin(profile.name)
        is_headless = is_builtin and profile.name in HEADLESS_CLIENTS
        is_stateless = profile.runtime == "process"
        return RunProfile(profile.name, is_builtin, bool(profile.sandbox), is_stateless, is_headless, only_verifies)

    def is_builtin(self, name: str) -> bool:
        return name in self._builtin

    def spawnable(self) -> tuple[Spawnable, ...]:
        """Return the profiles as the core needs them."""
        return tuple(
            Spawnable(
                name=profile.name,
                max_agents=profile.max,
                transport=profile.transport,
                role=profile.role,
                harness=profile.harness,
                groups=profile.groups,
                reply=profile.reply,
                fresh=profile.fresh,
                conversation=at_spawn(profile.transport, profile.harness),
                is_builtin=self.is_builtin(profile.name),
            )
            for profile in self._all()
        )

    def _all(self) -> list[Profile]:
        home = self._env.get("HOME") or os.path.expanduser("~")
        builtin = (Profile(name=name, command=(name,), harness=name, cwd=home, roots=("/",)) for name in self._builtin)
        return [*self._config.profiles, *builtin]
