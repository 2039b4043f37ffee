"""The scripts that examine the other machine. They use only POSIX utilities, unless the system is known to have more.

A script prints each fact on a line of its own, as `fleettrio-fact NAME=VALUE.`, and all other output is ignored.
"""

import re
import shlex
from collections.abc import Iterable

from fleettrio._util.own_copy import COMMANDS, MANIFEST, ORIGIN
from fleettrio.config.store_support import OLDEST_SQLITE
from fleettrio.ssh.platforms import PYTHON

HOME_VARIABLES = ("FLEETTRIO_HOME", "XDG_CONFIG_HOME", "XDG_STATE_HOME", "TMUX_TMPDIR")
"""The variables that select a home and its tmux server."""
_VARIABLES = (*HOME_VARIABLES, "PATH", "XDG_DATA_HOME", "UV_TOOL_DIR", "PIPX_HOME")
_LOGIN_LIMITS_S = (20, 5)
"""How long the start-up files may take in an interactive login shell, and then in a plain one."""
_FACT = re.compile(r"(?m)^fleettrio-fact (\w+)=(.{0,16384})\.$")
_SAY = 'say() { printf "\\nfleettrio-fact %s=%s.\\n" "$1" "$2"; }'

_SYSTEM = r"""
say node "$(uname -n)"; say system "$(uname -s)"; say processor "$(uname -m)"; say home "$HOME"
case $(uname -s) in
Darwin) say macOS "$(/usr/bin/sw_vers -productVersion)" ;;
Linux)
    say bits "$(getconf LONG_BIT)"; say glibc "$(getconf GNU_LIBC_VERSION)"
    for loader in /lib/ld-musl-*.so.1; do
        [ -x "$loader" ] && "$loader" 2>&1 | while read -r word rest; do [ "$word" = Version ] && say musl "$rest"; done
    done
esac
"""

# The shell gets no terminal. It gets the command after -c and on its input, in case a start-up file hands over to
# another shell. Its output is read up to a mark, since a program that it has started may keep the pipe open.
_LOGIN = r"""
end_tree() {
    kill -s STOP "$1"
    ps -A -o pid= -o ppid= | while read -r pid parent; do [ "$parent" = "$1" ] && end_tree "$pid"; done
    kill -s KILL "$1"
}
ask="exec /bin/sh -c 'eval \"\$FLEETTRIO_REPORT\"'"
read_shell() {
    limit=$1; shift
    {
        printf '\n\n\n\n\n\n\n\n%s\nexit\n' "$ask" | TMUX=/no/socket STY=no ZELLIJ=no "$@" &
        asked=$!
        (while [ "$limit" -gt 0 ]; do sleep 1; limit=$((limit - 1)); done; end_tree $asked) > /dev/null &
        wait $asked; end_tree $!; say end ""
    } | {
        code=1
        while IFS= read -r line; do
            case $line in
            "fleettrio-fact end=.") break ;;
            "fleettrio-fact login_"*) printf '%s\n' "$line"; code=0
            esac
        done
        exit $code
    }
}
FLEETTRIO_READING_SHELL=$(mktemp -d); export FLEETTRIO_READING_SHELL FLEETTRIO_REPORT
case ${SHELL:=/bin/sh} in
*csh) read_shell $first "$SHELL" -l || say unread yes ;;
*) read_shell $first "$SHELL" -l -i -c "$ask" || { say unread yes; read_shell $second "$SHELL" -l -c "$ask"; }
esac
rmdir "$FLEETTRIO_READING_SHELL"
"""

_PYTHON = f"""
import os, sys, sysconfig
def say(name, value): print("fleettrio-fact %s=%s." % (name, value))
say("seen", "%d.%d" % sys.version_info[:2])
import ctypes, sqlite3, ssl, venv, zlib
if sqlite3.sqlite_version_info < {OLDEST_SQLITE}:
    say("old_sqlite", sqlite3.sqlite_version)
    sys.exit(1)
if sys.implementation.name == "cpython" and sys.maxsize > 2 ** 32 and "t" not in sys.abiflags:
    words = "%d.%d.%d" % sys.version_info[:3], os.uname().machine, sysconfig.get_config_var("EXT_SUFFIX")
    say("python", " ".join(words + (sys._base_executable,)))
    sys.exit("%d.%d" % sys.version_info[:2] != sys.argv[2] or words[1] != sys.argv[1])
sys.exit(1)
"""

