"""A client's version is found in what it prints, also behind a wrapper."""

import os

import psutil
import pytest

from fleettrio.integrations.harnesses import versions
from fleettrio.testing.waiting import wait_until


@pytest.fixture
def ask(tmp_path):
    return lambda client, script: versions.ask_version(client, ["sh", "-c", script, client], os.environ, tmp_path)


@pytest.mark.parametrize(
    ("client", "printed", "version"),
    [
        ("claude", "2.1.361 (Claude Code)", "2.1.361"),
        ("codex", "codex-cli 0.183.0-alpha.2", "0.183.0"),
        ("opencode", "opencode v2.2.5", "2.2.5"),
        ("opencode", "1.19.6", "1.19.6"),
        ("copilot", "GitHub Copilot CLI 1.0.102.\nVersion 2.0.0 is available.", "1.0.102"),
        ("pi", "Now using node v26.1.0 (npm v11.2.0)\napi 3.0.0\n1.12.0", "1.12.0"),
        ("claude", "10.20.30.40 is the proxy\n2.1.361 (Claude Code)", "2.1.361"),
        ("claude", "starting claude with node 26.1.0", ""),
    ],
)
def test_only_the_version_of_the_client_counts(ask, client, printed, version):
    assert ask(client, f"[ $1 = --version ] && echo '{printed}'") == version


def test_program_that_fails_or_is_missing_has_no_version(ask, tmp_path):
    assert ask("pi", "echo pi 1.2.3 is not installed; exit 1") == ""
    assert versions.ask_version("pi", [str(tmp_path / "pi")], os.environ, tmp_path) == ""


def test_program_that_does_not_answer_is_ended_with_its_children(ask, tmp_path, monkeypatch):
    def has_ended():
        try:
            return psutil.Process(int((tmp_path / "pid").read_text())).status() == psutil.STATUS_ZOMBIE
        except psutil.NoSuchProcess:
            return True

    wait = versions.subprocess.Popen.wait

    def expire(program, timeout=None):
        wait_until("the child runs", (tmp_path / "pid").exists)
        return wait(program, timeout and 0)

    monkeypatch.setattr(versions.subprocess.Popen, "wait", expire)
    assert ask("pi", "sleep 600 & echo $! > new; mv new pid; wait") == ""
    wait_until("the child has ended", has_ended)
