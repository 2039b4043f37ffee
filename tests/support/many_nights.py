"""A person who runs one task file night after night, and does random things with git in between."""

import contextlib
import dataclasses
import itertools
import json
import random
import re
import subprocess
import sys

from tests.support.repositories import Repo

PLACES = 40
_AGENT = r"""
import os, re, subprocess, sys
from pathlib import Path
prompt = sys.stdin.read()
def edit(name, change):
    Path(name).write_text(change(Path(name).read_text()))
for name in ("CHANGES", "views"):
    edit(name, lambda text: re.sub(r"(?m)^[<=>]{7}.*\n", "", text))
    edit(name, lambda text: "".join(dict.fromkeys(text.splitlines(True))) if name == "CHANGES" else text)
failed = []
if (own := re.search(r"Step (\d+) (\w+)", prompt)) and "This task is finished, but" not in prompt:
    n, kind = own.groups()
    asked = re.findall(r"Correction (\d+)", prompt)
    broken = Path(".broken").read_text().split()
    if (asked[-1] if "Now do this" in prompt else n) in broken:
        failed = ["--failed"]
    else:
        for each in asked:
            Path(f"correction.{each}").write_text(f"corrected {each}\n")
        if kind in ("file", "both"):
            Path(f"step.{n}").write_text(f"def step{n}():\n    return True\n")
        if kind in ("log", "both") and f"step {n}." not in Path("CHANGES").read_text():
            edit("CHANGES", lambda text: f"{text}- Added the step {n}.\n")
        if kind == "guard":
            edit("views", lambda text: re.sub(rf"(@guard\n)?(def view{n}\()", r"@guard\n\2", text))
command = [sys.executable, "-P", "-m", "fleettrio", "reply", os.environ["FLEETTRIO_MSG_ID"], "Done.", *failed]
subprocess.run(command, check=True)
"""
PROFILE = f"""
[[profile]]
name = "scripted"
command = {json.dumps([sys.executable, "-S", "-c", _AGENT])}
runtime = "process"
roots = ["/"]
"""


@dataclasses.dataclass
class Item:
    """An item of the file. Its agent adds a file, a line of the changelog, both, a decorator, or nothing."""

    n: int
    kind: str
    after: list
    is_ticked: bool = False
    was_dropped: bool = False
    corrections: set = dataclasses.field(default_factory=set)

    def is_in(self, repo):
        def text(name):
            return (repo.folder / name).read_text() if (repo.folder / name).exists() else ""

        has_file = f"def step{self.n}(" in text(f"step.{self.n}") + text(f"moved.{self.n}")
        has_line = f"step {self.n}." in text("CHANGES")
        has_guard = f"@guard\ndef view{self.n}(" in text("views")
        return {"file": has_file, "log": has_line, "both": has_file and has_line, "guard": has_guard}.get(self.kind)

    def missing_corrections(self, repo):
        return {each for each in self.corrections if not (repo.folder / f"correction.{each}").exists()}