_VERIFY = f"""
import json, os, sys, zlib
import ctypes, sqlite3, ssl
assert sqlite3.sqlite_version_info >= {OLDEST_SQLITE}
os.chdir(sys.argv[1])
listed = json.load(open("{MANIFEST}"))
sys.exit(sys.prefix != sys.argv[1] or any(zlib.crc32(open(name, "rb").read()) != listed[name] for name in listed))
"""

# On a Mac without the developer tools, /usr/bin/python3 and /usr/bin/git open a dialog that offers to install them.
_PROGRAMS = f"""
runs() {{ [ -f "$1" ] && [ -x "$1" ]; }}
python() {{
    runs "$1" && ! {{ [ "$system" = Darwin ] && [ "$1" -ef /usr/bin/python3 ]; }} &&
        "$1" -I -c {shlex.quote(_PYTHON)} "$processor" {PYTHON}
}}
[ -d "$state" ] && say state yes
while [ ! -d "$state/" ] && [ "$state" != "${{state%/*}}" ]; do state=${{state%/*}}; done
[ "$system" = Linux ] && df -P -T "$state/" | while read -r line; do say disk "$line"; done
for each; do
    runs "$each/fleettrio" || continue
    if [ "$each/fleettrio" -ef "$data/current/bin/fleettrio" ]; then say ours "$each"; else say own "$each"; fi
done
for each in "$@" "$data"/runtime/*/bin "$data/tmux/bin" "$data/current/{COMMANDS}"; do
    runs "$each/tmux" && say tmux "$("$each/tmux" -V):$each"
done
for each; do
    runs "$each/git" || continue
    [ "$system" = Darwin ] && [ "$each/git" -ef /usr/bin/git ] || say git "$("$each/git" --version)"
    break
done
if [ -h "$data/current" ]; then
    say copy yes
    while IFS= read -r line; do say origin "$line"; done < "$data/current/{ORIGIN}"
    "$data/current/bin/python" -I -c {shlex.quote(_VERIFY)} "$data/current" && say intact yes
fi
python "$data/current/bin/python" && exit
for name in python{PYTHON} python3; do
    for each in "$@" "$data"/runtime/*/bin; do python "$each/$name" && exit; done
done
"""


class Facts:
    """The output of a script. Values that cannot be printed safely are left out, as if they had not been found."""

    def __init__(self, output: str) -> None:
        self._found = [(name, value) for name, value in _FACT.findall(output) if value.isprintable()]

    def all(self, name: str) -> list[str]:
        return [value for each, value in self._found if each == name]

    def __getitem__(self, name: str) -> str:
        """Return the last value, or an empty string."""
        return "".join(self.all(name)[-1:])

    def variables(self, source: str) -> dict[str, str]:
        """Return the variables of `ssh` or of the `login` shell."""
        return {name: self[f"{source}_{name}"] for name in _VARIABLES if self.all(f"{source}_{name}")}


def system_script() -> str:
    """Return the script that reports the system and the variables of the login shell."""
    first, second = _LOGIN_LIMITS_S
    report = shlex.quote(f"{_SAY}; {_report('login')}")
    return _script(f"{_SYSTEM}{_report('ssh')}; first={first} second={second} FLEETTRIO_REPORT={report}{_LOGIN}")


def programs_script(folders: Iterable[str], **variables: str) -> str:
    """Return the script that looks for programs in `folders`. It needs `system`, `processor`, `data` and `state`."""
    assignments = " ".join(f"{name}={shlex.quote(value)}" for name, value in variables.items())
    return _script(f"{assignments}; set -- {shlex.join(folders)}{_PROGRAMS}")


def _report(source: str) -> str:
    return "; ".join(f'say {source}_{name} "${name}"' for name in _VARIABLES)


def _script(body: str) -> str:
    return f"set +e; exec < /dev/null 2> /dev/null; {_SAY}\n{body}\n:"
