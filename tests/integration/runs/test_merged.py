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
        "squash all; revert": [REVERTED, REVERTED],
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
        "merge all; revert -m 1": [REVERTED, REVERTED],
    },
    (FEATURE, "git rm -q notes"): {
        "touch own; save": [ABSENT, ABSENT],
        "squash t1": [MERGED, ABSENT],
        "squash all": [MERGED, MERGED],
        "merge all; revert -m 1": [REVERTED, REVERTED],
    },
    (FEATURE, "sed -i '/line 7/d' feature"): {
        "squash t1": [MERGED, ABSENT],
        "merge t1": [MERGED, ABSENT],
        "squash t1; sed -i s/'line 7'/corrected/ feature; save": [MERGED, ABSENT],
        "squash t1; revert": [REVERTED, ABSENT],
        "squash t1; revert; revert": [MERGED, ABSENT],
        "squash all": [MERGED, MERGED],
        "squash t1; git cherry-pick t2; revert": [MERGED, REVERTED],
    },
    (FEATURE, "sed -i s/'line 7'/corrected/ feature"): {
        "squash t1": [MERGED, ABSENT],
        "squash all": [MERGED, MERGED],
    },
    (FEATURE, "sed -i 11,30d feature; echo more >> log"): {
        "echo more >> log; save": [ABSENT, ABSENT],
        "squash t1; echo more >> log; save": [MERGED, ABSENT],
        "squash all": [MERGED, MERGED],
    },
}
KINDS_BASE = {
    "windows": "one\r\ntwo\r\n",
    "code": "if ready:\n    start()\nstop()\n\nitems = [\n    first,\n]\nend()\n",
    "names": "a\nb\nc\nd\ne\n",
    "settings": "name = shop\ndebug = true\nlevel = info\n",
    "rows": "".join(f"row {n}\n" for n in range(50)),
    "long": "".join(f"row {n} {'x' * 30}\n" for n in range(16_000)),
    "image": "\0a",
    'odd "na\tme': "a\nb\nc\n",
}
KINDS = {
    "line ends": ("windows", "s/\\r//", "s/one/uno/"),
    "indentation": ("code", "s/^stop/    stop/", "s/^stop/  stop/"),
    "blank line": ("code", "/^$/d", "s/^$/pause()/"),
    "punctuation": ("code", "s/^]/],/", "s/^]/];/"),
    "byte order mark": ("names", "1s/^/\\xef\\xbb\\xbf/", "1s/a/z/"),
    "order": ("names", "1,2d;$a b\\na", "1,2d;$a a\\nb"),
    "deletion": ("settings", "/debug/d", "s/true/verbose/"),
    "replacement": ("settings", "s/true/false/", "/debug/a debug = false"),
    "repeated line": ("names", "2a x\\nx\\nx", "2a x"),
    "long file": ("long", "s/^row 9000 /new /", "s/^row 9000 /other /"),
    "quoted name": ("odd*", "s/b/x/", "s/b/y/"),
}
"""A file, and the `sed` scripts of a task and of a user who makes a similar change."""
PORTIONS = {
    "git rm -q settings": {"git mv settings options; save": [ABSENT], "echo own > settings; save": [ABSENT]},
    "git mv settings options": {"touch own; save": [ABSENT], "squash task": [MERGED]},
    "chmod +x code; echo more >> code": {"echo more >> code; save": [ABSENT], "squash task; revert": [REVERTED]},
    "seq 30 > new; echo more >> code": {"git checkout task new; save": [ABSENT]},
    "seq 30 > new; printf b >> image": {"git checkout task new; save": [ABSENT]},
    "seq 30 > new": {"seq 29 > new; save; revert": [REVERTED], "seq 5 > new; save": [ABSENT]},
    "sed -i '1,40c short' rows": {"sed -i 1,40d rows; save": [ABSENT]},
    "sed -i /a/d names": {"sed -i '/a/d;$a a' names; save": [ABSENT]},
    "sed -i '1a x' names": {"sed -i '4a x' names; save; revert": [ABSENT]},
    "sed -i /debug/d settings": {
        "squash task; printf 'more\\ndebug = true\\n' >> settings; save": [MERGED],
        "squash task; sed -i '1a own' settings; save": [MERGED],
        "sed -i '1a own' settings; save; sed -i /debug/d settings; save": [MERGED],
        "squash task; revert; sed -i s/true/verbose/ settings; save": [REVERTED],
    },
    "mkdir lib; git update-index --add --cacheinfo 160000,$(git rev-parse base),lib; echo more >> code": {
        "echo more >> code; save": [ABSENT],
        "squash task": [MERGED],
    },
}


