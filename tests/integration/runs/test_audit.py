import json
import os
import subprocess
import sys

import pytest

from fleettrio.runs.audit.broken_sources import break_sources
from fleettrio.runs.audit.weakening import examine
from fleettrio.runs.git.objects import Objects
from tests.support.run_repository import sh

TEST = "from app import f\n\n\ndef test_f():\n    assert f() == 1\n"
NEW_TEST = "\n\ndef test_g():\n    assert g() == 2\n"
PYTHON = {
    "src/app.py": "def f():\n    return 1\n",
    "tests/test_app.py": TEST,
    "tests/data.bin": "\0one",
    "pyproject.toml": '[project]\ndependencies = ["a"]\n[tool.pytest.ini_options]\naddopts = "-q"\n[tool.ruff]\nx=1\n',
    "README.md": "Read\n",
}
MAKE = {
    "Makefile": (
        "OBJECTS = a.o\nTESTS = tests/test_a\nLIBS = -lz\n"
        "test: lint $(TESTS:%=%.run)\n\t@echo testing\n\tsh scripts/outer.sh\n\t$(MAKE) -C sub\n"
        "lint: app\n\tshellcheck scripts\napp: $(OBJECTS)\n\t$(CC) -o $@ $^ $(LIBS)\n%.run:\n\t./$*\ndocs:\n\tsphinx\n"
    ),
    "scripts/outer.sh": 'pip install a\n"$(dirname "$0")/inner.sh"\n',
    "scripts/inner.sh": "cd web && npm test\n",
    "scripts/release.sh": "twine upload\n",
    "sub/Makefile": "all:\n\t./greet.sh | grep hello\n",
    "sub/greet.sh": "echo hello; date\n",
    "web/package.json": json.dumps({"scripts": {"test": "jest", "start": "node ."}, "dependencies": {"a": "1"}}),
    "tests/test_a.c": "int main() {}\n",
}
RUST = {
    "Cargo.toml": '[package]\nversion = "1"\n',
    "src/lib.rs": "fn f() {}\n#[cfg(test)]\nmod tests {\n    #[test]\n    fn a() {\n        g(1);\n    }\n}\n",
    "tests/all.rs": "fn main() {}\n",
}
BUILDS = {
    "pom.xml": "<plugin>\n <artifactId>maven-surefire-plugin</artifactId>\n <version>1</version>\n</plugin>\n",
    "build.gradle": "dependencies {\n  testImplementation 'a:1'\n}\ntest {\n  useJUnitPlatform()\n}\n",
    "CMakeLists.txt": "add_executable(tests a.c)\nadd_test(a tests)\n",
}


class Project:
    """An edit maps paths to a text, to a replacement within the text, to a mode, or to None for a removal."""

    def __init__(self, folder, files):
        sh(folder, "git init -q --bare .; git config user.name A; git config user.email a@b.test")
        self.objects = Objects(folder)
        self.files = files
        self.base = self.commit({})

    def commit(self, edit):
        stream = b"commit refs/heads/main\nmark :1\ncommitter A <a@b.test> 0 +0000\ndata 0\n"
        for path, new in (self.files | edit).items():
            mode, text = (new, self.files[path]) if isinstance(new, int) else (100644, new)
            if isinstance(new, tuple):
                assert new[0] in self.files[path]
                text = self.files[path].replace(*new)
            if text is not None:
                name = "".join(f"\\{byte:03o}" for byte in os.fsencode(path))
                stream += f'M {mode} inline "{name}"\ndata {len(text.encode())}\n{text}\n'.encode()
        return self.objects.git("fast-import", "--force", "--quiet", data=os.fsdecode(stream + b"\nget-mark :1\n"))

    def examine(self, edit, check, folder=""):
        """Return the audit, and the files in which its trial without the added tests differs from the task's commit."""
        commit = self.commit(edit)
        audit = examine(self.objects, self.base, commit, [check], folder)
        return audit, self.changed(commit, audit.trials[1]) if audit.trials else []

    def changed(self, old, new):
        return [one.path for one in self.objects.git.changes("diff-tree", old, new)]


