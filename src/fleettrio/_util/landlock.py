"""Run a command under Landlock, with which a Linux thread limits what it and its children can reach.

    python -I -S landlock.py [abi=N | write=PATH | read=PATH | hide=PATH | socket=PATH | env=NAME=VALUE]... -- COMMAND

Below a `write` path, all is allowed. Below a `read` path, files can be read, except for the `hide` paths further down.
With a `socket`, the command also gets a scope of its own. A path with a symlink opens nothing. An empty value removes a
variable. Listing folders and metadata stay open.

Every command of a run compiles this file, so it is short and imports little.
"""

import _signal  # type: ignore[import-not-found]  # `signal` is slow to import
import ctypes
import os
import struct
import sys

TRUNCATION_ABI, SIGNALS_ABI, SOCKETS_ABI = 3, 6, 9
_CREATE_RULESET, _ADD_RULE, _RESTRICT_SELF = 444, 445, 446
_NO_NEW_PRIVS = 38
_WRITE_FILE, _READ_FILE, _REFER, _TRUNCATE, _CONNECT = 1 << 1, 1 << 2, 1 << 13, 1 << 14, 1 << 16
_CHANGE_FOLDER = 0x1FF0
"""Making or removing any kind of entry."""
_OWN_ABSTRACT_SOCKETS, _OWN_SIGNALS = 1 << 0, 1 << 1
_LIBC = ctypes.CDLL(None, use_errno=True)


def abi() -> int:
    """Return the version of a Linux kernel's Landlock. Raises `OSError` if it has none."""
    return _call(_CREATE_RULESET, 0, 0, 1)


def _call(*arguments: int | bytes) -> int:
    result: int = _LIBC.syscall(*(ctypes.c_long(each) if isinstance(each, int) else each for each in arguments))
    if result < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return result


def around(path: str, hidden: list[str]) -> list[str]:
    """Return the largest trees in `path` that hold nothing hidden, because Landlock can only allow."""
    start = path.rstrip("/") + "/"
    if not (below := [one for one in hidden if one.startswith(start)]):
        return [path]
    try:
        names = {entry.name for entry in os.scandir(path) if not entry.is_symlink()}  # a rule would open its target
    except OSError:  # a folder that may be entered, but not listed
        names = {one.removeprefix(start).partition("/")[0] for one in below}
    return [tree for name in names if start + name not in below for tree in around(start + name, below)]


def enter_scope(version: int, sockets: list[str]) -> None:
    """Let this thread and its children signal and connect to each other, but otherwise only to `sockets`."""
    if version < SIGNALS_ABI:
        return
    rights = _REFER
    rules = {"/": _REFER}  # a layer that does not allow it stops every move to another folder
    if version >= SOCKETS_ABI:
        rights |= _CONNECT
        for path in _without_symlinks(sockets):
            rules[path] = rules.get(path, 0) | _CONNECT
    _restrict(rights, _OWN_SIGNALS | _OWN_ABSTRACT_SOCKETS, rules)


def _limit_files(version: int, write: list[str], read: list[str]) -> None:
    of_files = _WRITE_FILE | _READ_FILE | (_TRUNCATE if version >= TRUNCATION_ABI else 0)
    rights = of_files | _CHANGE_FOLDER | _REFER
    rules = dict.fromkeys(read, _READ_FILE) | {path: rights if os.path.isdir(path) else of_files for path in write}
    _restrict(rights, 0, rules)


def _restrict(rights: int, scopes: int, rules: dict[str, int]) -> None:
    ruleset = _call(_CREATE_RULESET, struct.pack("QQQ", rights, 0, scopes), 24, 0)
    for path, allowed in rules.items():
        try:
            handle = os.open(path, os.O_PATH)
        except OSError:
            continue
        _call(_ADD_RULE, ruleset, 1, struct.pack("=Qi", allowed, handle), 0)
        os.close(handle)
    _LIBC.prctl(_NO_NEW_PRIVS, *map(ctypes.c_ulong, (1, 0, 0, 0)))
    _call(_RESTRICT_SELF, ruleset, 0)
    os.close(ruleset)


def _without_symlinks(paths: list[str]) -> list[str]:
    return [path for path in paths if os.path.realpath(path) == path]


def _main(words: list[str]) -> None:
    end = words.index("--")
    given: dict[str, list[str]] = {key: [] for key in ("abi", "write", "read", "hide", "socket", "env")}
    for key, _, value in (word.partition("=") for word in words[:end]):
        given[key].append(value)
    version = int(given["abi"][0])
    if given["socket"]:
        enter_scope(version, given["socket"])
    read = [tree for path in _without_symlinks(given["read"]) for tree in around(path, given["hide"])]
    _limit_files(version, _without_symlinks(given["write"]), read)
    for name, _, value in (each.partition("=") for each in given["env"]):
        os.putenv(name, value) if value else os.unsetenv(name)
    for number in (_signal.SIGPIPE, _signal.SIGXFSZ):  # Python ignores them, and the command would inherit that
        _signal.signal(number, _signal.SIG_DFL)
    try:
        os.execvp(words[end + 1], words[end + 1 :])  # noqa: S606
    except OSError as error:
        print(f"{words[end + 1]}: {error.strerror}", file=sys.stderr)
        sys.exit(127)


if __name__ == "__main__":
    _main(sys.argv[1:])
