"""The copy that `connect` of a release installed is recognised and upgraded. Nothing is downloaded."""

import os
import subprocess
import sys
import sysconfig

import pytest

from fleettrio import __version__
from fleettrio.cli.ssh.sides import There
from fleettrio.ssh.probe import probe
from tests.compat.releases import since, version_of
from tests.support.ssh.local import LocalLogin

INSTALL = """
import pathlib, shutil, sys, psutil
from fleettrio.config.paths import resolve_paths
from fleettrio.deploy.downloads.child import Reporter
from fleettrio.ssh import bundle, install, probe, shell

class Login(shell.Login):
    def argv(self, *_):
        return sys.argv[2:]

bundle.install_wheels = lambda folder, *_, **__: shutil.copytree(psutil.__path__[0], folder / "psutil")
probe._USUAL_FOLDERS = ()
login = Login(resolve_paths({"FLEETTRIO_HOME": sys.argv[1]}), "box")
login.folder = pathlib.Path.cwd()
install.install(login, probe.probe(login), Reporter())
"""


@pytest.mark.release
@since("0.4")
def test_released_copy_is_whole_and_becomes_the_previous_build(released, current, tmp_path):
    box = LocalLogin(tmp_path)
    box.add_python_and_tmux()
    box.env["PYTHONPATH"] = sysconfig.get_path("purelib")
    builds = []
    for installation, version in ((released, version_of(released)), (current, __version__)):
        command = [sys.executable, "-P", "-c", INSTALL, tmp_path / "laptop", *box.argv()]
        subprocess.run(command, env={**os.environ, "PYTHONPATH": str(installation)}, cwd=box.home, check=True)
        machine = probe(box)
        assert (machine.command, machine.is_users_own) == ((f"{box.data}/current/bin/fleettrio",), False)
        assert (machine.copy_version, There(box, machine).describe().version) == (version, version)
        builds.append((box.data / "current").resolve())
    assert (box.data / "previous").resolve(strict=True) == builds[0] != builds[1]