class Person:
    """Plays a seed on `host`, and follows each hint that it gets. `story` has what it did."""

    def __init__(self, host, folder, seed):
        self.host = host
        self.random = random.Random(seed)
        self.story = []
        views = "".join(f"def view{n}():\n    return True\n\n" for n in range(PLACES))
        self.repo = Repo.new(folder / "shop", CHANGES=f"# Project {seed}\n", views=views, _broken="")
        self.file = folder / "tasks.md"
        self.serials = itertools.count(1)
        self.is_plan = self.random.random() < 0.6
        self.items = []
        self.merges = []
        """The commits before and after each merge."""
        self.name = ""
        for _ in range(self.random.randint(3, 5)):
            self.add()

    def cli(self, *words):
        done = self.host.cli(*words, cwd=self.repo.folder, limit_s=300)
        self.story.append(
            f"$ fleettrio {' '.join(words)} -> {done.code}\n{done.err}{done.text * ('--json' not in words)}"
        )
        assert "Traceback" not in done.err
        return done

    def git(self, *words):
        """Return whether it worked. A conflict changes nothing."""
        self.story.append(f"$ git {' '.join(words)}")
        try:
            self.repo.git(*words)
        except subprocess.CalledProcessError:
            self.story.append("  (failed)")
            with contextlib.suppress(subprocess.CalledProcessError):
                self.repo.git(words[0], "--abort")
            self.repo.git("reset", "-q", "--hard")
            return False
        return True

    def edit(self, name, change):
        path = self.repo.folder / name
        path.write_text(change(path.read_text()))

    def commit(self, what):
        self.story.append(f"commit: {what}")
        self.repo.commit(0, "person")

    def maybe(self, chance):
        return self.random.random() < chance

    # --- the evening

    def add(self):
        kind = self.random.choice(("file", "log", "both", "guard", "guard", "idle"))
        after = self.random.sample(self.items, min(len(self.items), self.random.choice((0, 1, 1, 2)))) * self.is_plan
        self.items.append(Item(next(self.serials), kind, [item.n for item in after]))

    def edit_file(self):
        item = self.random.choice(self.items)
        action = self.random.choice(("add", "add", "add", "remove", "tick", "untick", "move"))
        if action == "add":
            self.add()
        elif action == "remove" and self.items[1:]:
            self.items.remove(item)
        elif action == "move":
            self.random.shuffle(self.items)
        else:
            item.is_ticked = action == "tick"

    def start(self):
        """Return the command's options, and the text of each task that it has started, by the number of its item."""
        broken = [str(each) for each in range(1, PLACES) if self.maybe(0.2)]
        self.edit(".broken", lambda _: " ".join(broken))
        self.commit(f"these fail: {broken}")
        options = ["--with", "scripted:2", "--attempts", "1"] * (not self.name) + ["--new"] * self.maybe(0.1)
        while True:
            positions = {item.n: at for at, item in enumerate(self.items, 1)}
            text = ""
            for item in self.items:
                after = ", ".join(str(positions[n]) for n in item.after if n in positions)
                text += f"- [{' x'[item.is_ticked]}] Step {item.n} {item.kind}\n" + f"  After: {after}\n" * bool(after)
            self.file.write_text(text)
            self.story.append(text)
            if all(item.is_ticked for item in self.items):
                self.add()
                continue
            shown = self.cli("run", str(self.file), "--dry-run", "--json", *options).json()["tasks"]
            done = self.cli("run", str(self.file), "--json", *options)
            said = " ".join(done.err.split())
            assert [task["title"] for task in shown] == [
                task["title"] for task in (done.json()["tasks"] if done.text else [])
            ]
            if not done.code:
                self.name = done.json()["run"]
                return options, {int(task["title"].split()[1]): task["text"] for task in shown}
            if "no task remains" in said:
                return options, {}
            if dropped := re.search(r"builds on 'Step (\d+)", said):
                next(item for item in self.items if item.n == int(dropped[1])).is_ticked = True
            else:
                assert ("lacks its finished work" in said, "--new" in said, "--new" in options) == (True, True, False)
                options.append("--new")

    # --- the morning

    def item_of(self, task):
        n = int(re.search(r"Step (\d+)", task["title"])[1])
        return next(item for item in self.items if item.n == n)

    def decide(self):
        """Correct and drop some tasks. Return the tasks."""
        report = self.cli("review", "--wait", "--json").json()
        corrections = {}
        for _ in range(self.random.choice((0, 0, 1, 2, 3))):
            task = self.random.choice(report["tasks"])
            text = next(self.serials)
            is_drop = self.maybe(0.35)
            change = ["--drop"] if is_drop else ["--again", f"Correction {text}"]
            done = self.cli("review", str(task["n"]), *change, "--wait", "--json")
            if done.text:
                is_new = len(done.json()["tasks"]) > len(report["tasks"])
                report = done.json()
                corrections |= {} if is_drop else {text: report["tasks"][-1]["n"] if is_new else task["n"]}
        tasks = {task["n"]: task for task in report["tasks"]}
        for text, n in corrections.items():
            self.item_of(tasks[n]).corrections |= set() if tasks[n]["combined"] == "dropped" else {text}
        for task in tasks.values():
            self.item_of(task).was_dropped |= task["combined"] == "dropped" and task["title"].startswith("Step")
        return report

    def merge(self, report):
        before = self.repo.head
        way = self.random.choice(("advice", "advice", "merge", "squash", "squash", "rebase", "branch", "pick", "none"))
        branch = report["combined"]["branch"]
        branches = [task["branch"] for task in report["tasks"] if task["branch"] and task["combined"] == "yes"]
        if not branch or way == "none":
            return
        if way == "advice":
            advice = self.cli("review").text
            if "review --update" in advice:
                advice = self.cli("review", "--update").text
            assert self.git("merge", "--ff-only", re.search(r"git merge (\S+)", advice)[1])
        elif way == "merge":
            self.git("merge", "--no-ff", branch)
        elif way == "rebase":
            self.repo.git("switch", "-qC", "copy", branch)
            is_rebased = self.git("rebase", "main")
            self.repo.git("switch", "-q", "main")
            assert self.git("merge", "--ff-only", "copy" if is_rebased else "main")
        elif way == "branch":
            self.git("merge", self.random.choice(branches))
        elif self.git("merge", "--squash", branch if way == "squash" else self.random.choice(branches)):
            self.commit("the squash")
        self.merges.append((before, self.repo.head))

    def work(self):
        """Make one commit of the person's own."""
        merged = [item for item in self.items if item.is_in(self.repo)]
        action = self.random.choice(("log", "decoy", *("edit", "rename", "take out", "revert") * bool(merged)))
        n = self.random.choice(merged).n if merged else 0
        step = next((path.name for path in self.repo.folder.glob(f"[sm]*.{n}")), "")
        if action == "log":
            self.edit("CHANGES", lambda text: f"{text}- Added the thing {next(self.serials)}.\n")
        elif action == "decoy":
            place = f"def view{self.random.randrange(PLACES - 4, PLACES)}("
            self.edit("views", lambda text: text.replace(f"@guard\n{place}", place).replace(place, f"@guard\n{place}"))
        elif action == "edit":
            self.edit("CHANGES", lambda text: text.replace(f"Added the step {n}.", f"There is now a step {n}."))
            for name in filter(None, [step]):
                self.edit(name, lambda text: text.replace("return True", "return False"))
        elif action == "rename" and step.startswith("step"):
            self.repo.git("mv", step, f"moved.{n}")
        elif action == "take out":
            self.edit("CHANGES", lambda text: re.sub(rf".* step {n}\.\n", "", text))
            self.edit("views", lambda text: text.replace(f"@guard\ndef view{n}(", f"def view{n}("))
            for name in filter(None, [step]):
                (self.repo.folder / name).unlink()
        elif action == "revert":
            before, after = self.random.choice(self.merges)
            whole = self.repo.git("commit-tree", "-p", before, "-m", "all of a merge", f"{after}^{{tree}}")
            self.git("revert", "-n", whole)
        self.commit(f"{action} {n}")

    def prune(self):
        advice = self.cli("review").text
        if self.maybe(0.3):
            assert self.cli("prune", f"run:{self.name}", "--yes").code == 0
        elif "prune --yes" in advice or self.maybe(0.5):
            self.cli("prune", "--yes")
            assert "prune --yes" not in advice or not self.repo.git("branch", "--list", f"run/{self.name}/all")
