"""Read what the caller's git knows of the project beyond its commits: rules, settings and remotes."""

import codecs
import os
import re
from pathlib import Path

from fleettrio.git.projects.branches import current_ref, list_refs
from fleettrio.git.projects.names import default_branch
from fleettrio.git.scratch_repository import ScratchRepository
from fleettrio.runs.git.rules import ATTRIBUTES_SEPARATOR, is_accepted
from fleettrio.schema.runs import GitRules

_REMOTES = "refs/remotes/"
_MAX_SETTING = 256


def branches_to_send(repo: ScratchRepository) -> dict[str, str]:
    """Return the default branch, and the remote-tracking branches of that and of the current one."""
    default = default_branch(repo)
    local = [*filter(None, (*default, current_ref(repo)))]
    upstreams = repo.query("for-each-ref", "--format=%(upstream)", *local).split() if local else []
    wanted = {*upstreams, *(f"{_REMOTES}origin/{ref.removeprefix('refs/heads/')}" for ref in ("HEAD", *default))}
    # Such a clone may lack the files or the ancestors of any other commit.
    within = [f"--merged={repo.head}"] if repo.head and (repo.is_shallow or repo.is_partial) else []
    return default | {ref: tip for ref, tip in list_refs(repo, *within, _REMOTES).items() if ref in wanted}


def rules_of(repo: ScratchRepository, refs: dict[str, str], commands: str = "") -> GitRules:
    """Return the rules, with the URLs of `origin` and of the remotes that `refs` belong to.

    A remote that `commands` add is left to them, since they would fail otherwise.
    """
    remotes = {"origin", *(ref.split("/")[2] for ref in refs if ref.startswith(_REMOTES))}
    remotes -= set(" ".join(re.findall(r"\bremote +add +([^;&|\n]*)", commands)).split())
    settings = {key: value for key, value in repo.settings.items() if not key.startswith("remote.")}
    settings |= {key: _url(repo, name) for name in remotes if (key := f"remote.{name}.url") in repo.settings}
    info = repo.common_dir / "info"
    attributes = (_user_file(repo, "core.attributesfile", "attributes"), info / "attributes")
    return GitRules(
        ignore=b"\n".join(map(_read, (_user_file(repo, "core.excludesfile", "ignore"), info / "exclude"))),
        attributes=ATTRIBUTES_SEPARATOR.join(map(_read, attributes)),
        settings={
            key: value
            for key, value in settings.items()
            if is_accepted(key, value) and max(len(key), len(value)) <= _MAX_SETTING
        },
    )


def _url(repo: ScratchRepository, remote: str) -> str:
    """Return a remote's URL without credentials. Only for ssh is a user's name no secret."""
    url = repo.query("ls-remote", "--get-url", "--", remote)
    if ":" not in url.partition("/")[0]:
        return os.path.normpath(repo.tree / os.path.expanduser(url))
    url = re.sub(r"^(ssh://[^/:@]*):[^/]*@", r"\1@", url)
    return re.sub(r"^(?!ssh:)(\w+://)[^/]*@", r"\1", url)


def _user_file(repo: ScratchRepository, key: str, default: str) -> Path:
    if key in repo.settings:
        return repo.tree / repo.query("config", "--path", key)
    return Path(os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config"), "git", default)


def _read(path: Path) -> bytes:
    """Return a file's rules. Like git, skip a UTF-8 byte order mark and a file that cannot be read."""
    try:
        return path.read_bytes().removeprefix(codecs.BOM_UTF8).replace(ATTRIBUTES_SEPARATOR, b"")
    except OSError:
        return b""
