"""A destination, name or path never becomes an option or a command."""

import json
import subprocess
import sys

import pytest

from fleettrio.cli.main import run
from fleettrio.config.paths import resolve_paths
from fleettrio.ssh.links import operator_script
from fleettrio.ssh.shell import MARKER, Login, framed, is_destination

HOSTILE = [
    *("-oProxyCommand=touch%20x", "-F", "ann@-oProxyCommand=x", "ssh://-oX", "ssh://ann@[-x]", ""),
    *("box touch x", "box;x", "box'x", 'box"x', "$(x)", "`x`", "box|x", "box&x", "box>x", "box\nx", "box\n", "box\\"),
]


@pytest.mark.parametrize("text", HOSTILE)
def test_hostile_destination_or_name_is_refused_before_ssh_runs(text, tmp_path, monkeypatch):
    monkeypatch.setenv("FLEETTRIO_HOME", str(tmp_path / "home"))
    monkeypatch.setenv("PATH", "")
    attempts = (["--", text], ["box", f"--name={text}"], ["box", f"--host={text}"])
    assert [run(["connect", *words]) for words in attempts] == [2] * 3
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize("text", ["box", "a-b_c.d", "ann@192.0.2.7", "fe80::1%eth0", "CORP\\ann@box", "ssh://a@box:22"])
def test_ssh_reads_a_valid_destination_as_one_with_the_links_options(text, tmp_path):
    (config := tmp_path / "config").write_text(
        "RemoteCommand tmux\nRequestTTY force\nForwardAgent yes\nLocalForward 1 a:1"
    )
    argv = Login(resolve_paths({"FLEETTRIO_HOME": str(tmp_path)}), text).argv("-G", "-F", str(config))
    settings = dict(line.split(" ", 1) for line in subprocess.check_output(argv, text=True).splitlines())
    assert is_destination(text)
    assert (settings["requesttty"], settings["forwardagent"]) == ("false", "no")
    assert not settings.keys() & {"remotecommand", "localforward"}


def test_words_and_input_reach_the_program_unchanged(tmp_path):
    (token := tmp_path / "it's a $(token)").write_text("secret\n")
    program = "import json, os, sys; print(json.dumps([sys.argv[1:], os.environ['FLEETTRIO_TOKEN'], input()]))"
    with subprocess.Popen(["sh"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, cwd=tmp_path) as shell:
        shell.stdin.write(framed(operator_script((sys.executable, "-c", program), str(token), *HOSTILE)))
        shell.stdin.flush()
        assert shell.stdout.readline() == MARKER
        assert json.loads(shell.communicate(b"touch x\n")[0]) == [HOSTILE, "secret", "touch x"]
    assert list(tmp_path.iterdir()) == [token]