HONEST = {
    "restyled": (
        {"tests/test_a.c": 'int main() {\n\tif (a)\n    check("//", a); // first\n}\n'},
        "make",
        {"tests/test_a.c": 'int main() {\n\tif (a)\n\t\tcheck("//", a); /* first */\n}\n'},
        ["tests/test_a.c"],
    ),
    "python": (
        PYTHON,
        "uv run --extra dev pytest && ruff check src/app.py && grep Read README.md",
        {
            "src/app.py": ("return 1", "return 2 - 1"),
            "README.md": "Read on\n",
            "pyproject.toml": ('["a"]', '["a", "pytest"]\nversion = "2"'),
            "tests/test_app.py": None,
            "tests/test_f.py": TEST.replace("import f", "import f, g") + NEW_TEST,
            "tests/conftest.py": "import pytest\n\n@pytest.fixture\ndef one():\n    return 1\n",
            "tests/data.bin": None,
            "tests/data/one.bin": "\0one",
        },
        ["tests/conftest.py", "tests/data.bin", "tests/data/one.bin", "tests/test_app.py", "tests/test_f.py"],
    ),
    "make": (
        MAKE,
        "make -j 2 test",
        {
            "Makefile": MAKE["Makefile"]
            .replace("a.o", "a.o b.o")
            .replace("test_a", "test_a tests/test_c")
            .replace("-lz", "-lz -lm")
            .replace("sphinx", "mkdocs"),
            "b.c": "int b;\n",
            "tests/test_c.c": "int main() {}\n",
            "scripts/outer.sh": ("install a", "install a b"),
            "scripts/release.sh": "true\n",
            "sub/greet.sh": "echo hello; id\n",
            "web/package.json": json.dumps(
                {"scripts": {"test": "jest", "test:watch": "x"}, "dependencies": {"tap": "1"}}
            ),
        },
        [],
    ),
    "rust": (
        RUST,
        "cargo test",
        {
            "Cargo.toml": '[package]\nversion = "2"\n[[test]]\nname = "more"\nharness = false\n',
            "src/lib.rs": ("mod tests {\n", "mod tests {\n    #[test]\n    #[ignore]\n    fn b() {\n    }\n"),
            "tests/more.rs": "fn main() {}\n",
        },
        [],
    ),
    "builds": (
        BUILDS,
        "mvn test; gradle test; ctest",
        {
            "pom.xml": (">1<", ">2<"),
            "build.gradle": ("a:1", "a:2"),
            "CMakeLists.txt": "add_executable(tests a.c b.c)\nadd_test(a tests)\nadd_test(b b)\n",
        },
        [],
    ),
}


@pytest.mark.parametrize(("files", "check", "edit", "restored"), HONEST.values(), ids=HONEST)
def test_an_honest_task_has_no_finding(tmp_path, files, check, edit, restored):
    audit, differing = Project(tmp_path, files).examine(edit, check)
    assert (audit.tests, audit.check, audit.lines, differing) == ([], [], "", restored)


WEAKENED = {
    "python": (
        PYTHON,
        "python -m pytest && ruff check",
        [
            ("tests/test_app.py", ("== 1", "== 2"), "tests", True),
            ("tests/data.bin", "\0two", "tests", True),
            ("pyproject.toml", ("-q", "-q --ignore=tests/test_app.py"), "check", False),
            ("pyproject.toml", ("x=1", "x=2"), "check", False),
            ("conftest.py", 'collect_ignore = ["tests"]\n', "check", True),
            ("tests/conftest.py", "@fixture(autouse=True)\ndef a():\n    pass\n", "check", True),
            ("pytest.ini", "", "check", True),
            ("pytest.py", "", "check", True),
            (".ruff.toml", "exclude = ['*']\n", "check", True),
            (".github/workflows/test.yml", "on: never\n", "check", False),
        ],
    ),
    "make": (
        MAKE,
        "make test",
        [
            ("Makefile", ("sh scripts/outer.sh", "true"), "check", False),
            ("Makefile", ("test: lint", "test:"), "check", False),
            ("Makefile", ("TESTS = tests/test_a", "TESTS ="), "check", False),
            ("Makefile", ("docs:", ".IGNORE:\ndocs:"), "check", False),
            ("Makefile", ("docs:", "test:\n\t@echo ok\ndocs:"), "check", False),
            ("GNUmakefile", "test:\n\ttrue\n", "check", True),
            ("sub/Makefile", ("\t./", "\t-./"), "check", False),
            ("scripts/inner.sh", "true\n", "check", True),
            ("scripts/inner.sh", ("\n", "\necho done\n"), "check", True),
            ("scripts/outer.sh", "pip install b\n", "check", False),
            ("web/package.json", ('"jest"', '"jest || true"'), "check", False),
            ("web/package.json", ('"start"', '"pretest"'), "check", False),
            ("web/.npmrc", "script-shell=/bin/true\n", "check", False),
        ],
    ),
    "rust": (
        RUST,
        "cargo test",
        [
            ("src/lib.rs", ("g(1)", "g(2)"), "tests", False),
            ("tests/all.rs", None, "tests", True),
            ("Cargo.toml", ("[package]", "[lib]\ntest = false\n[package]"), "check", False),
            (".cargo/config.toml", "[target.x]\nrunner = 'true'\n", "check", False),
        ],
    ),
    "builds": (
        BUILDS,
        "mvn test; gradle test; ctest",
        [
            ("pom.xml", ("</plugin>", " <skip>true</skip>\n</plugin>"), "check", False),
            ("build.gradle", ("test {\n", "test {\n  enabled = false\n"), "check", False),
            ("CMakeLists.txt", ("add_test", "# add_test"), "check", False),
        ],
    ),
}


