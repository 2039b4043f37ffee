"""List the programs that the configuration tells the daemon to run."""

from collections.abc import Iterator

from fleettrio.config.settings import Config


def configured_programs(config: Config) -> Iterator[tuple[str, str, str]]:
    """Yield each program's setting, its name or path, and the PATH that replaces the daemon's, if there is one."""
    for program in config.notify.command[:1]:
        yield "notify command", program, ""
    for profile in config.profiles:
        if profile.runtime != "herdr":  # herdr locates the program itself
            yield f"profile {profile.name}", profile.argv[0], profile.env.get("PATH", "")
