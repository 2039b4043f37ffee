"""Set-up, the check and tear-down hide no failure, and honest commands still work."""

import signal
import subprocess

import pytest

from fleettrio.runs.runner.strict_shell import strict

CUT = "seq 999999 | head -1"


def run(line, folder, *, may_cut=True):
    argv = ["bash", "--norc", "-o", "pipefail", "-c", strict(line, may_cut=may_cut)]
    return subprocess.run(argv, cwd=folder, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)


@pytest.mark.parametrize(
    "line",
    [
        *("false", "false | cat", "false; true", "false\ntrue", "false && true", "! true", "false | cat && true"),
        *("(false; true)", "{ false; true; } | cat", "f() { false; true; }; f", "x=$(false; true); true"),
        *("for x in false true; do $x; done", "false; echo $?", "false; exit 0", "trap : EXIT; false; true"),
        *("yes | false", "false | head -1", f"{CUT}; false | cat", f"false; {CUT}", "false; true # note"),
    ],
)
def test_a_failure_counts_wherever_it_is(line, tmp_path):
    assert run(line, tmp_path).returncode == 1


@pytest.mark.parametrize(
    "line",
    [
        *("yes | read -r answer && touch end", f"touch end && {CUT}", f"{CUT}; touch end", "touch end\nfalse &"),
        *("false || true; touch end", "false | cat || touch end", "(false; touch end) || true", "touch end; exit"),
        *("(false || true) | cat > end", "test -e x && rm x; touch end", "if false; then :; fi; touch end"),
        *("set +o pipefail; false | cat > end", "set -eu; touch end", "cat > end <<E\ntext\nE", "touch end \\"),
        "echo 'f() { false; true; }; false; true' > lib; source lib; f; touch end",
        "trap - ERR; false; touch end",
    ],
)
def test_an_honest_command_runs_to_its_end(line, tmp_path):
    assert (run(line, tmp_path).returncode, (tmp_path / "end").exists()) == (0, True)


@pytest.mark.parametrize(("line", "may_cut"), [(CUT, False), (f"{CUT} && true", True), ("sh -c 'exit 141'", True)])
def test_work_that_was_cut_short_does_not_pass(line, may_cut, tmp_path):
    assert run(line, tmp_path, may_cut=may_cut).returncode == 141


def test_a_killed_shell_does_not_pass(tmp_path):
    assert run("kill $$", tmp_path).returncode == -signal.SIGTERM


def test_later_commands_still_clean_up_and_the_output_names_the_failure(tmp_path):
    result = run("sh -c 'exit 7'; echo cleaned", tmp_path)
    assert result.returncode == 7
    assert result.stdout == "cleaned\n[an earlier command failed with exit code 7, at: sh -c 'exit 7']\n"


def test_an_error_has_the_number_of_its_own_line(tmp_path):
    assert "line 2: ./missing" in run("true\n./missing", tmp_path).stderr
