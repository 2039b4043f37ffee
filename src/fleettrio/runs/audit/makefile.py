"""Find the commands that a Makefile or justfile runs for some goals, without running it."""

import fnmatch
import re
from collections.abc import Callable

_DEFINE = re.compile(r"^define (\S+).*\n((?s:.*?))^endef", re.MULTILINE)
_VARIABLE = re.compile(r"(?:[^\s:=]+ *: +)?(?:(export|override) +)?([\w.-]+)\s*[:+?!]*=\s*(.*)")
_RULE = re.compile(r"([^:#\s][^:#]*)::?([^;#]*)(?:;(.*))?")
_REFERENCE = re.compile(r"\$[({](?:call )?([\w.-]+)(?::([^=(){}]*)=([^(){}]*)|,([^(){}]*))?[)}]|\{\{ *(\w+) *\}\}")
_AFFECT_ALL = ("SHELL", ".SHELLFLAGS", "MAKEFLAGS")
_MAX_LINE = 20_000


class Makefile:
    """Both branches of a conditional are taken, and a variable has all the values that it is ever given."""

    def __init__(self, path: str, find: Callable[[str], str], read: Callable[[str], str]) -> None:
        self.files = [path]
        self._variables: dict[str, str] = {}
        self._exported: list[str] = []
        self._rules: list[tuple[str, str, list[str]]] = []
        for source in self.files:
            for name in self._parse(read(source)):
                if (found := find(name)) and found not in self.files:
                    self.files.append(found)

    def commands(self, goals: list[str]) -> list[str]:
        """Return the settings that affect every recipe, and the recipes of `goals` and of their prerequisites."""
        rules = [(self._expand(targets).split(), needs, recipe) for targets, needs, recipe in self._rules]
        ordinary = (name for targets, _, _ in rules for name in targets if not re.match(r"\.[A-Z]|.*%", name))
        default = self._variables.get(".DEFAULT_GOAL") or next(ordinary, "")
        queue = [*(goals or [default]), ".IGNORE", ".ONESHELL"]
        names = (name for name in self._variables if name in _AFFECT_ALL or name in self._exported)
        found = [self._expand(f"{name}=$({name})") for name in names]
        left = dict(enumerate(rules))
        for goal in queue:
            matching = [at for at, (targets, _, _) in left.items() if any(_matches(goal, one) for one in targets)]
            if goal.startswith((".IGNORE", ".ONESHELL")):
                if matching:
                    found.append(goal)
            elif "test" in goal and goal not in goals:
                found.append(f": {goal}")
            for at in matching:
                _, needs, recipe = left.pop(at)
                needed = self._expand(needs)
                queue += [name for name in dict.fromkeys(needed.split()) if name not in queue]
                if goal in goals and recipe:
                    found.append(f"{goal}:")  # a second recipe replaces the first
                found += [self._expand(line).replace("$^", needed) for line in recipe]
        return found

    def _parse(self, text: str) -> list[str]:
        """Record rules and variables, and return the names of included files."""
        self._variables |= _DEFINE.findall(text)
        included = []
        recipe: list[str] = []
        for line in _DEFINE.sub("", text).replace("\\\n", " ").split("\n"):
            if not line.startswith("\t") and (variable := _VARIABLE.match(line)):
                value = variable[3].partition(" #")[0]
                self._variables[variable[2]] = f"{self._variables.get(variable[2], '')} {value}".strip()
                if variable[1] == "export":
                    self._exported.append(variable[2])
            elif line.startswith(("\t", " ")) or (re.match(r"else\b", line) and recipe):
                recipe.append(line)
            elif re.match(r"[-s]?include ", line):
                included += self._expand(line).split()[1:]
            elif rule := _RULE.match(line):
                recipe = [rule[3]] if rule[3] else []
                self._rules.append((rule[1], rule[2], recipe))
        return included

    def _expand(self, text: str) -> str:
        for _ in range(8):
            if len(text) < _MAX_LINE:
                text = _REFERENCE.sub(self._value, text, count=100)
        return text

    def _value(self, reference: re.Match[str]) -> str:
        name = reference[1] or reference[5]
        value = self._variables.get(name, "make" if name == "MAKE" else reference[0])[:_MAX_LINE]
        if reference[2] is None or name not in self._variables:
            return f"{value} {reference[4]}" if reference[4] and name in self._variables else value
        start, _, end = reference[2].rpartition("%")
        pattern = reference[3] if "%" in reference[3] else f"%{reference[3]}"
        return " ".join(pattern.replace("%", word.removeprefix(start).removesuffix(end)) for word in value.split())


def _matches(goal: str, target: str) -> bool:
    return goal == target or ("%" in target and goal[:1] != "." and fnmatch.fnmatchcase(goal, target.replace("%", "*")))
