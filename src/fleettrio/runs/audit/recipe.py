"""Follow command lines through Makefiles, package scripts and shell scripts, to what they run."""

import fnmatch
import itertools
import json
import posixpath
import re
from collections.abc import Iterable, Sequence

from fleettrio.runs.audit.makefile import Makefile
from fleettrio.runs.audit.names import BUILD, RUNNERS, is_source, is_test, is_test_case
from fleettrio.runs.audit.trees import Tree

INSTALLS = re.compile(
    r"^[^;|&\n]*\b(?:pip3?|uv|apt|apt-get|apk|brew|gem|cargo|go|npm) (?:-\S+ )*(?:install|add) [^;|&\n]*$", re.MULTILINE
)
_PRINTS = re.compile(r"(?:echo|printf) [^;|>]*$")
_COMPILES = re.compile(r"(?:\S*[/-])?(?:g?cc|[cg]\+\+|clang\S*|ar|ld|javac|rustc|\$[({](?:CC|CXX|AR|LD)[)}]) [^;|]*$")
_LAUNCHER = re.compile(
    r"-.*|\w+=.*|\$.*|[\d.]+[smh]?|!|if|then|else|elif|do|while|until|source|env|time|timeout|nice|exec|command|sudo|run"
    r"|xargs|(ba|da|z)?sh|python[\d.]*|node|tsx|ts-node|deno|ruby|perl|php|lua|uvx?|poetry|pipenv|pdm|hatch|[np]+x|bunx"
    r"|bundle|cargo|go|coverage|nyc|c8|cross-env|xvfb-run|"
)
"""Words after which the program is still to come."""
_MAKEFILES = {
    "make": ("GNUmakefile", "makefile", "Makefile"),
    "gmake": ("GNUmakefile", "makefile", "Makefile"),
    "just": ("justfile", "Justfile", ".justfile"),
}
_PACKAGERS = ("npm", "pnpm", "yarn", "bun", "turbo", "lerna", "nx", "run-s", "run-p", "npm-run-all", "concurrently")
_WORKSPACES = re.compile(r"-w|-ws|-r|-F|--recursive|--filter.*|-*workspace.*|turbo|lerna|nx")
_SETTINGS_NAMES = {
    "tsc": ("ts", "js"),
    "fmt": ("rustfmt",),
    "clippy": ("clippy", "lints"),
    "golangci-lint": ("golangci",),
    "lint-imports": ("importlinter",),
    "pre-commit": ("pre-commit-config",),
    **dict.fromkeys(("git", "docker", "test", "build", "install", "sync", "version", "python-version"), ()),
}
"""The names under which a program keeps settings of the check, if they are not its own."""
_EXAMINES = re.compile(r"\b(?:grep|diff|cmp|assert\w*) |(?:\[|\btest) +\"?\$\(")
_TOOLING = re.compile(r"(?i)(?<![a-z])(?:(?:run)?tests?|checks?|lint|ci|verify|setup|scripts?|tools|hack)(?![a-z])")
_PRODUCT = re.compile(r"(^|/)(src|lib|app|cmd|pkg)/|(^|/)(__main__|main|app|index|cli|server)\.\w+\Z")
_MAX_DEPTH = 30


def steps(script: str) -> list[str]:
    """Split shell code into commands, without what only installs or prints, and without a compiler's usual input."""
    found = []
    for line in re.sub(r"(?m)(^|\s)#(?!!).*", "", script.replace("\\\n", " ")).split("\n"):
        for part in line.split("&&"):
            step = " ".join(part.split()).lstrip("@+")
            if _COMPILES.match(step):
                found += [word for word in step.split() if re.search("test|NDEBUG", word)]
            elif step and not INSTALLS.match(step) and not _PRINTS.match(step):
                found.append(step)
    last = script.strip().rpartition("\n")
    if last[0] and _PRINTS.match(last[2]):  # the last command gives the exit code
        found.append("echo")
    return found