def results_of(base, tip, parts, start=""):
    summary = dict.fromkeys(RunSummary.__struct_fields__) | {"base": base, "combined": Combined(commit=tip)}
    known = {"summary": RunSummary(**summary), "head": start or base, "parts": parts}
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


class Shop:
    """A repository in which each scenario starts from a named commit."""

    def __init__(self, folder, files):
        self.repo = Repo.new(folder / "shop", **files)
        self.base = self.repo.head
        sh(self.repo.folder, "git config user.name A; git config user.email a@b.test; git tag base")

    def make(self, branch, script, start="base"):
        sh(self.repo.folder, f"{HELPERS} git switch -qC {branch} {start}; {script}")
        return self.repo.head

    def judge(self, results, cases, start="base"):
        heads = {script: self.make("main", script, start) for script in cases}
        with opened(self.repo.folder) as scratch:
            return {script: standings(scratch, results, head) for script, head in heads.items()}


def part_of(origin, commit, final, *carriers, after=()):
    commits = {"origin": origin, "commit": commit, "final": final, "carriers": list(carriers)}
    return Part(n=1, key="", state="succeeded", after=list(after), **commits)


def test_each_kind_of_change_is_told_from_a_similar_one(tmp_path):
    shop = Shop(tmp_path, KINDS_BASE)
    for kind, (file, task, similar) in KINDS.items():
        commit = shop.make("task", f"sed -i '{task}' {file}; save")
        results = results_of(shop.base, commit, [part_of(shop.base, commit, commit)])
        edit = f"echo own >> {file}; save"
        cases = {
            "touch own; save": [ABSENT],
            f"sed -i '{similar}' {file}; save": [ABSENT],
            f"sed -i '{task}' {file}; {edit}": [MERGED],
            f"squash task; {edit}; git checkout base -- {file}; {edit}": [REVERTED],
        }
        assert shop.judge(results, cases) == cases, kind


def test_a_portion_of_a_change_is_not_the_change(tmp_path):
    shop = Shop(tmp_path, KINDS_BASE)
    for task, cases in PORTIONS.items():
        commit = shop.make("task", f"{task}; save")
        results = results_of(shop.base, commit, [part_of(shop.base, commit, commit)])
        assert shop.judge(results, cases) == cases, task


def test_a_carrier_shows_that_a_part_has_arrived(tmp_path):
    shop = Shop(tmp_path, BASE)
    first = shop.make("t1", f"{FEATURE}; save")
    second = shop.make("t2", "sed -i '/line 7/d' feature; save", "t1")
    earlier = shop.make("earlier", "git checkout t1 .; git commit -qm first")
    tip = shop.make("all", "git checkout t2 .; git commit -qm folded")
    lacking = "1" * len(tip)
    parts = [part_of(shop.base, first, tip, lacking, earlier, tip), part_of(first, second, tip, tip, after=[0])]
    cases = {
        "merge earlier": [MERGED, ABSENT],
        "squash earlier": [MERGED, ABSENT],
        "merge all": [MERGED, MERGED],
        "merge all; revert -m 1": [REVERTED, REVERTED],
        "git merge -q -s ours --no-edit all": [REVERTED, REVERTED],
    }
    assert shop.judge(results_of(shop.base, tip, parts), cases) == cases
    unfetched = [part_of(shop.base, lacking, tip, tip)]
    cases = {"merge all": [MERGED], "touch own; save": [ABSENT]}
    assert shop.judge(results_of(shop.base, tip, unfetched), cases) == cases


def test_after_an_update_only_the_lines_of_the_series_count(tmp_path):
    shop = Shop(tmp_path, BASE)
    reworded = shop.make("t1", "sed -i s/10/30/ settings; echo more >> log; save")
    other = shop.make("t2", "echo debug >> settings; save")
    start = shop.make("user", "sed -i s/10/60/ settings; echo more >> log; save")
    first = shop.make("first", "sed -i 's/60/max(30, 60)/' settings; save", "user")
    tip = shop.make("all", "echo debug >> settings; save", "first")
    parts = [part_of(shop.base, reworded, tip, first), part_of(shop.base, other, tip, tip)]
    cases = {
        "true": [ABSENT, ABSENT],
        "echo debug >> settings; save": [ABSENT, MERGED],
        "git commit -q --amend -m amended": [ABSENT, ABSENT],
        "merge all": [MERGED, MERGED],
        "git merge -q --squash all; git commit -qm squashed": [MERGED, MERGED],
        "git merge -q --squash first; git commit -qm squashed": [MERGED, ABSENT],
        "git merge -q --squash all; git commit -qm squashed; revert": [REVERTED, REVERTED],
    }
    assert shop.judge(results_of(shop.base, tip, parts, start), cases, "user") == cases

    # The agent has taken the user's side, so the series has nothing of the first part.
    tip = shop.make("all", "echo debug >> settings; save", "user")
    parts = [part_of(shop.base, reworded, tip), part_of(shop.base, other, tip, tip)]
    cases = {"true": [ABSENT, ABSENT], "touch own; save": [ABSENT, ABSENT], "merge all": [ABSENT, MERGED]}
    assert shop.judge(results_of(shop.base, tip, parts, start), cases, "user") == cases


