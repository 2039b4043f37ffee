"""A run whose steps add features to a program, and whose verifier tries them, with real git and checks."""

import json
import re
import sys

from fleettrio.runs.git.repository import Repository
from fleettrio.runs.runner.agents import Progress
from tests.support.nights import DONE, UnconfinedNight

CHECK = 'bad=0; for t in tests/*.sh; do sh "$t" || { echo "FAIL $t"; bad=1; }; done; exit $bad'
BASE = """mkdir tests lib; echo 'for f in lib/*.sh; do . "./$f"; done; "run_$1"' > shop.sh
echo 'run_0() { echo 0; }' > lib/0.sh; echo 'test "$(sh shop.sh 0)" = 0' > tests/test_0.sh"""
FLAWS = {
    "omitted": "echo 'half_{n}() {{ echo {n}; }}' > lib/{n}.sh",
    "stub": "echo 'run_{n}() {{ echo TODO; }}' > lib/{n}.sh",
    "uncalled": "echo 'run_{n}() {{ echo {n}; }}' > feature_{n}.sh",
}


def feature(n):
    return f"echo 'run_{n}() {{ echo {n}; }}' > lib/{n}.sh"


def gap_test(n, body=""):
    body = body or f'test "$(sh shop.sh {n})" = {n}'
    return f"echo '{body}' > tests/test_gap_{n}.sh"


def report(numbers, gaps=()):
    lines = (f"Task {n}: " + (f"gap: test_gap_{n}: it does not print {n}" if n in gaps else "done") for n in numbers)
    return Progress(answer="I have tried them.\n" + "\n".join(lines))


def profile(flaws, hopeless, log):
    """Return a daemon's profile `shop`, which plays all three roles, and logs the first word of each prompt."""
    work = "".join(f"'Print {n}.'*) {FLAWS[flaw].format(n=n)} ;;\n" for n, flaw in flaws.items())
    script = f"""prompt=$(sed -n 's/^│ //p'); answer=Done.; echo "${{prompt%% *}}" >> {log}
implement() {{ echo "run_$1() {{ echo $1; }}" > lib/$1.sh; }}
numbers() {{ printf '%s\\n' "$prompt" | sed -n "s/$1/\\1/p"; }}
case $prompt in
{work}Print*) implement $(numbers '^Print \\([0-9]*\\)\\.$') ;;
Verify*) for n in $(numbers '^=== Task \\([0-9]*\\) ===$'); do
    test="test \\"\\$(sh shop.sh $n)\\" = $n"; verdict=done
    sh -c "$test" || {{ echo "$test" > tests/test_gap_$n.sh; verdict="gap: test_gap_$n: it does not print $n"; }}
    answer=$(printf '%s\\n' "$answer" "Task $n: $verdict")
done ;;
*) for n in $(numbers '^Task \\([0-9]*\\): gap.*'); do test $n = {hopeless} || implement $n; done ;;
esac
until {sys.executable} -P -m fleettrio reply "$FLEETTRIO_MSG_ID" "$answer" --key "$FLEETTRIO_MSG_ID"; do sleep 0.2; done
"""
    command = json.dumps(["sh", "-c", script], ensure_ascii=False)
    return f'[[profile]]\nname = "shop"\ncommand = {command}\nruntime = "process"\nroots = ["/"]\n'


class ShopNight(UnconfinedNight):
    """`flaws` has a key of `FLAWS` by task. A test replaces an agent by assigning `author`, `verifier` or `repairer`.

    `turns` has the role and the profile of each prompt that opens a conversation.
    """

    def __init__(self, folder, monkeypatch, flaws=(), *, chain=False, tasks=3, check=CHECK, **options):
        self.flaws = dict(flaws)
        self.turns = []
        self._roles = {}
        after = {n: [n - 1] for n in range(2, tasks + 1)} if chain else None
        options = {"verify": True, "settle": True, "base": BASE, "text": "Print {}."} | options
        super().__init__(folder, monkeypatch, self._answer, tasks=tasks, after=after, check=check, **options)

    def author(self, n, _profile, _prompt):
        return FLAWS[self.flaws[n]].format(n=n) if n in self.flaws else feature(n), DONE

    def verifier(self, numbers, _profile, _prompt):
        gaps = [n for n in numbers if n in self.flaws]
        return "; ".join([":", *map(gap_test, gaps)]), report(numbers, gaps)

    def repairer(self, numbers, _profile, _prompt):
        return "; ".join(map(feature, numbers)), Progress(answer="Completed.")

    def roles(self):
        return [role for role, _ in self.turns]

    def verdicts(self):
        return {task.n: task.verified for task in self.finish().tasks}

    def files(self, commit=""):
        commit = commit or self.store.run().combined.commit
        return set(Repository(self.store.folder).objects.git("ls-tree", "-r", "--name-only", commit).split())

    def _answer(self, profile, prompt):
        numbers = [*map(int, re.findall(r"=== Task (\d+) ===", prompt))]
        opened = {
            "author": (found := re.match(r"Print (\d+)", prompt)) and int(found[1]),
            "verifier": prompt.startswith("Verify") and numbers,
            "repairer": prompt.startswith("A verifier") and numbers,
        }
        for role, subject in opened.items():
            if subject:
                self._roles[profile] = role, subject
                self.turns.append((role, profile))
        role, subject = self._roles[profile]
        return getattr(self, role)(subject, profile, prompt)
