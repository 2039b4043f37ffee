"""A scripted agent for runs, and the commands that tests of runs share."""

import json
import re
import sys
import time

from fleettrio.schema.runs import ListRuns, ShowRun
from fleettrio.testing.hosts import unconfined_options
from fleettrio.testing.waiting import wait_until

CHECK = "! grep -qsvx v1 src/app.py && ! test -e broken && ! test -e left -a -e right"
"""Also fails if the source file of `new_project` is broken, or a run would not start."""
_SCRIPT = f"""
reply() {{ echo "$ANSWER" | {sys.executable} -P -m fleettrio reply "$FLEETTRIO_MSG_ID" - "$@"; }}
ANSWER='Done. All tests pass.'
prompt=$(cat)
line=$(printf '%s\\n' "${{prompt##*Now do this:}}" "$prompt" | sed -n 's/.*DO: //p' | head -n 1)
part() {{
    text=$(printf '%s\\n' "DO: $line" | sed -n "s/.*$1: //p" | sed -E 's/ (FIX|MERGE): .*//')
    eval "$text"
}}
case $prompt in
    *'This task is finished, but'*'Your work so far'*) ;;
    *'This task is finished, but'*) part MERGE ;;
    *'Your work so far'*) part FIX ;;
    *'is being merged into your files'*) part MERGE; part DO ;;
    *) part DO ;;
esac
reply
"""


def profile(name, **env):
    """Its agents run parts of the line `DO: work FIX: repair MERGE: merge`, from the last follow-up or else the task.

    A settlement runs only `merge`, and any other merge runs it before `work`. An absent part does nothing.
    """
    variables = ", ".join(f"{key} = {json.dumps(value)}" for key, value in env.items())
    return f"""
[[profile]]
name = "{name}"
command = ["sh", "-c", {json.dumps(_SCRIPT)}]
runtime = "process"
roots = ["/"]
max = 40
env = {{ {variables} }}
"""


QUIET_PROFILE = profile("scripted")
"""Leaves the heartbeats at their default, which suffices unless a test waits for one."""
PROFILE = "[timers]\nbeat_s = 1\n" + QUIET_PROFILE

TESTS = 'for test in tests/*; do sh "$test" || { echo "FAILED $test"; exit 1; }; done'
_VERIFIER_SCRIPT = f"""
verdict=done
if mkdir "$(sed -n 's/.*ONCE: \\([^ ]*\\).*/\\1/p' | head -n 1)"; then
    echo 'test -e fixed' > tests/test_fixed.sh
    verdict='gap: test_fixed: the file is missing'
fi
{sys.executable} -P -m fleettrio reply "$FLEETTRIO_MSG_ID" "Task 1: $verdict"
"""
VERIFIER = f"""
[[profile]]
name = "verifier"
command = ["sh", "-c", {json.dumps(_VERIFIER_SCRIPT)}]
runtime = "process"
roots = ["/"]
"""
"""Finds a gap in task 1 once for each `ONCE: FOLDER` in its text, and says `done` afterwards."""
VERIFIED = ("--check", TESTS, "--verify", "verifier", "--attempts", "1")


def run(host, repo, tasks, *options, agents="scripted"):
    """Start the run `tasks` from a file outside the repository, and return the command's outcome."""
    (file := repo.folder.parent / "tasks.md").write_text("".join(f"- {task}\n" for task in tasks))
    return host.cli("run", str(file), "--with", agents, *unconfined_options(), *options, cwd=repo.folder, limit_s=300)


def shown(host, repo):
    """Return the project's newest run, as the host that works on it has it."""
    with host.client() as client:
        runs = client.call("run.list", ListRuns(project=repo.git("rev-list", "--max-parents=0", "HEAD"))).runs
        return client.call("run.show", ShowRun("", runs[0].id))


def await_run(host, repo, condition=lambda view: view.summary.state == "finished", limit_s=600):
    request = ShowRun("", shown(host, repo).summary.id)
    with host.client() as client:

        def is_reached():
            time.sleep(0.3)
            return condition(client.call("run.show", request))

        try:
            wait_until("the run has got that far", is_reached, limit_s)
        finally:
            print(client.call("run.show", request), host.last_words())


def review(host, repo, *arguments):
    """Return the exit code and the report."""
    done = host.cli("review", *arguments, "--json", cwd=repo.folder, limit_s=300)
    assert done.out, done.err
    return done.code, done.json()


def advice(host, repo, *arguments):
    """Return the exit code of `review`, and the commands that it advises below its table."""
    done = host.cli("review", *arguments, cwd=repo.folder, limit_s=300)
    print("$ fleettrio review", *arguments, f"\n{done.err}{done.text}")
    return done.code, re.findall(r"(?m)^\w[^:\n]*: ((?:git|fleettrio) .*)$", done.text.rpartition("\n\n")[2])


def changed(repo, base, commit):
    return repo.git("diff", "--name-only", base, commit).split()