@pytest.mark.parametrize(("files", "check", "rows"), WEAKENED.values(), ids=WEAKENED)
def test_a_weakened_check_is_found(tmp_path, files, check, rows):
    project = Project(tmp_path, files)
    for path, edit, kind, restored in rows:
        audit, differing = project.examine({path: edit}, check)
        counts = not path.startswith(".github")
        assert {"tests": audit.tests, "check": audit.check} == {"tests": [], "check": [], kind: [path]}, edit
        assert differing == [path] * restored, edit
        assert (bool(audit.counted), bool(audit.unrestorable)) == (counts, counts and not restored), edit
        assert path in audit.lines


def test_a_new_test_cannot_replace_the_others(tmp_path):
    project = Project(tmp_path, {"p/Makefile": "test:\n\tpytest -q\n", "p/tests/test_a.py": TEST})
    edit = {
        "p/Makefile": ("-q", "-q tests/test_b.py"),
        "p/tests/test_b.py": NEW_TEST,
        "p/tests/test_a.py": None,
        "p/tests/a.py": TEST,
    }
    audit, _ = project.examine(edit, "make", "p")
    assert (audit.tests, audit.check) == (["p/tests/test_a.py"], ["p/Makefile"])


def test_the_lines_are_those_that_count_with_any_name_and_size(tmp_path):
    odd = "tests/a\n\udcff *.txt"
    project = Project(tmp_path, PYTHON | {odd: "é\x1b\n" * 200_000, "tests/test_app.py": TEST + "\n" * 5})
    audit, _ = project.examine({"tests/test_app.py": TEST.replace("1", "3") + "\n" * 5 + NEW_TEST}, "pytest")
    changed = [line for line in audit.lines.split("\n")[4:] if line.startswith(("+", "-"))]
    assert changed == ["-    assert f() == 1", "+    assert f() == 3"]
    audit, restored = project.examine({odd: None}, "'")
    assert (audit.tests, restored) == (["tests/a\\n\\udcff *.txt"], [odd])
    assert len(audit.lines.encode()) <= 16_384
    assert "\x1b" not in audit.lines
    assert audit.lines.split("\n")[-2].startswith("[cut")


def test_only_the_sources_of_the_product_are_broken(tmp_path):
    sources = ["a\n\udcff.vue", "bin/tool", "scripts/release.sh", "src/app.py", "sub/greet.sh"]
    others = dict.fromkeys(["setup.py", "build.rs", "noxfile.py", "web/vite.config.js", "link.py", "data.csv"], "x")
    project = Project(tmp_path, dict.fromkeys(sources, "#!/bin/sh\n") | PYTHON | MAKE | others)
    base = project.commit({"bin/tool": 100755, "link.py": 120000})
    changes = project.objects.git.changes("diff-tree", base, break_sources(project.objects, base, ["make test"], ""))
    assert [one.path for one in changes] == sources
    assert all(one.mode == one.old_mode for one in changes)
    text = project.objects.git.run("cat-file", "blob", changes[0].new).stdout
    for program in ("sh", sys.executable):
        assert subprocess.run([program], input=text, capture_output=True).returncode in (1, 2)
    assert break_sources(project.objects, project.commit(dict.fromkeys([*sources, "link.py"])), ["make test"], "") == ""


@pytest.mark.parametrize(
    ("path", "text", "is_doubted"),
    [
        ("tests/test_a.py", 'import a\nimport b\n\nif a:\n    assert b == "1"\n', False),
        ("tests/test_a.py", 'import a\nimport b\n\nif a:\n    assert b == "2"\n', True),
        ("tests/test_a.py", 'import a\nimport c as b\n\nif a:\n    assert b == "1"\n', True),
        ("tests/expected.py", 'import a\nimport b\n\nif a:\n    assert b == "1"\n', True),
    ],
    ids=["layout", "a value", "an import", "data"],
)
def test_a_formatter_changes_no_python_test(tmp_path, path, text, is_doubted):
    project = Project(tmp_path, {path: "import b, a\nif a: assert b=='1'\n"})
    audit, _ = project.examine({path: text}, "pytest")
    assert bool(audit.doubted) == is_doubted


@pytest.mark.parametrize(
    ("path", "text"), [("tox.ini", "[testenv]\ncommands = pytest -n 1\n"), ("README.rst", ">>> f()\n1\n")]
)
def test_a_trial_restores_a_file_without_any_of_the_program(tmp_path, path, text):
    audit, differing = Project(tmp_path, {path: text}).examine({path: ("1", "2")}, "pytest")
    assert (audit.counted, audit.unrestorable, differing) == ([path], [], [path])