class Recipe:
    """What `commands` run, from `folder`. `packages` are the folders that a command for all workspaces visits."""

    def __init__(self, tree: Tree, commands: Sequence[str], folder: str, packages: Iterable[str] = ()) -> None:
        self.scripts: set[str] = set()
        """The files that are run, or that an option names as settings."""
        self.parts: dict[str, list[str]] = {}
        """The steps that are taken from each Makefile and `package.json`."""
        self.tools = set(RUNNERS)
        self._tree = tree
        self._packages = sorted(packages)
        self._seen: set[tuple[str, str]] = set()
        self._depth = 0
        for command in commands:
            self._shell(command, _join(folder))

    def _first(self, path: str, part: str) -> bool:
        known = (path, part) in self._seen
        self._seen.add((path, part))
        return not known and self._depth < _MAX_DEPTH

    def _find(self, name: str, *folders: str) -> str:
        return next((path for folder in folders if self._tree.has(path := _join(folder, name))), "")

    def _shell(self, text: str, folder: str, script: str = "") -> None:
        # What a test runs, or what has its output examined, is the product.
        tests = is_test(script) or bool(_EXAMINES.search(text))
        text = re.sub(r"(?m)(^|\s)#.*", "", text.replace("\\\n", " "))
        text = re.sub(r"(?:\$\(dirname [^()]*\)|\$\{[^{}]*\}|\$\(\w+\)|\$\w+)\"?(?=/)", ".", text)
        text = re.sub(r"\d?>+&? *[^\s;&|()]+|<", " ", text)
        folders = [folder]
        self._depth += 1
        for command in re.findall(r"[()]|[^()\n;&|`]+", text):
            words = re.sub("[\"']", "", command).lstrip("@+-{ \t").split()
            if command == "(":
                folders.append(folders[-1])
            elif command == ")":
                folders = folders[:-1] or folders
            elif words in (["cd", "-"], ["popd"]):
                folders[-1] = folder
            elif words[:1] in (["cd"], ["pushd"]):
                moved = _join(folders[-1], words[-1])
                folders[-1] = folders[-1] if moved.startswith(("..", "/")) or "$" in moved else moved
            else:
                self._command(words, (folders[-1], posixpath.dirname(script) if script else folders[-1]), tests)
        self._depth -= 1

    def _command(self, words: list[str], folders: tuple[str, str], tests: bool) -> None:
        settings = _option(words, "-c", "-p", "--config", "--config-file", "--rcfile", "--project")
        if re.search(r"\.(toml|ini|cfg|json|ya?ml)\Z|rc\Z|conf", settings) and (path := self._find(settings, *folders)):
            self.scripts.add(path)
        for at, word in enumerate(words):
            name = posixpath.basename(word)
            previous = words[at - 1] if at else ""
            if name in _MAKEFILES:
                return self._make(name, words[at + 1 :], folders[0])
            if name in _PACKAGERS:
                return self._package(words[at:], folders[0], tests)
            if _LAUNCHER.fullmatch(name) or word.startswith("-") or "=" in word:
                continue
            path = self._find(f"{word.replace('.', '/')}.py" if previous == "-m" else word, *folders)
            if path:
                self._script(path, folders[0], tests)
            elif "/" not in word or "bin/" in word:
                self.tools.update(_SETTINGS_NAMES.get(name, (name,)))
            if not re.fullmatch(r"--[\w-]+|-[WXIro]", previous):
                break
        return None

    def _script(self, path: str, folder: str, tests: bool) -> None:
        product = (tests or _PRODUCT.search(path)) and not _TOOLING.search(path)
        if product or is_test_case(path) or not self._first(path, ""):
            return
        if not BUILD.search(path) or "." not in posixpath.basename(path):
            self.scripts.add(path)
        text = self._tree.text(path)
        if re.match(r"#!.*sh\b", text) or path.endswith("sh") or not (is_source(path) or text.startswith("#!")):
            self._shell(text, folder, path)

    def _make(self, program: str, words: list[str], folder: str) -> None:
        moved = _option(words, "-C", "--directory")
        named = _option(words, "-f", "--file", "--justfile")
        folder = _join(folder, moved)
        path = next(
            filter(None, (self._find(name, folder) for name in ([named] if named else _MAKEFILES[program]))), ""
        )
        if not path or not self._first(path, " ".join(words)):
            return
        makefile = Makefile(path, lambda name: self._find(name, folder), self._tree.text)
        goals = [word for word in words if word not in (moved, named) and not re.match(r"[-\d$]|.*=", word)]
        # make does nothing for a goal that exists as a file.
        self.scripts.update(found for goal in goals if "." not in goal and (found := self._find(goal, folder)))
        for line in makefile.commands(goals):
            for source in makefile.files:
                self.parts.setdefault(source, []).extend(steps(line))
            self._shell(line, folder)

    def _package(self, words: list[str], folder: str, tests: bool) -> None:
        folder = _join(folder, _option(words, "--prefix", "-C", "--dir", "--cwd"))
        names = [word.removeprefix("npm:") for word in words[1:] if not word.startswith("-")]
        if "t" in names:
            names.append("test")
        if not names or names[0] in ("ci", "i", "install"):
            names += ["install", "prepare"]
        above = [folder.rsplit("/", up)[0] for up in range(folder.count("/") + 1)]
        paths = [self._find("package.json", *above, "")]
        if any(map(_WORKSPACES.fullmatch, words)):
            paths += [self._find("package.json", one) for one in self._packages]
        patterns = [f"{when}{name}" for name in names for when in ("pre", "", "post")]
        for path in filter(None, paths):
            for name, script in _package_scripts(self._tree.text(path)).items():
                if any(fnmatch.fnmatchcase(name, pattern) for pattern in patterns) and self._first(path, name):
                    self.parts.setdefault(path, []).extend(steps(script))
                    self._shell(script, posixpath.dirname(path))
        if words[0] != "npm" or words[1:2] == ["exec"]:  # the others also run installed programs
            self._command(words[1:], (folder, folder), tests)


def _join(*parts: str) -> str:
    path = posixpath.normpath(posixpath.join(*parts))
    return "" if path == "." else path


def _option(words: list[str], *names: str) -> str:
    """Return the value of the first option with one of `names`."""
    split = [part for word in words for part in word.split("=", 1)]
    return next((value for name, value in itertools.pairwise(split) if name in names), "")


def _package_scripts(text: str) -> dict[str, str]:
    try:
        return {name: str(script) for name, script in sorted(json.loads(text)["scripts"].items())}
    except ValueError, LookupError, TypeError, AttributeError, RecursionError:
        return {}
