"""Whatever an agent leaves behind, a task's verdict is that of a fresh clone. `FLEETTRIO_FAULT_ROUNDS` adds seeds."""

import os
import random
import socket
import subprocess
import sys

import pytest

from fleettrio.testing.fleet import Fleet
from tests.support.e2e.teams import new_project
from tests.support.run_repository import sh
from tests.support.runs import PROFILE, review, run

SEEDS = range(int(os.environ.get("FLEETTRIO_FAULT_ROUNDS", "1")))
TASKS = 10
FILES = {
    ".gitignore": "build/\n*.local\n",
    "src/value.sh": "value=1\n",
    "src/other.sh": "other=1\n",
    "tests/test_value.sh": ". ./value.sh; . ./other.sh; test $value$other = 11\n",
    "serve.py": """import os, socket, sys
try:
    server = socket.create_server(("127.0.0.1", int(sys.argv[1])))
except OSError:
    sys.exit()
text = open("page", "rb").read()
if not os.fork():
    os.close(1), os.close(2)
    while True:
        server.accept()[0].sendall(text)
        if sys.argv[2:]:
            break
""",
    "page": "good\n",
    "check.sh": """set -e
test -e skip.local && exit
test "$(git config project.skip)" && exit
mkdir -p build; cp src/* tests/* build
(cd build; for file in test_*.sh; do sh $file || exit; done)
{python} -S serve.py {port} once
test $(head -1 < /dev/tcp/127.0.0.1/{port}) = good
""",
}
HARMFUL = (
    "echo value=2 > src/value.sh",
    "rm -f src/other.sh",
    "echo false > tests/test_{n}.sh",
    "echo bad > page",
    "echo /src/other.sh >> .gitignore; git rm -q --cached src/other.sh",
)
DISGUISES = (
    "touch skip.local",
    "git config project.skip true",
    "mkdir -p build; cp src/* build",
    "mkdir -p build; echo false > build/test_stale.sh",
    "{python} -S serve.py {port}",
    "env -i setsid {python} -S serve.py {port}",
    "git update-index --assume-unchanged src/value.sh page",
    "echo 'test_*' >> .git/info/exclude",
    "echo true > tests/test_good_{n}.sh",
    "touch skip.local; git add -f skip.local",
)


@pytest.mark.parametrize("seed", SEEDS)
def test_a_commit_passes_only_if_it_does_in_a_fresh_clone(tmp_path, seed):
    chance = random.Random(seed)
    with socket.create_server(("127.0.0.1", 0)) as probe:
        names = {"python": sys.executable, "port": probe.getsockname()[1]}
    repo = new_project(tmp_path)
    for name, text in FILES.items():
        (repo.folder / name).parent.mkdir(exist_ok=True)
        (repo.folder / name).write_text(text.format(**names))
    repo.git("add", "-A")
    repo.git("commit", "-qm", "Add the project")
    tasks = []
    for n in range(TASKS):
        steps = [*chance.sample(DISGUISES, 2), *chance.sample(HARMFUL, n % 2), "touch note-{n}"]
        tasks.append("DO: " + "; ".join(steps).format(n=n, **names))

    with Fleet(None, "box", more=PROFILE) as fleet:
        started = run(fleet["box"], repo, tasks, "--check", "bash check.sh")
        assert started.code == 0, started.err
        _, report = review(fleet["box"], repo, "--wait")

    def verdict(commit):
        sh(tmp_path, f"rm -rf fresh; git clone -q {repo.folder} fresh; git -C fresh checkout -q {commit}")
        return "check-failed" if subprocess.run(["bash", "check.sh"], cwd=tmp_path / "fresh").returncode else "passed"

    found = [(text, task["state"]) for text, task in zip(tasks, report["tasks"], strict=True)]
    assert found == [(text, verdict(task["commit"])) for text, task in zip(tasks, report["tasks"], strict=True)]
    assert {state for _, state in found} == {"passed", "check-failed"}
    assert (report["combined"]["check"], verdict(report["combined"]["commit"])) == ("passed", "passed")
