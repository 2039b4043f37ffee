"""A stand-in for the other machine: a home folder, and a real `sh` that has only a few utilities on its PATH."""

import os
import shlex
import shutil
import sys

from fleettrio.config.paths import resolve_paths
from fleettrio.ssh.shell import Login

_UTILITIES = (
    "cat",
    "df",
    "env",
    "getconf",
    "gzip",
    "mkdir",
    "mktemp",
    "mv",
    "ps",
    "rm",
    "rmdir",
    "sleep",
    "tar",
    "uname",
)
_NEW_SESSION = "import os, sys; os.setsid(); os.execvp(sys.argv[1], sys.argv[1:])"
"""An interactive shell must not find the terminal of the test run."""


class LocalLogin(Login):
    """Runs scripts with `sh` where ssh would. The home folder's name needs quoting."""

    def __init__(self, folder, sh="sh"):
        super().__init__(resolve_paths({"FLEETTRIO_HOME": str(folder / "laptop")}), "box")
        self.home = self.folder = folder / 'ann\'s "home" $x é'
        self.data = self.home / ".local/share/fleettrio"
        self.bin, self._sh = folder / "bin", shutil.which(sh)
        self.home.mkdir()
        self.bin.mkdir()
        for name in _UTILITIES:
            (self.bin / name).symlink_to(shutil.which(name))
        self.env = {"HOME": str(self.home), "PATH": str(self.bin), "SHELL": "/bin/sh", "LANG": "C.UTF-8"}
        self.profile("")

    def argv(self, *_):
        variables = map("=".join, self.env.items())
        return [sys.executable, "-IS", "-c", _NEW_SESSION, "env", "-i", *variables, self._sh]

    def profile(self, text):
        """Write the start-up file of `sh`. It first undoes the system's changes to PATH."""
        (self.home / ".profile").write_text(f"PATH={shlex.quote(str(self.bin))}\n{text}\n")

    def program(self, path, script):
        """Write a shell script to `path`, which is a name on the PATH or else below the home folder."""
        file = self.home / path if "/" in path else self.bin / path
        file.parent.mkdir(parents=True, exist_ok=True)
        file.unlink(missing_ok=True)
        file.write_text(f"#!/bin/sh\n{script}\n")
        file.chmod(0o755)
        return file

    def pretend(self, system, processor, glibc=""):
        self.program("uname", f"case $1 in -s) echo {system} ;; -m) echo {processor} ;; -n) echo box; esac")
        self.program("getconf", f'[ "$1" = LONG_BIT ] && echo 64 || echo {glibc}')

    def add_python_and_tmux(self):
        (self.bin / "python3").symlink_to(os.path.realpath(sys.executable))
        self.program("tmux", "echo tmux 3.3a")
