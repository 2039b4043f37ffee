"""Spell out the commands that a hint asks the operator to run on a machine that `connect` has linked.

`ssh box fleettrio ...` would fail: a remote command has neither the login shell's PATH, nor a terminal, without which
the caller is not the operator.
"""

import os

from fleettrio._util.locations import LINKS_FILE, home_folders
from fleettrio.errors import FleetTrioError

# Only plain words, since another host may have written the text.
_COMMAND = r"fleettrio(?P<words>(?: [\w@:=-]+)*)"
_HOST = r"(?P<host>[a-z0-9-]+)"
_FORMS = (rf"`{_COMMAND}` (?:on {_HOST}|there)", rf"\bon {_HOST}: (?:run )?`?{_COMMAND}")


def ssh_commands(text: str) -> list[str]:
    """Return an ssh command for each command that `text` places on a linked host."""
    try:
        os.lstat(f"{home_folders(os.environ)[1]}/{LINKS_FILE}")  # a host without links is spared the slow imports
        import re
        import shlex

        from fleettrio.config.paths import resolve_paths
        from fleettrio.ssh.links import read_links

        links = read_links(resolve_paths(os.environ))
    except FleetTrioError, OSError:
        return []
    commands = []
    for found in (found for form in _FORMS for found in re.finditer(form, text)):
        named = [word for word in re.findall(_HOST, text[: found.start()]) if word in links]
        if link := links.get(found["host"] or "".join(named[-1:])):
            remote = shlex.join([*link.command, *found["words"].split()])
            is_plain = "'" not in remote
            commands.append(f"ssh -t {shlex.quote(link.ssh)} {remote if is_plain else shlex.quote(remote)}")
    return list(dict.fromkeys(commands))
