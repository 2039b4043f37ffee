"""A task is merged only if HEAD has its change now, and in its place."""

from unittest.mock import Mock

import pytest

from fleettrio.git.projects.packs import opened
from fleettrio.runs.git import command
from fleettrio.runs.laptop.merged import standings
from fleettrio.schema.runs import Combined, Part, RunResults, RunSummary
from tests.support.repositories import Repo
from tests.support.run_repository import sh

HELPERS = r"""
save() { git add -A; git commit -q --allow-empty -m own; }
guard() { sed -i "/def $1(/i @login_required" views; }
squash() { git merge -q --squash $1; save; }
merge() { git merge -q --no-ff --no-edit $1; }
revert() { git revert -n "$@" HEAD; save; }
"""
BASE = {
    "views": "".join(f"def {name}():\n    pass\n\n" for name in ("list", "edit", "drop")),
    "settings": "name = shop\ntimeout = 10\nlevel = info\n",
    "log": "- First release.\n",
    "old": "unused\n",
}
FEATURE = "seq -f 'line %g' 30 > feature; echo note > notes"
MERGED, REVERTED, ABSENT = "merged", "reverted", "absent"
LISTS = {
    ("guard list", "guard edit"): {
        "merge t1": [MERGED, ABSENT],
        "squash t2": [ABSENT, MERGED],
        "guard drop; save": [ABSENT, ABSENT],
        "merge all; revert -m 1": [REVERTED, REVERTED],
        "squash all; revert; guard drop; save": [REVERTED, REVERTED],
        "squash all; revert; revert": [MERGED, MERGED],
        "merge t1; merge t2; revert -m 1": [MERGED, REVERTED],
        "git merge -q -s ours --no-edit all": [REVERTED, REVERTED],
        "git cherry-pick t1 t2; sed -i s/login_required/staff_only/ views; save": [MERGED, MERGED],
        "squash all; sed -i '1i import os' views; save; git mv views pages; save": [MERGED, MERGED],
    },
    ("sed -i s/10/30/ settings", "git rm -q old"): {
        "sed -i s/10/60/ settings; save": [ABSENT, ABSENT],
        "squash all; sed -i s/30/60/ settings; save; sed -i s/60/90/ settings; save": [MERGED, MERGED],
        "squash all; sed -i s/30/60/ settings; save; sed -i s/60/10/ settings; save": [REVERTED, MERGED],
        "squash all; revert": [REVERTED, REVERTED],
        "echo debug >> settings; save; squash all; sed -i 's/$/\\r/' settings; save": [MERGED, MERGED],
    },
    (FEATURE, "echo '- Added the feature.' >> log"): {
        "merge all; git rm -q notes; save": [MERGED, MERGED],
        "merge all; git rm -q feature; save": [REVERTED, MERGED],
        "git checkout t1 notes; echo '- Added the other feature.' >> log; save": [ABSENT, ABSENT],
        "git merge -q --squash all; sed -i s/'line 7'/corrected/ feature; save": [MERGED, MERGED],
        "squash all; echo '- Added more.' >> log; save; sed -i /feature/d log; save": [MERGED, REVERTED],
    },
    ("printf '\\0a' > image; touch empty", "chmod +x old"): {
        "touch other; printf '\\0b' > image; save": [ABSENT, ABSENT],
        "squash all; printf b >> image; save": [MERGED, MERGED],
        "squash all; revert": [REVERTED, ABSENT],
        "squash all; echo more | tee empty >> old; save": [MERGED, MERGED],
        "merge all; revert -m 1": [REVERTED, REVERTED],
    },
}
PLANS = {
    ("printf 'def a():\\n    return 1\\n' >> views", "printf 'def b():\\n    return 2\\n' >> views"): {
        "merge all; { sed '/def a/,+1d' views; grep -A1 'def a' views; } > new; mv new views; save": [MERGED, MERGED],
        "squash all; { tail -n 4 views; head -n -4 views; } > new; mv new views; save": [MERGED, MERGED],
    },
    ("sed -i s/10/30/ settings", "sed -i s/30/auto/ settings"): {
        "squash all": [MERGED, MERGED],
        "squash t1": [MERGED, ABSENT],
        "merge all; revert -m 1": [ABSENT, REVERTED],
    },
    (FEATURE, "git rm -q notes"): {
        "touch own; save": [ABSENT, ABSENT],
        "squash t1": [MERGED, ABSENT],
        "squash all": [MERGED, MERGED],
        "merge all; revert -m 1": [REVERTED, ABSENT],
    },
}


def results_of(base, tip, parts):
    summary = dict.fromkeys(RunSummary.__struct_fields__) | {"base": base, "combined": Combined(commit=tip)}
    known = {"summary": RunSummary(**summary), "head": base, "parts": parts}
    return RunResults(**dict.fromkeys(RunResults.__struct_fields__) | known)


@pytest.mark.parametrize(("table", "is_plan"), [(LISTS, False), (PLANS, True)], ids=["lists", "plans"])
def test_what_head_has_of_two_tasks(tmp_path, table, is_plan):
    repo = Repo.new(tmp_path / "shop", **BASE)
    base = repo.head
    sh(repo.folder, "git config user.name A; git config user.email a@b.test")
    found = {}
    for tasks, cases in table.items():
        sh(repo.folder, f"{HELPERS} git switch -qC t1 {base}; {tasks[0]}; save")
        sh(repo.folder, f"{HELPERS} git switch -qC t2 {'t1' if is_plan else base}; {tasks[1]}; save")
        sh(repo.folder, f"{HELPERS} git switch -qC all {base}; merge t1; merge t2")
        first, second, tip = repo.git("rev-parse", "t1", "t2", "all").split()
        parts = [
            Part(n=1, key="", state="succeeded", origin=base, commit=first, final=tip),
            Part(n=2, key="", state="succeeded", origin=first if is_plan else base, commit=second, final=tip),
        ]
        parts[1].after = [0] * is_plan
        results = results_of(base, tip, parts)
        for line in cases:
            sh(repo.folder, f"{HELPERS} git switch -qC main {base}; {line}")
            with opened(repo.folder) as scratch:
                found.setdefault(tasks, {})[line] = standings(scratch, results)
    assert found == table


def test_later_commits_and_a_repeated_question_add_no_comparisons(tmp_path, monkeypatch):
    repo = Repo.new(tmp_path / "shop", **BASE)
    base = repo.head
    sh(repo.folder, f"{HELPERS} git config user.name A; git config user.email a@b.test; guard list; save")
    results = results_of(base, repo.head, [Part(n=1, key="", state="succeeded", origin=base, commit=repo.head)])
    monkeypatch.setattr(command, "_Process", started := Mock(wraps=command._Process))
    counts = []
    for commits in 1, 10:
        sh(repo.folder, f"{HELPERS} for n in $(seq {commits}); do sed -i 's/^@.*/&x/' views; save; done")
        with opened(repo.folder) as scratch:
            for _ in range(2):
                started.reset_mock()
                assert standings(scratch, results) == [MERGED]
                counts.append(started.call_count)
    assert counts == [counts[0], 1] * 2