def test_a_part_that_was_reverted_before_an_update_stays_reverted(tmp_path):
    shop = Shop(tmp_path, BASE)
    reverted = shop.make("t1", "sed -i s/shop/store/ settings; save")
    other = shop.make("t2", "echo debug >> settings; save")
    start = shop.make("user", "git merge -q --squash t1; git commit -qm squashed; revert")
    tip = shop.make("all", "git cherry-pick t2", "user")
    parts = [part_of(shop.base, reverted, tip), part_of(shop.base, other, tip, tip)]
    cases = {"true": [REVERTED, ABSENT], "merge all": [REVERTED, MERGED]}
    assert shop.judge(results_of(shop.base, tip, parts, start), cases, "user") == cases


def test_a_follow_up_that_removes_an_equal_line_replaces_no_other_task(tmp_path):
    shop = Shop(tmp_path, BASE)
    other = shop.make("t1", "guard list; save")
    first = shop.make("t2", "guard drop; echo more >> log; save")
    second = shop.make("t3", "git checkout base views; echo again >> log; save", "t2")
    tip = shop.make("all", "git cherry-pick t1", "t3")
    parts = [part_of(shop.base, other, tip), part_of(shop.base, first, tip), part_of(first, second, tip, after=[1])]
    heads = [shop.make("main", "squash t3"), shop.make("main", "squash all")]
    with opened(shop.repo.folder) as scratch:
        found = [standings(scratch, results_of(shop.base, tip, parts), head) for head in heads]
    assert found == [[ABSENT, MERGED, MERGED], [MERGED, MERGED, MERGED]]


def test_a_branch_that_has_lost_the_base(tmp_path):
    shop = Shop(tmp_path, BASE)
    base = shop.make("start", "echo mistake > local; save")
    removal = shop.make("t1", "git rm -q local; save", "start")
    feature = shop.make("t2", f"{FEATURE}; save", "start")
    parts = [part_of(base, removal, removal), part_of(base, feature, feature)]
    cases = {
        "true": [ABSENT, ABSENT],
        "echo mistake > local; touch own; save": [ABSENT, ABSENT],
        "echo mistake > local; touch own; save; git cherry-pick t1 t2": [MERGED, MERGED],
    }
    assert shop.judge(results_of(base, None, parts), cases) == cases


def test_a_blob_that_the_clone_lacks_affects_only_its_part(tmp_path):
    shop = Shop(tmp_path, BASE)
    commits = [shop.make(f"t{n}", f"seq {n} 30 > file{n}; save") for n in range(2)]
    shop.make("main", "squash t1; echo own >> file1; git rm -q old; echo other > new; save")
    for blob in shop.repo.git("rev-parse", "t0:file0", "base:old").split():
        (shop.repo.folder / ".git/objects" / blob[:2] / blob[2:]).unlink()
    parts = [part_of(shop.base, commit, commit) for commit in commits]
    with opened(shop.repo.folder) as scratch:
        assert standings(scratch, results_of(shop.base, None, parts)) == [ABSENT, MERGED]


def test_more_parts_start_no_more_processes(tmp_path, monkeypatch):
    shop = Shop(tmp_path, BASE)
    commits = [shop.make(f"t{n}", f"seq {n} 30 > file{n}; save") for n in range(6)]
    shop.make("main", "git cherry-pick t0 t1 t2 t3 t4 t5; sed -i s/20/twenty/ file*; save")
    monkeypatch.setattr(command, "_Process", started := Mock(wraps=command._Process))
    counts = []
    for count in 1, 6:
        parts = [part_of(shop.base, commit, commit, commit) for commit in commits[:count]]
        with opened(shop.repo.folder) as scratch:
            started.reset_mock()
            assert standings(scratch, results_of(shop.base, None, parts)) == [MERGED] * count
            counts.append(started.call_count)
    assert counts[0] == counts[1]
