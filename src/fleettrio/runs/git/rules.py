"""The caller's own rules for git, which a run's repository and its checkouts follow.

Invariants:
1. No accepted setting names a program, or has a credential.
2. A checkout can fetch from the caller's remotes, but not push to them.
"""

import os
import re
from collections.abc import Iterable

from fleettrio._util.files import make_folder
from fleettrio._util.transfers import FileError
from fleettrio._util.usertext import escaped
from fleettrio.runs.git.command import Git
from fleettrio.runs.git.objects import USER_ATTRIBUTES, Objects
from fleettrio.schema.runs import GitRules

ATTRIBUTES_SEPARATOR = b"\0"
"""In `GitRules.attributes`, it ends those that a `.gitattributes` overrides, and starts those that override one."""
_BOOLEAN = "(?i:true|false|yes|no|on|off|1|0|)"
_HOST = r"(\w[\w.-]*|\[[0-9A-Fa-f:]+\])"
_PATH = r"[^@?#\0-\x1f]*"
_REMOTE_URL = r"remote\.\w[\w.-]*\.url"
_SETTINGS = {
    r"core\.autocrlf": f"{_BOOLEAN}|(?i:input)",
    r"core\.eol": "(?i:lf|crlf|native)",
    r"core\.(checkroundtripencoding|whitespace)": r"[\w, =-]*",
    r"merge\.renormalize": _BOOLEAN,
    r"(diff|merge)\.renames": f"{_BOOLEAN}|copy|copies",
    r"(diff|merge)\.renamelimit": r"\d{1,9}",
    r"merge\.directoryrenames": f"{_BOOLEAN}|conflict",
    _REMOTE_URL: (
        rf"((https?|git)://|ssh://(\w[\w.-]*@)?){_HOST}(:\d+)?/{_PATH}"
        rf"|(\w[\w.-]*@)?{_HOST}:(?!:|//){_PATH}"
        r"|(file://)?/[^\0-\x1f]*"
    ),
}
_NO_PUSH = "/dev/null/a-run-never-pushes"
_BUILT_IN_DRIVERS = ("text", "binary", "union")


def is_accepted(key: str, value: str) -> bool:
    return any(re.fullmatch(keys, key) and re.fullmatch(values, value) for keys, values in _SETTINGS.items())


def apply_rules(draft: Objects, rules: GitRules, base: str) -> None:
    """Write the rules into a new repository, after any patterns that it ignores already."""
    git = draft.git
    for key, value in rules.settings.items():
        if not is_accepted(key, value):
            text = f"the host does not accept your value of git's setting {escaped(key)}"
            raise FileError(text, reason="bad-name", hint="update fleettrio there")
        git("config", "--", key, value)
        if re.fullmatch(_REMOTE_URL, key):
            remote = key.removesuffix(".url")
            git("config", f"{remote}.fetch", f"+refs/heads/*:refs/remotes/{remote.partition('.')[2]}/*")
            git("config", f"{remote}.pushurl", _NO_PUSH)
            git("config", f"{remote}.tagOpt", "--no-tags")  # a new tag would be taken for an agent's work
    with (draft.path / "info/exclude").open("ab") as file:
        file.write(rules.ignore)
        file.write(b"\n")
    weak, _, strong = rules.attributes.partition(ATTRIBUTES_SEPARATOR)
    for name, text_of_file in ((USER_ATTRIBUTES, weak), ("info/attributes", strong)):
        if text_of_file:
            make_folder((draft.path / name).parent)
            (draft.path / name).write_bytes(text_of_file)
    search = ("grep", "-ah", "merge=", base, "--", ":(glob)**/.gitattributes")
    committed = git.using(GIT_LITERAL_PATHSPECS="0")(*search, codes=(0, 1))
    refuse_drivers(git, re.findall(r"\smerge=([^\s\0]+)", f"{committed}\n{os.fsdecode(rules.attributes)}"))


def refuse_drivers(git: Git, names: Iterable[str]) -> None:
    """Make custom merge drivers report a conflict. git would merge as text in place of one that is not defined."""
    for name in set(names).difference(_BUILT_IN_DRIVERS):
        git("config", f"merge.{name}.driver", "false")
